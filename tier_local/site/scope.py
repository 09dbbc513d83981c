"""One request at one site: the policy that applies to it, and its rows in the egress log.

The policy, the pause file, the log and the clock are read again at every use.
"""

import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Literal

from contracts.api.status import EgressSummary
from contracts.digests import ZERO_DIGEST
from contracts.errors import ProtocolError
from contracts.job import JobKind
from contracts.task import TaskSpec
from tier_local.aggregation.swarm import select_aggregator
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.learning.data.records import hash_record_files
from tier_local.messages import Request, Train
from tier_local.site.policy.egress import EgressEvent, EgressLog, Payload, lock_egress_log
from tier_local.site.policy.egress_summary import summarize_egress
from tier_local.site.policy.schema import (
    ROOT_DATASET,
    Dataset,
    Policy,
    find_privacy_gap,
    find_refusals,
    read_policy,
    require_not_paused,
)
from tier_local.site.settings import SiteFile

CLOCK_TOLERANCE_S = 300
"""How far the clock may move backwards, to allow for NTP corrections."""
Purpose = Literal["rehearse", "audit", "personalize", "forecast"]
"""The work for which a hospital's own staff can use a task. All but a forecast may read its records."""
_WAIVED_RULES: dict[Purpose | None, Collection[Rule]] = {
    None: (),
    "rehearse": {Rule.HOURS},
    # Nothing is sent, and the task is over.
    "personalize": {Rule.HOURS, Rule.EXPIRED, Rule.PRIVACY},
    # An audit informs the decision about a task, so the policy need not accept the task yet.
    "audit": set(Rule) - {Rule.PLUGINS, Rule.DATASETS},
    "forecast": set(Rule) - {Rule.PLUGINS},
}
"""The results of `find_refusals` that do not count. A pause is not among them."""
_WAIVED_FOR_DELIVERY = set(Rule) - {Rule.TASKS, Rule.HOURS}


