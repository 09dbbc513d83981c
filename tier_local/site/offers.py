"""A site's inbox: the tasks that its network offers, and the hospital's part in each.

Offers are untrusted, and permit nothing. A report follows from the policy and from which files exist, never
from the content of a record. It is in the egress log before it is sent.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Self

from pydantic import BaseModel

from collegium.common.system.files import atomic_write, read_untrusted_file
from contracts.api.lifecycle import Decision, Offer, OfferList, Participation, UnixSeconds, WaitCause
from contracts.digests import ZERO_DIGEST, Digest, sha256_digest
from contracts.errors import ProtocolError
from contracts.job import GrantedUse
from contracts.protocol.terms import DAY_S
from contracts.task import TaskSpec
from contracts.task.plugin import MAX_PLUGIN_BYTES
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.files import atomic_write_unsynced
from tier_local.common.rules import Rule
from tier_local.learning.data.records import hash_record_files
from tier_local.learning.models.model_cache import model_path
from tier_local.messages import JobHeader, Precheck
from tier_local.site.policy.approval import OFFERED_TASKS_FOLDER, find_offered_task, store_offered_task
from tier_local.site.policy.egress import EgressEvent, Payload, select_events
from tier_local.site.policy.schema import ROUND_USES, Grant, Policy, read_policy
from tier_local.site.scope import RequestScope
from tier_local.site.settings import SiteFile

MAX_SILENCE_S = 45
"""The age of `InboxState.contact_unix_s` beyond which a site counts as disconnected."""
MAX_TEMPLATES = 1000
_STATE_FILE = "inbox.json"
_PLUGINS_FOLDER = "offered-plugins"
_REFRESH_INTERVAL_S = 30.0
"""Approvals expire and working hours end without a change to any file."""
_RULE_CAUSES: dict[Rule, WaitCause] = {
    Rule.PAUSED: "paused",
    Rule.EXPIRED: "approval_expired",
    Rule.ROUNDS: "approval_expired",
    Rule.PLUGINS: "plugin_not_approved",
}


class Assessment(NamedTuple):
    """A hospital's part in a task. `detail` says what its staff can do, and never leaves the hospital."""

    decision: Decision
    obstacle: WaitCause | None = None
    detail: str | None = None

    def continue_from(self, earlier: Participation | None, now_unix_s: float) -> Participation:
        """Return the earlier participation if nothing has changed, and else one that begins now."""
        if earlier is not None and (earlier.decision, earlier.obstacle) == (self.decision, self.obstacle):
            return earlier
        return Participation(decision=self.decision, obstacle=self.obstacle, since_unix_s=int(now_unix_s))


class InboxState(BaseModel):
    """The state of a site's inbox, by the digests of the specs.

    Attributes:
        offers: The latest offer of each task.
        participations: The site's latest reports.
        failures: As in `OfferList`.
        templates: The tasks that were ever offered for counts alone.
        contact_unix_s: When the site last heard from its server, to within half a minute.
        node_silent_since_unix_s: Set if the server no longer hears from its node.
        clock_ahead_s: By how much the site's clock was ahead of the chain's time at that contact.
    """

    offers: dict[Digest, Offer] = {}
    participations: dict[Digest, Participation] = {}
    failures: dict[Digest, Participation] = {}
    templates: set[Digest] = set()
    contact_unix_s: UnixSeconds | None = None
    node_silent_since_unix_s: UnixSeconds | None = None
    clock_ahead_s: int | None = None

    def may_be_template(self, digest: str) -> bool:
        """Return whether a task may have been offered for counts alone. No flood of offers hides that."""
        return digest in self.templates or len(self.templates) >= MAX_TEMPLATES

    @classmethod
    def read(cls, state_folder: Path) -> Self:
        """Read the state. If it is missing or damaged, it is empty until the network sends it again."""
        with suppress(FileNotFoundError, ValueError):
            return cls.model_validate_json(read_untrusted_file(state_folder / _STATE_FILE))
        return cls()


def assess_task(site: SiteFile, policy: Policy, spec: TaskSpec, offer: Offer | None) -> Assessment:
    """Return whether a site is ready for a task's rounds or, if it is offered as a template, for counting.

    Budgets, the device and the number of records are left to the dry run before the node signs.
    """
    digest = spec.digest
    if (grant := policy.grants.get(digest)) is None:
        return Assessment("refused") if digest in policy.refusals else Assessment("offered", "decision")
    try:
        return _assess_grant(site, policy, spec, offer, grant)
    except OSError as error:
        # One unreadable data set must not hide the state of the other tasks.
        return Assessment("approved", "failed", f"cannot read {error.filename}: {error.strerror}")


