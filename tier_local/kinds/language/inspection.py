"""Token counts and previews of records, from the trainer's own `Encoder`."""

from itertools import pairwise

from transformers import PreTrainedTokenizerFast

from contracts.sanitize import sanitize_text
from contracts.task.data import LanguageData
from tier_local.data.records import Record, RecordReader
from tier_local.kinds.base import Inspection
from tier_local.kinds.language.encoding import Encoder, Example

UNLIMITED_TOKENS = 1 << 20
"""A `max_tokens` that no record exceeds, because a record has at most this many bytes."""


class RecordInspector:
    """Tokenizes and previews records exactly as a task's trainer would.

    Args:
        data: The `data` section of the task spec.
        tokenizer: The base model's tokenizer.

    Raises:
        InvalidInputError: The chat template or tokenizer cannot represent the task.
    """

    def __init__(self, data: LanguageData, tokenizer: PreTrainedTokenizerFast) -> None:
        self._data, self._tokenizer = data, tokenizer
        self._reader = RecordReader(data)
        self._encoder = Encoder(tokenizer, data)
        self._unlimited_encoder = Encoder(tokenizer, data.model_copy(update={"max_tokens": UNLIMITED_TOKENS}))

    def inspect(self, record: Record) -> Inspection:
        """Return a record's length, and whether the trainer skips it. Raises `InvalidInputError`."""
        tokens = self._count_tokens(self._encode_untruncated(record))
        is_skipped = tokens > self._data.max_tokens and self._encode(record) is None
        return Inspection(tokens=tokens, is_skipped=is_skipped)

    def tokenize(self, line: bytes) -> tuple[int, int, set[int]]:
        """Return a record's length in tokens, that of its first prompt, and the token ids that it uses.

        Raises:
            InvalidRecordError: The JSON line does not fit the task.
            InvalidInputError: The chat template rejects the record.
        """
        example = self._encode_untruncated(self._reader.record(line))
        prompt_length = int(example.loss_mask.argmax()) if example.loss_mask.any() else len(example.input_ids)
        return self._count_tokens(example), prompt_length, set(example.input_ids.tolist())

    def preview(self, line: bytes) -> str:
        """Decode the tokenized record, with ⟦ and ⟧ around the tokens in the loss mask."""
        record = self._reader.record(line)
        example = self._encode(record) or self._encode_untruncated(record)
        tokens, loss_mask = example.input_ids.tolist(), example.loss_mask.tolist()
        if self._encoder.label_token_ids:
            label_ids = self._encoder.label_token_ids[record.stratum]
            tokens, loss_mask = [*tokens, *label_ids], [*loss_mask, *(True for _ in label_ids)]
        changes = [at for at in range(1, len(tokens)) if loss_mask[at] != loss_mask[at - 1]]
        parts = []
        for start, end in pairwise([0, *changes, len(tokens)]):
            text = self._tokenizer.decode(tokens[start:end], clean_up_tokenization_spaces=False)
            parts.append(f"⟦{text}⟧" if loss_mask[start] else text)
        return sanitize_text("".join(parts))

    def _count_tokens(self, example: Example) -> int:
        return len(example.input_ids) + max(map(len, self._encoder.label_token_ids), default=0)

    def _encode_untruncated(self, record: Record) -> Example:
        return self._unlimited_encoder.encode([record]).examples[0]

    def _encode(self, record: Record) -> Example | None:
        """Return the example as it is trained on, or None if it is skipped."""
        return next(iter(self._encoder.encode([record], on_unusable=lambda _: None).examples), None)
