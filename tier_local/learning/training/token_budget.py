"""The size of a site's micro-batches, which shrinks when memory runs out."""

import gc
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Self, TypeVar

from tier_local.common.errors import is_out_of_memory

DEFAULT_MICRO_BATCH_TOKENS = 1024
"""For a causal language model on a CPU, where larger micro-batches use more memory without being faster."""
EVALUATION_SCALE = 2
"""Without gradients, a pass takes this many times the budget, which gives packing more to share."""
GENERATION_SCALE = 16
"""The same for generation. With a 7B model and the default budget, the KV cache takes about 4 GB."""

_T = TypeVar("_T")


@dataclass
class TokenBudget:
    """Divides rows into passes of a limited size, and halves that size when a pass runs out of memory.

    A pass's size is its number of tokens, with any padding. A row that exceeds the budget gets a pass of its
    own. If that runs out of memory even with checkpointing, the error is raised and the budget is restored.

    The methods take the `lengths` of all rows, and pass a slice of the rows to the work. `max_rows` also
    limits a pass, and `scale` multiplies the budget for work that needs less memory than training.

    Attributes:
        max_tokens: The budget, in the unit of `AnyExample.length`. None is no limit.
        is_fixed: Raise every error, because a pass that was abandoned cannot be repeated.
        was_reduced: Whether memory has run out.
        max_stored_tokens: A larger training pass uses gradient checkpointing. None if the model has none.
        is_padded: Whether the model pads a pass's rows to the length of the longest.
    """

    max_tokens: int | None = None
    is_fixed: bool = False
    was_reduced: bool = False
    max_stored_tokens: int | None = None
    is_padded: bool = True

    def copy(self) -> Self:
        """Return a budget for one patient's records.

        The division into passes affects rounding, which a crafted adapter can amplify. So under differential
        privacy, one patient's lack of memory must not change how another's records are divided.
        """
        return replace(self)

    @contextmanager
    def isolate(self) -> Iterator[None]:
        """Undo all changes after the block, like `copy`, but let the model see them until then."""
        before = vars(self).copy()
        try:
            yield
        finally:
            vars(self).update(before)

    def measure(self, lengths: Sequence[int]) -> int:
        """Return the size of a pass with rows of these lengths."""
        return len(lengths) * max(lengths) if self.is_padded else sum(lengths)

    def needs_checkpointing(self, tokens: int) -> bool:
        """Return whether a training pass of this size must recompute its activations."""
        return self.max_stored_tokens is not None and tokens > self.max_stored_tokens

    def count_rows(self, length: int, max_rows: int, scale: int = 1) -> int:
        """Return how many rows of this length a pass takes."""
        if self.max_tokens is None:
            return max_rows
        return max(1, min(max_rows, scale * self.max_tokens // max(1, length)))

    def split(self, lengths: Sequence[int], max_rows: int | None = None) -> list[slice]:
        """Return the training passes of some rows, in their order."""
        passes = [slice(0, 0)]
        while passes[-1].stop < len(lengths):
            passes.append(self._take(lengths, passes[-1].stop, max_rows, 1))
        return passes[1:]

    def map(
        self, work: Callable[[slice], _T], lengths: Sequence[int], max_rows: int | None = None, scale: int = 1
    ) -> Iterator[tuple[slice, _T]]:
        """Yield each pass's rows and result. `work` must be safe to repeat, and must not return None."""
        done = 0
        with self._restoring_on_error():
            while done < len(lengths):
                rows = self._take(lengths, done, max_rows, scale)
                if (result := self._attempt(work, rows, lengths, scale)) is not None:
                    yield rows, result
                    done = rows.stop

    def accumulate(
        self,
        backward: Callable[[slice], _T],
        lengths: Sequence[int],
        max_rows: int | None,
        discard: Callable[[], None],
    ) -> list[_T]:
        """Run passes that add to the same gradients, and return their results.

        A pass that runs out of memory may have added a part of its gradients. So `discard` must clear them
        all, and the work starts again with the first row.
        """
        with self._restoring_on_error():
            while True:
                results = []
                for rows in self.split(lengths, max_rows):
                    if (result := self._attempt(backward, rows, lengths, 1, is_training=True)) is None:
                        break
                    results.append(result)
                else:
                    return results
                discard()

    @contextmanager
    def _restoring_on_error(self) -> Iterator[None]:
        """Keep a record that fails at any size from slowing down all later work."""
        before = vars(self).copy()
        try:
            yield
        except Exception:
            vars(self).update(before)
            raise

    def _take(self, lengths: Sequence[int], start: int, max_rows: int | None, scale: int) -> slice:
        stop = min(len(lengths), start + (max_rows or len(lengths)))
        if self.max_tokens is not None:
            longest = total = 0
            for index in range(start, stop):
                longest, total = max(longest, lengths[index]), total + lengths[index]
                size = (index - start + 1) * longest if self.is_padded else total
                if index > start and size > scale * self.max_tokens:
                    return slice(start, index)
        return slice(start, stop)

    def _attempt(
        self,
        work: Callable[[slice], _T],
        rows: slice,
        lengths: Sequence[int],
        scale: int,
        *,
        is_training: bool = False,
    ) -> _T | None:
        """Return the result of a pass, or None after reducing the budget."""
        try:
            return work(rows)
        except Exception as error:
            if self.is_fixed or not is_out_of_memory(error):
                raise
            size = self.measure(lengths[rows])
            if rows.stop - rows.start > 1:
                self.max_tokens = size // (2 * scale)
            elif is_training and self.max_stored_tokens is not None and size <= self.max_stored_tokens:
                self.max_stored_tokens = size // 2
            else:
                raise
        self.was_reduced = True
        # The traceback's reference cycles hold the failed pass's activations.
        gc.collect()
        return None
