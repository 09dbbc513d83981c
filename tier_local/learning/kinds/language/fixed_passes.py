"""Passes of one fixed shape, which the patients of a DP-SGD step share whatever their lengths are.

A kernel's rounding depends on the shapes of its inputs, and a crafted adapter can amplify rounding. So all
passes have the same numbers of tokens, sequences and patients, and the rest is padding. No operation mixes
the tokens of two patients. A patient's gradient is then the same to the last bit, in any company and at any
place, which `trials.verify_fixed_passes` confirms on each machine.

Shapes: B rows, P patients, H hidden size.
"""

import heapq
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import chain, count
from typing import NamedTuple

import numpy as np
import torch

from tier_local.common.devices import upload
from tier_local.learning.kinds.language.encoding import Example
from tier_local.learning.kinds.language.head import Head, StateLookup
from tier_local.learning.models.decoder import PassOptions
from tier_local.learning.models.packing import PackedBatch
from tier_local.learning.training.patient_gradients import CHUNK_TOKENS, PatientGradients
from tier_local.learning.training.task_model import Gradients, SharedPasses

Patient = Sequence[Example]


class PassShape(NamedTuple):
    """The size of a fixed pass. Both numbers of tokens are multiples of `CHUNK_TOKENS`.

    Attributes:
        tokens: Its length, with padding.
        max_rows: The most examples in it.
        max_length: The length of the longest example.
    """

    tokens: int
    max_rows: int
    max_length: int


def align(tokens: int) -> int:
    """Round a number of tokens up to whole chunks."""
    return tokens + -tokens % CHUNK_TOKENS


def plan_passes(sizes: Sequence[tuple[int, int]], shape: PassShape) -> list[list[int]]:
    """Divide patients among few passes, given each one's tokens and rows. Each must fit into a pass alone.

    The longest go first, each to the emptiest pass (Graham, 1969). If one does not fit, a pass is added.
    """
    order = sorted(range(len(sizes)), key=lambda index: sizes[index], reverse=True)

    def distribute(passes: int) -> list[list[int]] | None:
        members: list[list[int]] = [[] for _ in range(passes)]
        emptiest = [(0, 0, number) for number in range(passes)]
        for index in order:
            while emptiest and emptiest[0][1] + sizes[index][1] > shape.max_rows:
                heapq.heappop(emptiest)
            if not emptiest or emptiest[0][0] + sizes[index][0] > shape.tokens:
                return None
            tokens, rows, number = emptiest[0]
            heapq.heapreplace(emptiest, (tokens + sizes[index][0], rows + sizes[index][1], number))
            members[number].append(index)
        return list(filter(None, members))

    tokens, rows = (sum(each[at] for each in sizes) for at in (0, 1))
    plans = map(distribute, count(max(-(-tokens // shape.tokens), -(-rows // shape.max_rows))))
    return next(plan for plan in plans if plan is not None)


@dataclass(frozen=True)
class FixedPasses(SharedPasses[Example]):
    """Computes the gradients of many patients in one pass.

    Attributes:
        head: The model and its objective. It must pad its chunks.
        gradients: The adapter's layers.
        shape: The size of every pass.
        options: How every pass is computed.
        look_up_states: Gives the frozen blocks' output, for each row from a pass of its own.
    """

    head: Head
    gradients: PatientGradients
    shape: PassShape
    options: PassOptions
    look_up_states: StateLookup | None = None

    def accepts(self, patient: Patient) -> bool:
        """Return whether a patient's rows fit into one pass, and have no token that would make it fail."""
        tokens, rows = _measure(patient)
        is_usable = (
            each.length <= self.shape.max_length and each.input_ids.max() < self.head.model.vocab_size
            for each in patient
        )
        return tokens <= self.shape.tokens and 0 < rows <= self.shape.max_rows and all(is_usable)

    def plan(self, patients: Sequence[Patient]) -> list[list[int]]:
        """Return the indices of each pass's patients."""
        return plan_passes(list(map(_measure, patients)), self.shape)

    def compute(self, patients: Sequence[Patient]) -> Gradients:
        """Return each patient's gradient of their mean loss per target token, and their loss per example."""
        model, rows, sizes = self.head.model, list(chain(*patients)), list(map(len, patients))
        owners_B = np.repeat(range(len(patients)), sizes)
        weights_B = 1 / np.bincount(owners_B, list(map(self.head.objective.count_targets, rows)))[owners_B]
        pack = partial(PackedBatch.concatenate, lengths=self._list_lengths(patients))
        # The slots after the last patient are empty, except for one that takes the pass's padding.
        chunks = [_measure(each)[0] // CHUNK_TOKENS for each in patients]
        starts = np.cumsum([0, *chunks, *[0] * (self.shape.max_rows - len(patients))])
        with (
            _deterministic_kernels(model.device),
            model.without_input_casts(),
            self.gradients.collect(upload(starts, model.device)) as pieces,
        ):
            hidden, positions = self.head.decode(rows, self.options, self.look_up_states, pack)
            losses_B = self.head.backward(hidden, rows, positions, weights_B, self.options)
        sums_P = losses_B.new_zeros(len(patients)).index_add_(0, upload(owners_B, model.device), losses_B)
        losses_P = sums_P / upload(np.array(sizes), model.device)
        return Gradients([each[: len(patients)] for each in pieces], losses_P)

    def _list_lengths(self, patients: Sequence[Patient]) -> list[int]:
        """Return a fixed number of sequences that fill the pass. Padding completes a patient's last chunk."""
        lengths: list[int] = []
        for patient in patients:
            lengths += [each.length for each in patient]
            lengths[-1] += -sum(lengths) % CHUNK_TOKENS
        tokens, max_rows, max_length = self.shape
        whole, rest = divmod(tokens - sum(lengths), max_length)
        lengths += [max_length] * whole + [rest]
        return lengths + [0] * (max_rows + tokens // max_length + 1 - len(lengths))


def _measure(patient: Patient) -> tuple[int, int]:
    return align(sum(each.length for each in patient)), len(patient)


@contextmanager
def _deterministic_kernels(device: torch.device) -> Iterator[None]:
    """Keep attention's backward pass from adding in the order in which a GPU schedules its work."""
    settings = torch.utils.deterministic
    mode, fills = torch.get_deterministic_debug_mode(), settings.fill_uninitialized_memory  # type: ignore[attr-defined]
    if device.type == "cuda":
        torch.use_deterministic_algorithms(True)
    settings.fill_uninitialized_memory = False  # type: ignore[attr-defined]
    try:
        yield
    finally:
        torch.use_deterministic_algorithms(mode > 0, warn_only=mode == 1)
        settings.fill_uninitialized_memory = fills  # type: ignore[attr-defined]
