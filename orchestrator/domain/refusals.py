"""Refusals that repeat: the first is a row of the audit log, another row tells how many followed.

What is the same is decided by who asked for what and why it was refused, and for callers that the hub knows
also by task, round and node. So much of one account is told apart in a window, however many tokens it has;
after that only what and why.
"""

import hashlib
import json
from dataclasses import dataclass

from contracts.audit import AuditEntry

WINDOW_S = 3600
"""How long repetitions are counted before a row tells how many there were."""
MOST_TOLD_APART = 100
"""Refusals of one account in a window whose name, task, round and node are told apart."""


@dataclass(frozen=True)
class RefusalCount:
    """A refusal that has its row, and how many of the same followed."""

    entry: AuditEntry
    """What those that follow have in common with it."""
    more: int

    def summary(self, now_unix_s: int) -> AuditEntry:
        """The entry that tells of those that followed."""
        said = {"time_unix_s": now_unix_s, "reason": f"{self.entry.reason}, {self.more} more times"}
        return self.entry.model_copy(update={**said, "body_digest": None})


def without_subject(entry: AuditEntry) -> AuditEntry:
    """The entry without what it was about."""
    return entry.model_copy(update={"task": None, "round": None, "node": None})


def of_account(entry: AuditEntry, account: str) -> AuditEntry:
    """The entry without what it was about, and without which of the account's tokens was shown."""
    return without_subject(entry).model_copy(update={"principal": account})


def kind_of(entry: AuditEntry) -> str:
    """What all refusals of a kind have in common, in 64 characters."""
    said = (
        *(entry.principal, entry.role, entry.operation, entry.reason),
        *(entry.task, entry.round, entry.node),
    )
    return hashlib.sha256(json.dumps(said).encode()).hexdigest()
