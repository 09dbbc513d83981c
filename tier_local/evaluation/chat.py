"""Interactive chat with a model, with streamed output."""

from collections.abc import Callable

import torch
from transformers import TextStreamer

from contracts.task.data import ChatData, LanguageData
from tier_local.data.records import Message
from tier_local.errors import InvalidInputError
from tier_local.evaluation.comparison import ModelComparison
from tier_local.kinds.language.generation import build_greedy_config


class ChatSession:
    """A conversation with one model. In a classification task, no history is kept.

    Args:
        models: The loaded base model and adapters.
        name: The adapter to talk to, or `BASE`.
        data: The `data` section of the task spec.
    """

    def __init__(self, models: ModelComparison, name: str, data: LanguageData) -> None:
        self._models, self._name, self._data = models, name, data
        self._messages: list[Message] = []

    def send(self, text: str, write: Callable[[str], None]) -> None:
        """Send a user message, and stream the model's completion to `write` in chunks.

        Decoding is greedy. In a chat task, the message and the completion are added to the session's history.

        Raises:
            InvalidInputError: The conversation exceeds the task's `max_tokens`.
        """
        messages = [*self._messages, Message(role="user", content=text)]
        input_ids = torch.from_numpy(self._models.encoder.encode_prompt(messages)).long().unsqueeze(0)
        max_new_tokens = self._data.max_tokens - input_ids.shape[1]
        if max_new_tokens < 1:
            raise InvalidInputError(
                f"the conversation exceeds max_tokens ({self._data.max_tokens}); start a new one"
            )
        max_new_tokens = max(map(len, self._models.encoder.label_token_ids), default=max_new_tokens)
        model = self._models.activate(self._name)
        input_ids = input_ids.to(model.device)
        output_ids = model.generate(
            input_ids=input_ids,
            attention_mask=torch.ones_like(input_ids),
            generation_config=build_greedy_config(max_new_tokens, self._models.stop_token_ids),
            streamer=_CallbackStreamer(self._models.tokenizer, write),
        )
        if isinstance(self._data, ChatData):
            completion = self._models.decode(output_ids[0, input_ids.shape[1] :].tolist())
            self._messages = [*messages, Message(role="assistant", content=completion)]


class _CallbackStreamer(TextStreamer):  # type: ignore[misc]
    def __init__(self, tokenizer: object, write: Callable[[str], None]) -> None:
        super().__init__(tokenizer, skip_prompt=True, skip_special_tokens=True)
        self._write = write

    def on_finalized_text(self, text: str, stream_end: bool = False) -> None:
        """Pass a decoded chunk of text to the callback."""
        self._write(text)