@dataclass
class RequestScope:
    """A request at a site, whether or not the policy permits it.

    Attributes:
        settings: The site's local settings.
        request: The server's request, which is not trusted.
        clock: Returns the Unix time.
        purpose: Set if the request is not the server's, but stands for work of the hospital's staff.
        is_admitted: Whether the request has passed admission, without which no record is read.
        has_opened_records: Whether any reply, even a failure, now depends on the records.
    """

    settings: SiteFile
    request: Request
    clock: Callable[[], float] = time.time
    purpose: Purpose | None = None
    is_admitted: bool = False
    has_opened_records: bool = False

    @cached_property
    def spec(self) -> TaskSpec:
        """The request's task. Raises `ProtocolError` if it is malformed."""
        return TaskSpec.parse(self.request.job.spec.encode())

    @cached_property
    def site(self) -> SiteFile:
        """The site's settings, with the data set that the task's grant named at admission."""
        return self.settings.select_dataset(self.spec.digest)

    @property
    def use(self) -> JobKind:
        """The purpose for which the job wants the records."""
        return self.request.job.kind

    @property
    def needs_records(self) -> bool:
        """Whether the job may read the hospital's records. A vote on probe records does without."""
        return self.use != "evaluate" or self.spec.votes_on_patients

    @property
    def start_digest(self) -> str:
        """Digest of the adapter that the work starts from, as written to the egress log."""
        return self.request.inner_round.start_digest or self.request.job.parent_digest

    def require_policy(self) -> Policy:
        """Return the current policy, or raise `PolicyRefusalError` if a stateless rule forbids the job."""
        site, job = self.site, self.request.job
        policy = read_policy(site.policy_file)
        self._require_in_force(policy)
        approved = job.approved_policy_digests.get(site.site)
        if approved is not None and approved != policy.digest:
            raise PolicyRefusalError(
                Rule.POLICY_CHANGED,
                f"the policy's digest is {policy.digest}, but the network approved {approved}",
            )
        uses: list[JobKind] = ["evaluate", "train"] if self.purpose == "personalize" else [self.use]
        waived = _WAIVED_FOR_DELIVERY if self.use == "deliver" else _WAIVED_RULES[self.purpose]
        for use in uses:
            for each in self._find_refusals(policy, use):
                if each.rule not in waived:
                    raise each
        return policy

    def has_waiver(self, policy: Policy) -> bool:
        """Return whether differential privacy is waived for the records that the task's data set has now."""
        if self.site.dataset is None or not (dataset := policy.get_dataset(self.site.dataset)).privacy_waived:
            return False
        return self._is_current(dataset)

    @contextmanager
    def lock_log(self) -> Iterator[tuple[EgressLog, int]]:
        """Yield the locked egress log, and the time for its next row. Refuses if the clock was set back."""
        with lock_egress_log(self.settings.state_folder) as log:
            now_unix_s, newest_unix_s = int(self.clock()), log.newest_unix_s
            if now_unix_s < newest_unix_s - CLOCK_TOLERANCE_S:
                raise PolicyRefusalError(
                    Rule.CLOCK,
                    f"the clock ({now_unix_s}) is behind the egress log's newest row ({newest_unix_s})",
                )
            yield log, max(now_unix_s, newest_unix_s)

    def build_event(self, policy: Policy | None, now_unix_s: int, payloads: Sequence[Payload]) -> EgressEvent:
        """Describe a reply for the egress log. `policy` is None if it cannot be read."""
        return EgressEvent(
            time_unix_s=now_unix_s,
            task_digest=self._task_digest,
            parent_digest=self.start_digest,
            policy_digest=ZERO_DIGEST if policy is None else policy.digest,
            recipient=", ".join(self._list_recipients()),
            payloads=tuple(payloads),
            depends_on_records=self.has_opened_records and payloads[0].kind != "summary",
        )

    def export_summary(self) -> EgressSummary | None:
        """Log and return per-task totals of the egress log, or None if the policy does not share them.

        Raises:
            PolicyRefusalError: The site is paused, the task is not approved, the clock was set back, or
                the policy or log is unusable.
        """
        policy = read_policy(self.settings.policy_file)
        if not policy.share_egress_summary:
            return None
        self._require_in_force(policy)
        grant = policy.grants.get(self._task_digest)
        if grant is None or self.clock() >= grant.expires_unix_s:
            raise PolicyRefusalError(Rule.TASKS, "a summary is sent only with a reply about an approved task")
        with self.lock_log() as (log, now_unix_s):
            summary = summarize_egress(log.rows, policy)
            payload = Payload.from_json("summary", summary.model_dump(mode="json"))
            log.append(self.build_event(policy, now_unix_s, [payload]))
        return summary

    @cached_property
    def _task_digest(self) -> str:
        with suppress(ProtocolError, UnicodeError):
            return self.spec.digest
        return ZERO_DIGEST

    def _find_refusals(self, policy: Policy, use: JobKind) -> Iterator[PolicyRefusalError]:
        site, job, grant = self.site, self.request.job, policy.grants.get(self._task_digest)
        yield from find_refusals(policy, self.spec, use, self.clock(), job.destination)
        if use == "deliver":
            return
        if site.dataset is None or (grant is not None and grant.dataset != site.dataset):
            yield PolicyRefusalError(Rule.DATASETS, "the task's data set is not the one in its approval")
            return
        if site.dataset != ROOT_DATASET and site.data_folder.is_symlink():
            yield PolicyRefusalError(Rule.DATASETS, f"{site.data_folder} is a symlink, and must be a folder")
        if grant is not None and job.round_number > grant.rounds:
            yield PolicyRefusalError(
                Rule.ROUNDS,
                f"round {job.round_number} is beyond the {grant.rounds} approved ones; if the task's terms "
                "have that many, approve it again with more --rounds",
            )
        dataset = policy.get_dataset(site.dataset)
        if find_privacy_gap(policy.privacy, Dataset(), self.spec) and not self._is_current(dataset):
            if dataset.privacy_waived:
                yield PolicyRefusalError(
                    Rule.PRIVACY,
                    f"the records of {site.dataset} are not those for which differential privacy was waived; "
                    f"register those again, or run `collegium hospital waive {site.dataset}`",
                )
            elif dataset.one_row_per_person:
                yield PolicyRefusalError(
                    Rule.PRIVACY,
                    f"the records of {site.dataset} are not those that were declared to have one row per "
                    "person; if that is still true, register them with --one-row-per-person",
                )

    def _is_current(self, dataset: Dataset) -> bool:
        """Return whether the hospital's declarations are about the files that the data set has now."""
        if dataset.records_digest is None:
            return True
        current = dataset.restrict_to(hash_record_files(self.site.data_folder))
        return current.privacy_waived or current == dataset

    def _require_in_force(self, policy: Policy) -> None:
        require_not_paused(self.settings.policy_file)
        if policy.site != self.settings.site:
            raise PolicyRefusalError(
                Rule.SITE, f"the policy is for {policy.site}, but this site is {self.settings.site}"
            )

    def _list_recipients(self) -> Iterator[str]:
        yield self.settings.recipient
        if isinstance(self.request, Train) and self._task_digest != ZERO_DIGEST:
            if self.spec.training.workflow == "cyclic":
                yield "then the next hospital"
            elif self.spec.training.workflow == "swarm" and self.request.job.members:
                yield f"update encrypted for {select_aggregator(self.spec, self.request)}"
        if self.request.job.destination != "consortium":
            yield f"for {self.request.job.destination}"
