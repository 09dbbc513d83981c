"""A talk with a model, whose words are shown as they come."""

from collections.abc import Callable

import torch
from transformers import TextStreamer

from contracts.task.data import ChatData, ChoicesData
from tier_local.errors import InvalidInputError
from tier_local.evaluation.comparison import ModelComparison
from tier_local.training.generation import greedy_config
from tier_local.training.records import Message


class ChatSession:
    """What was said to one model. Of a task of choices every question stands alone."""

    def __init__(self, models: ModelComparison, name: str, data: ChatData | ChoicesData) -> None:
        self._models, self._name, self._data = models, name, data
        self._messages: list[Message] = []

    def send(self, text: str, write: Callable[[str], None]) -> None:
        """Ask, and ``write`` the answer piece by piece.

        Raises:
            InvalidInputError: all that was said is longer than the task's records may be.
        """
        messages = [*self._messages, Message(role="user", content=text)]
        input_ids = torch.from_numpy(self._models.encoder.encode_prompt(messages)).long().unsqueeze(0)
        max_new_tokens = self._data.max_tokens - input_ids.shape[1]
        if max_new_tokens < 1:
            raise InvalidInputError(
                f"this is longer than the task's {self._data.max_tokens} tokens; begin again"
            )
        max_new_tokens = max(map(len, self._models.encoder.label_token_ids), default=max_new_tokens)
        model = self._models.activate(self._name)
        input_ids = input_ids.to(model.device)
        output_ids = model.generate(
            input_ids=input_ids,
            attention_mask=torch.ones_like(input_ids),
            generation_config=greedy_config(max_new_tokens, self._models.stop_token_ids),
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
        """Called by transformers with each piece of text that will not change any more."""
        self._write(text)
