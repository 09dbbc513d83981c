"""A conversation with a trained language model."""

from collections.abc import Callable
from typing import Any

from contracts.adapter.manifest import Tensors
from tier_local.learning.data.records import Message
from tier_local.learning.kinds.base import AnyKind
from tier_local.learning.training.task_model import TaskModel


class Chat:
    """A conversation with one model, from `Run.chat`. Only a `chat` task reads the earlier messages."""

    def __init__(self, kind: AnyKind, model: TaskModel[Any], adapter: Tensors | None) -> None:
        self._kind, self._model, self._adapter = kind, model, adapter
        self._messages: list[Message] = []

    def send(self, text: str, on_text: Callable[[str], None] | None = None) -> str:
        """Return the model's greedy completion of a message; `on_text` receives it in chunks meanwhile.

        Raises:
            InvalidInputError: The conversation exceeds the task's `max_tokens`.
        """
        messages = [*self._messages, Message(role="user", content=text)]
        (completion,) = self._kind.generate(self._model, self._adapter, [messages], on_text=on_text)
        self._messages = [*messages, Message(role="assistant", content=completion)]
        return completion
