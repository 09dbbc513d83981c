"""Sliding windows over a record that is longer than a task's `max_tokens`.

Every target token is a target in exactly one window. So that no completion is learnt without the prompt that
it responds to, a window starts with the record's first prompt (in a note, its first token), and holds the
prompt of the turn in which its targets start. The latest earlier tokens fill a quarter of the remaining room.

Shapes: T tokens of the record.
"""

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

_OVERLAP_DIVISOR = 4
_MIN_ROOM_DIVISOR = 8
"""Prompts must leave an eighth of a window, or a record would take a whole pass for every few tokens."""


@dataclass(frozen=True, eq=False)
class Window:
    """A part of a record.

    Attributes:
        positions: The positions of its tokens in the record, ascending.
        start: The position of its first target. Earlier tokens are only context.
    """

    positions: NDArray[np.int64]
    start: int


def plan_windows(loss_mask_T: NDArray[np.bool_], max_tokens: int) -> list[Window]:
    """Cover a record's targets with windows of at most `max_tokens`; none if a prompt leaves no room."""
    targets = np.flatnonzero(loss_mask_T[1:]) + 1
    # Indices into `targets`.
    turn_starts = np.flatnonzero(np.diff(targets, prepend=-1) > 1)
    windows, done = [], 0
    while done < len(targets):
        first, start = targets[0], targets[done]
        turn = turn_starts[np.searchsorted(turn_starts, done, side="right") - 1]
        prompt_start, prompt_stop = targets[turn - 1] + 1 if turn else first, targets[turn]
        prompts = np.r_[:first, prompt_start:prompt_stop]
        if (room := max_tokens - len(prompts)) < max(2, max_tokens // _MIN_ROOM_DIVISOR):
            return []
        overlap = max(1, room // _OVERLAP_DIVISOR)
        history = np.r_[max(first, prompt_start - overlap) : prompt_start]
        recent = np.r_[history, max(prompt_stop, start - overlap) : start][-overlap:]
        done = int(np.searchsorted(targets, start + room - len(recent)))
        positions = np.sort(np.r_[prompts, recent, start : targets[done - 1] + 1])
        windows.append(Window(positions, int(start)))
    return windows
