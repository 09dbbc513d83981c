"""Finds what was done to an audit log: rows that were edited, dropped, inserted or reordered, and names them.

The rows alone show whatever was not done to all rows behind it too. Who rewrites a whole log can make its
hashes fit again; the roots that were anchored on chain meanwhile, nobody can.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

from contracts.audit.hash_chain import Tampering, check_chain, describe_rows
from contracts.audit.log import AuditRow, epoch_root

RESTORE = "restore"
"""The operation of the row that a restored hub writes first."""


@dataclass(frozen=True)
class AnchoredEpoch:
    """What the chain says of an epoch of a log."""

    sender: str
    epoch: int
    root: str
    first: int
    last: int
    block: int = field(default=0, compare=False)


@dataclass(frozen=True)
class Gap:
    """Rows that were lost when the hub went on from a backup, as the row behind them says."""

    first: int
    last: int

    @property
    def reason(self) -> str:
        """The ``reason`` of that row."""
        return f"{describe_rows(self.first, self.last)} lost"

    @property
    def sentence(self) -> str:
        """What an auditor is told."""
        return f"gap: {self.reason}; row {self.last + 1} says that a backup was restored. Ask the admin why"


def recorded_gaps(rows: Sequence[AuditRow], epochs: Sequence[AnchoredEpoch]) -> tuple[Gap, ...]:
    """The gaps that the log owns up to.

    A restore goes on behind the last anchored row, so a gap ends where an epoch does: within an epoch it
    would let somebody rewrite the rows behind it, whose root cannot be computed any more.
    """
    ends = {epoch.last for epoch in epochs}
    return tuple(
        gap
        for before, row in pairwise(rows)
        if (row.operation, row.role, row.previous_hash) == (RESTORE, "host", before.hash)
        and (gap := Gap(before.number + 1, row.number - 1)).first <= gap.last
        and row.reason == gap.reason
        and (gap.last in ends or not epochs)
    )


def check_log(rows: Sequence[AuditRow], epochs: Sequence[AnchoredEpoch]) -> tuple[Tampering, ...]:
    """What is wrong with a log, which has to be whole but for recorded gaps, in the order it was found."""
    anchored = max((epoch.last for epoch in epochs), default=0)
    found = [*check_chain(rows, anchored), *_check_anchors({row.number: row for row in rows}, epochs)]
    recorded = {("dropped", gap.first, gap.last) for gap in recorded_gaps(rows, epochs)}
    found = [each for each in found if (each.kind, each.first, each.last) not in recorded]
    return tuple(sorted(found, key=lambda each: (each.first, each.last)))


def _check_anchors(rows: Mapping[int, AuditRow], epochs: Sequence[AnchoredEpoch]) -> Iterator[Tampering]:
    covered = 0
    for epoch in sorted(epochs, key=lambda each: (each.first, each.last)):
        if epoch.first > covered + 1:
            first, last = covered + 1, epoch.first - 1
            yield Tampering("unanchored", first, last, f"{describe_rows(first, last)} in no anchored epoch")
        covered = max(covered, epoch.last)
        if any(number not in rows for number in range(epoch.first, epoch.last + 1)):
            continue  # said to be missing
        root = epoch_root([rows[number] for number in range(epoch.first, epoch.last + 1)])
        if root != epoch.root:
            sentence = (
                f"{describe_rows(epoch.first, epoch.last)} not what {epoch.sender} anchored as epoch "
                f"{epoch.epoch}: their root is {root}, the chain's is {epoch.root}"
            )
            yield Tampering("rewritten", epoch.first, epoch.last, sentence)
