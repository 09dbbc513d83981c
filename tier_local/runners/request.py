"""The request for one job, independent of the runner that executes it.

Every runner uses the same server and site code, and aggregates replies in order of site name. Without
noise, equal inputs therefore give identical results.
"""

import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from contracts.adapter.manifest import Buffer
from contracts.task.recipe import Recipe
from tier_local.errors import DeadlineExceededError
from tier_local.messages import JobFile, JobKind
from tier_local.network import Network
from tier_local.site.policy.schema import Destination

_ABANDONED_SECONDS = 10.0
_MAX_WAITING_SHARE = 0.9
"""Fraction of a job's time that may pass waiting for sites. The rest is for aggregating their replies."""


@dataclass(frozen=True)
class JobRequest:
    """The validated inputs of one job.

    `adapters` maps names to canonical files: `parent` and, in an evaluate job, the candidates.
    """

    kind: JobKind
    spec: bytes
    parent_digest: str
    round_number: int
    adapters: Mapping[str, Buffer]
    network: Network
    out_folder: Path
    requested_unix_s: float
    """When the round was requested. The network's reply timeout counts from this time."""
    deadline_unix_s: float
    purpose: str
    """The caller's idempotency key: a request with the same purpose gets the same job."""
    is_dry_run: bool = False
    """See `JobFile.is_dry_run`. A dry run has no adapters."""
    recipes: Mapping[str, Recipe] = field(default_factory=dict)
    """See `JobFile.recipes`."""
    destination: Destination = "consortium"

    def check_deadline(self) -> None:
        """Raise `DeadlineExceededError` if the deadline has passed."""
        if time.time() >= self.deadline_unix_s:
            raise DeadlineExceededError("the deadline passed before the job was done")

    @property
    def reply_deadline_unix_s(self) -> float | None:
        """The time after which the job continues without sites that have not replied.

        None if the network's settings have no `reply_timeout_seconds`.
        """
        if self.network.reply_timeout_seconds is None:
            return None
        available_s = _MAX_WAITING_SHARE * (self.deadline_unix_s - self.requested_unix_s)
        return self.requested_unix_s + min(self.network.reply_timeout_seconds, available_s)

    def describe(self) -> JobFile:
        """Build the job's description for the network's server.

        Without a reply timeout in the network's settings, the server stops waiting for sites shortly after
        the request's deadline.
        """
        network = self.network
        return JobFile(
            kind=self.kind,
            parent_digest=self.parent_digest,
            round_number=self.round_number,
            sites=tuple(sorted(site.name for site in network.sites)),
            min_sites=network.required_sites,
            # Always set a deadline: if the submitter dies before aborting the job, the sites would work on.
            reply_deadline_unix_s=self.reply_deadline_unix_s or self.deadline_unix_s + _ABANDONED_SECONDS,
            adapters=tuple(sorted(self.adapters)),
            approved_policy_digests=network.approved_policy_digests,
            is_dry_run=self.is_dry_run,
            recipes=dict(self.recipes),
            destination=self.destination,
        )
