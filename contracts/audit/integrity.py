"""Integrity check of the hub's audit log against its hash chain and its on-chain anchors.

The hash chain exposes any change unless all later rows are rewritten too. The anchored Merkle roots expose
that case, because nobody can change them.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

from contracts.audit.hash_chain import Tampering, check_chain, describe_rows
from contracts.audit.log import AuditRow, epoch_root

RESTORE = "restore"
"""The ``operation`` of the first row that a hub writes after being restored from a backup."""


@dataclass(frozen=True)
class AnchoredEpoch:
    """The Merkle root of rows ``first`` to ``last``, as anchored on chain by ``sender``."""

    sender: str
    epoch: int
    root: str
    first: int
    last: int
    block: int = field(default=0, compare=False)


@dataclass(frozen=True)
class Gap:
    """Rows lost by restoring a backup, as recorded in the row that follows them."""

    first: int
    last: int

    @property
    def reason(self) -> str:
        """The `reason` field that a backup restore's audit log entry must have to declare these rows lost."""
        return f"{describe_rows(self.first, self.last)} lost"

    @property
    def sentence(self) -> str:
        """A message for auditors that says which audit log rows were lost in a backup restore."""
        return f"gap: {self.reason}; row {self.last + 1} says that a backup was restored. Ask the admin why"


def recorded_gaps(rows: Sequence[AuditRow], epochs: Sequence[AnchoredEpoch]) -> tuple[Gap, ...]:
    """Return the ranges of missing audit log rows that the log itself declares lost in a backup restore.

    The row after the gap must be a restore row that names the range and links to the row before it. If there
    are anchors, the gap must also end where an anchored range (an epoch) ends. Otherwise that epoch's Merkle
    root could no longer be computed, which would let someone rewrite its remaining rows.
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
    """Check an audit log for tampering, using its hash chain and the Merkle roots stored on chain.

    Args:
        rows: The entire log, in stored order. Gaps from ``recorded_gaps`` are not reported.
        epochs: The row ranges and their Merkle roots, read from the chain.

    Returns:
        The findings, sorted by row; empty if the log is intact.
    """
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
            continue  # already reported as missing
        root = epoch_root([rows[number] for number in range(epoch.first, epoch.last + 1)])
        if root != epoch.root:
            sentence = (
                f"{describe_rows(epoch.first, epoch.last)} not what {epoch.sender} anchored as epoch "
                f"{epoch.epoch}: their root is {root}, the chain's is {epoch.root}"
            )
            yield Tampering("rewritten", epoch.first, epoch.last, sentence)