def _assess_grant(
    site: SiteFile, policy: Policy, spec: TaskSpec, offer: Offer | None, grant: Grant
) -> Assessment:
    uses: list[GrantedUse] = ["statistics"]
    if offer is None or offer.task is not None:
        uses = [use for use in grant.uses if use in ROUND_USES]
    if not uses:
        return Assessment("approved", "statistics_only")
    try:
        for use in uses:
            _build_scope(site, spec, use, offer.rounds if offer else 1).require_policy()
    except PolicyRefusalError as refusal:
        return Assessment("approved", _RULE_CAUSES.get(refusal.rule, "policy_refused"), refusal.detail)
    if hash_record_files(site.with_dataset(grant.dataset).data_folder) is None:
        return Assessment("approved", "no_records", f"register the records of the data set {grant.dataset}")
    model = spec.base_model
    if (
        model.source.kind not in ("none", "package")
        and not model_path(model.digest, site.model_cache).is_dir()
    ):
        return Assessment("approved", "model_missing", f"fetch the base model {model.source}")
    is_closed = policy.hours is not None and not policy.hours.contains(time.time())
    return Assessment("ready", "outside_hours" if is_closed else None)


def get_plugin_file(state_folder: Path, digest: str) -> Path:
    """Return where the site stores the wheel of an offered task's plugin."""
    return state_folder / _PLUGINS_FOLDER / f"{digest}.whl"


def read_offered_plugin(state_folder: Path, digest: str) -> bytes | None:
    """Return the wheel of an offered task's plugin, or None if none with this digest has arrived."""
    with suppress(OSError):
        wheel = read_untrusted_file(get_plugin_file(state_folder, digest), MAX_PLUGIN_BYTES)
        return wheel if sha256_digest(wheel) == digest else None
    return None


