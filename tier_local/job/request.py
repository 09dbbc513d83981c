"""What an inner job is asked to do.

Whatever the network's environment, the job is the same folder (``job_folder``), the sites run the same code,
and their answers are folded in the order of their names: without noise, the same inputs give the same bytes.
"""

import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from contracts.adapter.manifest import Buffer
from tier_local.errors import DeadlineExceededError
from tier_local.job.exchange import JobFile, JobKind
from tier_local.job.job_folder import chunk_file_names, write_job_folder
from tier_local.network import Network

LOG_FILE = "job.log"
_ABANDONED_SECONDS = 10.0


@dataclass(frozen=True)
class JobRequest:
    """What an inner job is asked to do; all of it has been checked.

    ``adapters`` are canonical files by name: ``parent`` and, in an evaluate job, the candidates.
    """

    kind: JobKind
    spec: bytes
    parent_digest: str
    round_number: int
    adapters: Mapping[str, Buffer]
    network: Network
    out_folder: Path
    asked_unix_s: float
    """When the round was asked for: the network's time for answers counts from here."""
    deadline_unix_s: float
    exit_with_parent: int | None
    purpose: str
    """What the job is for, in the words of who asks; who asks again in the same words gets the same job."""
    is_dry_run: bool = False
    """As in the ``JobFile``; there are no adapters then."""

    def check_deadline(self) -> None:
        """Raise DeadlineExceededError when there is no time left."""
        if time.time() >= self.deadline_unix_s:
            raise DeadlineExceededError("the deadline passed before the job was done")

    @property
    def reply_deadline_unix_s(self) -> float | None:
        """Sites that have not answered by then are left out; None: nothing but the deadline counts."""
        if self.network.reply_timeout_seconds is None:
            return None
        return min(self.asked_unix_s + self.network.reply_timeout_seconds, self.deadline_unix_s)

    def write_folder(self, parent: Path) -> Path:
        """Write the job's folder below ``parent``."""
        network = self.network
        files = {
            name: chunk_file_names(f"adapter-{number}", self.adapters[name])
            for number, name in enumerate(sorted(self.adapters))
        }
        job = JobFile(
            kind=self.kind,
            spec_file="spec.json",
            parent_digest=self.parent_digest,
            round_number=self.round_number,
            sites=tuple(sorted(site.name for site in network.sites)),
            min_sites=network.required_sites,
            # A job whose asker died before he could abort it is nobody's, and others wait behind it.
            reply_deadline_unix_s=self.reply_deadline_unix_s or self.deadline_unix_s + _ABANDONED_SECONDS,
            adapters=files,
            approved_policy_digests=network.approved_policy_digests,
            is_dry_run=self.is_dry_run,
        )
        return write_job_folder(parent, job, self.spec, self.adapters)