class Inbox:
    """Stores a network's offers in the site's state folder, and writes the site's reports about them.

    Args:
        site: The site's local settings.
        now_unix_s: The clock.

    Attributes:
        shares_status: The policy's `share_status` at the latest report; None until the policy has been read.
    """

    def __init__(self, site: SiteFile, now_unix_s: Callable[[], float] = time.time) -> None:
        self._site, self._now_unix_s = site, now_unix_s
        self._state = InboxState.read(site.state_folder)
        self._open = {digest: each for digest, each in self._state.offers.items() if not each.is_over}
        self._closed: set[str] = set()
        self._specs: dict[str, TaskSpec] = {}
        self._rejected: set[str] = set()
        self._report: dict[str, Participation] = {}
        self._version: object = None
        self._requests = 0
        self.shares_status: bool | None = None

    def update(self, response: OfferList) -> bool:
        """Store the server's response, and return whether the open tasks have changed.

        A task that is no longer offered counts as over.
        """
        state, before = self._state.model_copy(), set(self._open)
        if (offers := response.offers) is not None:
            # Of several tasks with one spec, the node lists the open one first.
            latest = {each.spec_digest: each for each in reversed(offers)}
            self._open = {digest: each for digest, each in latest.items() if not each.is_over}
            self._closed = latest.keys() - self._open.keys()
            gone = {
                digest: each.model_copy(update={"is_over": True, "waits": ()})
                for digest, each in state.offers.items()
                if digest not in latest and self._has_spec(digest)
            }
            state.offers = gone | latest
            if len(state.templates) < MAX_TEMPLATES:
                state.templates = state.templates | {key for key, each in latest.items() if each.task is None}
        state.failures, state.node_silent_since_unix_s = response.failures, response.node_silent_since_unix_s
        if abs((now_unix_s := int(self._now_unix_s())) - (state.contact_unix_s or 0)) >= _REFRESH_INTERVAL_S:
            state.contact_unix_s = now_unix_s
            state.clock_ahead_s = None if response.now_unix_s is None else now_unix_s - response.now_unix_s
        if has_changed := before != self._open.keys():
            # Before saving, which fails on a full disk.
            self._forget_closed_tasks()
        self._save(state)
        return has_changed

    def choose_missing_file(self) -> str | None:
        """Return a spec or plugin to download. They take turns, because the server may lack one of them."""
        missing = [digest for digest in self._open if not self._has_spec(digest)]
        missing += [
            each
            for each in self._list_plugins()
            if not get_plugin_file(self._site.state_folder, each).exists()
        ]
        self._requests += 1
        missing = [each for each in missing if each not in self._rejected]
        return missing[self._requests % len(missing)] if missing else None

    def store_file(self, digest: str, data: bytes) -> None:
        """Store the file that `choose_missing_file` named. An invalid one is logged, and then ignored."""
        try:
            spec = TaskSpec.parse(data) if digest in self._open else None
            if (found := spec.digest if spec else sha256_digest(data)) != digest:
                raise ProtocolError(f"it has the digest {found}")
            if spec is not None:
                store_offered_task(self._site.state_folder, spec, read_policy(self._site.policy_file).grants)
            else:
                (file := get_plugin_file(self._site.state_folder, digest)).parent.mkdir(
                    mode=0o700, exist_ok=True
                )
                atomic_write(file, data, is_private=True)
        except ProtocolError as error:
            self._rejected.add(digest)
            self._site.log_locally(f"the network's file {digest} is invalid: {error}")

    def release_report(self) -> dict[str, Participation]:
        """Return the hospital's part in each open task, after logging whatever it has not reported yet."""
        for digest in self._open.keys() - self._specs.keys():
            if spec := find_offered_task(self._site.state_folder, digest):
                self._specs[digest] = spec
        # Hashing a large spec takes too long to do it for every report.
        if (version := self._read_version()) != self._version:
            with suppress(PolicyRefusalError):
                self.shares_status = read_policy(self._site.policy_file).share_status
            now_unix_s, earlier = self._now_unix_s(), self._state.participations
            self._report = {
                digest: self._assess(digest).continue_from(earlier.get(digest), now_unix_s)
                for digest in self._specs
            } | self._repeat_refusals()
            kept = {digest: each for digest, each in earlier.items() if digest in self._state.offers}
            self._save(self._state.model_copy(update={"participations": kept | self._report}))
            self._version = version
        return self._report

    def _assess(self, digest: str) -> Assessment:
        try:
            policy = read_policy(self._site.policy_file)
            found = assess_task(self._site, policy, self._specs[digest], self._open[digest])
            earlier = self._state.participations.get(digest)
            # Without a decision, the report only repeats the offer, of which a server can send any number.
            if found.decision != "offered" and found.continue_from(earlier, 0) is not earlier:
                self._log(self._specs[digest], policy, found)
        except PolicyRefusalError:
            # Like the refusal of a job, this says only that the policy or the log is unusable.
            return Assessment("offered", "policy_refused")
        return found

    def _repeat_refusals(self) -> dict[str, Participation]:
        """Return the reported refusals of finished tasks that still stand. They spare the site a delivery."""
        with suppress(PolicyRefusalError):
            refused = self._closed.intersection(read_policy(self._site.policy_file).refusals)
            earlier = self._state.participations.items()
            return {
                digest: each for digest, each in earlier if digest in refused and each.decision == "refused"
            }
        return {}

    def _log(self, spec: TaskSpec, policy: Policy, found: Assessment) -> None:
        scope = _build_scope(self._site, spec, "statistics", 1)
        payload = Payload.from_json("participation", {"decision": found.decision, "obstacle": found.obstacle})
        with scope.lock_log() as (log, now_unix_s):
            event = scope.build_event(policy, now_unix_s, [payload])
            # A server could make two reports alternate, by changing the rounds of its offer.
            if not any(
                (each.task_digest, each.payloads) == (event.task_digest, event.payloads)
                for each in select_events(log.rows, EgressEvent)
                if each.time_unix_s > now_unix_s - DAY_S
            ):
                log.append(event)

    def _read_version(self) -> object:
        """Return a value that changes with whatever `assess_task` depends on."""
        site, times = self._site, []
        for path in (site.policy_file.parent, site.policy_file, site.model_cache, *self._iter_data_folders()):
            with suppress(OSError):
                times.append(path.stat().st_mtime_ns)
        offers = [(digest, self._open[digest].task, self._open[digest].rounds) for digest in self._specs]
        return offers, sorted(self._closed), times, self._now_unix_s() // _REFRESH_INTERVAL_S

    def _iter_data_folders(self) -> Iterator[Path]:
        yield self._site.data_folder
        with suppress(OSError):
            yield from self._site.data_folder.iterdir()

    def _forget_closed_tasks(self) -> None:
        self._specs = {digest: spec for digest, spec in self._specs.items() if digest in self._open}
        self._rejected.clear()
        wanted = {offer.plugin_digest for offer in self._open.values()}
        for file in self._site.state_folder.glob(f"{_PLUGINS_FOLDER}/*"):
            if file.stem not in wanted:
                file.unlink()

    def _list_plugins(self) -> list[str]:
        return [
            spec.plugin
            for digest, spec in self._specs.items()
            if spec.plugin is not None and spec.plugin == self._open[digest].plugin_digest
        ]

    def _has_spec(self, digest: str) -> bool:
        return (self._site.state_folder / OFFERED_TASKS_FOLDER / f"{digest}.json").exists()

    def _save(self, state: InboxState) -> None:
        if state != self._state:
            atomic_write_unsynced(self._site.state_folder / _STATE_FILE, state.model_dump_json().encode())
            self._state = state


def _build_scope(site: SiteFile, spec: TaskSpec, use: GrantedUse, round_number: int) -> RequestScope:
    text = spec.canonical_bytes().decode()
    job = JobHeader(kind=use, spec=text, parent_digest=ZERO_DIGEST, round_number=round_number)
    return RequestScope(site, Precheck(job=job), purpose="rehearse")
