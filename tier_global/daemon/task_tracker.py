"""A running node's list of tasks, kept in step with the chain, the hub and the network's hospitals."""

import logging
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from http import HTTPStatus
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import urlsplit

from collegium.client.artifacts import download
from collegium.common.hub_errors import HubError
from collegium.common.system.clock import Clock
from contracts.api.lifecycle import (
    MAX_NAMED,
    MAX_TASKS,
    NetworkReports,
    Offer,
    Party,
    TaskOrigin,
    Wait,
    WaitCause,
)
from contracts.errors import InvalidTaskSpecError
from contracts.protocol.terms import Terms
from contracts.protocol.views import TaskView
from contracts.sanitize import sanitize_line
from contracts.task import MAX_SPEC_BYTES, TaskSpec
from contracts.task.plugin import MAX_PLUGIN_BYTES
from tier_global.daemon.retries import EXPECTED_ERRORS, describe_error
from tier_global.daemon.validation import is_settled, read_delivered, select_deliveries
from tier_global.node.config import NodeConfig
from tier_global.node.decisions import Decisions, OperatorDecision
from tier_global.node.hub_link import HubLogin
from tier_global.node.lifecycle import (
    TaskList,
    TrackedTask,
    assess_delivery,
    assess_network,
    describe_task,
    merge_reports,
    merge_waits,
    select_named_sites,
)
from tier_global.rounds.chain_view import JsonRpcChainView

_READ_INTERVAL_S = 60.0
"""Interval of reading without an event: templates have none, and the hub could withhold the others."""
_MAX_TEMPLATES = 8
"""The hub alone chooses them, so they must not displace the council's tasks."""
_REPORTED_CAUSES: tuple[WaitCause, ...] = (
    "decision",
    "hospitals_not_ready",
    "hospitals_refused",
    "too_few_hospitals",
    "server_unreachable",
)
"""The waits for this network in which the hub only repeats, a little later, what the node has reported."""

log = logging.getLogger("collegium.node")


class TaskTracker:
    """Offers the consortium's tasks and templates to the hospitals, and finds out what each waits for.

    Args:
        config: The node's settings.
        connect: Returns the view of the chain.
        login: Provides the hub's client.
        offer: `InnerBackend.offer`.
        clock: The time source.

    Attributes:
        tasks: The result of the latest `run_once`, open tasks first.
        named_sites: The hospitals that share their status with the hub.
        failed: The keys of the due tasks for which the node's last attempt failed.
    """

    def __init__(
        self,
        config: NodeConfig,
        connect: Callable[[], JsonRpcChainView],
        login: HubLogin,
        offer: Callable[[Sequence[Offer], bytes, float], NetworkReports],
        clock: Clock,
    ) -> None:
        self._config, self._connect, self._login = config, connect, login
        self._offer, self._clock, self._decisions = offer, clock, Decisions(config.file)
        stored = TaskList.read(config.state_folder)
        self.tasks = [each.model_copy(update={"is_due": False}) for each in stored.tasks]
        self.named_sites = stored.named_sites
        self.failed: set[int | str] = set()
        self._views: dict[int, TaskView] = {}
        self._said: dict[int, OperatorDecision | None] = {}
        self._seated: set[int] = set()
        """The tasks in whose latest round the node has a seat."""
        self._specs: dict[str, TaskSpec] = {}
        self._templates = [each.offer.spec_digest for each in self.tasks if each.offer.task is None]
        self._read_due_s = -math.inf
        self._clock_ahead_s = 0.0
        self._hub_waits: dict[int, Sequence[Wait]] = {}
        self._networks = {each.key: each.offer.origin.networks for each in self.tasks if each.offer.origin}
        """The networks that the hub has last listed for each task."""
        self._outages: list[tuple[str | None, Wait]] = []
        """Each with the digest of the only file that it concerns, if any."""
        self._logged: dict[str, str] = {}

    @property
    def views(self) -> dict[int, TaskView]:
        """The state of every task on chain when it was last read, by number."""
        return dict(self._views)

    def find_spec(self, digest: str) -> TaskSpec | None:
        """Return the spec of an open task, if the node has downloaded it."""
        return self._specs.get(digest)

    def must_revoke(self, task: TrackedTask) -> bool:
        """Return whether an open task's approval is on chain, although the network has refused it since."""
        said = self._said.get(task.offer.task or 0)
        is_signed = task.decision == "ready" and not task.offer.is_over
        return is_signed and (task.is_abandoned or (said is not None and said.status == "refused"))

    def awaits_delivery(self, task: int) -> bool:
        """Return whether a hospital that has approved a finished task still lacks its model."""
        return any(
            each.key == task and wait.cause == "undelivered" for each in self.tasks for wait in each.own_waits
        )

    def run_once(self, *, has_changed: bool = True) -> None:
        """Update the list, give the hospitals the offers, and store it. A party that fails becomes a wait.

        Args:
            has_changed: False if neither the hub nor the operator has announced a change since the last call.
                Then only the hospitals are asked, unless the last reading failed or is a minute old.
        """
        must_read = has_changed or bool(self._outages) or self._clock.monotonic_s() >= self._read_due_s
        self._outages = []
        if must_read:
            with self._reaching("chain", "read the tasks from the chain"):
                self._read_chain()
        if self._outages and not self._views:
            # After a restart, the stored list is all that the node knows.
            tasks = [each.model_copy(update={"own_waits": ()}) for each in self.tasks]
        else:
            if must_read:
                with self._reaching("network", "store a decision", "failed"):
                    self._mark_done()
                self._read_hub()
            tasks = self._list_tasks()
        with self._reaching("network", "offer the tasks to the hospitals", "server_unreachable"):
            self._exchange(tasks)
        with self._reaching("network", "store the hospitals' approval", "failed"):
            self._follow_hospitals(tasks)
        self.tasks = [self._add_waits(each) for each in tasks]
        with self._reaching("network", "store the list of tasks", "failed"):
            stored = TaskList(tasks=self.tasks, named_sites=self.named_sites, updated_unix_s=self._now_unix_s)
            stored.write(self._config.state_folder)

    @property
    def _now_unix_s(self) -> int:
        return int(self._clock.now_unix_s())

    @contextmanager
    def _reaching(
        self, party: Party, what: str, cause: WaitCause = "not_connected", file: str | None = None
    ) -> Iterator[None]:
        try:
            yield
            self._logged.pop(what, None)
        except EXPECTED_ERRORS as error:
            self._outages.append((file, self._build_wait(party, cause)))
            self._login.handle_error(error)
            if self._logged.get(what) != (reason := describe_error(error)):
                log.warning("could not %s: %s", what, reason)
                self._logged[what] = reason

    def _build_wait(self, party: Party, cause: WaitCause) -> Wait:
        name = self._config.network_name if party == "network" else None
        return Wait(party=party, name=name, cause=cause, since_unix_s=self._now_unix_s)

    def _read_chain(self) -> None:
        chain = self._connect()
        self._clock_ahead_s = chain.clock_ahead_s()
        for number in range(1, chain.read(int, "Tasks", "taskCount") + 1):
            if number not in self._views or not is_settled(self._views[number], self._now_unix_s):
                # In this order: a used-up approval next to an older view would look like a revocation.
                self._said[number], self._views[number] = self._decisions.read(number), chain.task(number)
                self._seated.discard(number)
                if (view := self._views[number]).rounds_requested and not view.is_over:
                    seats = chain.read(tuple[str, ...], "Rounds", "seatsOf", number, view.rounds_requested)
                    self._seated |= {number} if self._config.address in seats else set()

    def _mark_done(self) -> None:
        """Use up the approvals that are on chain, so the node cannot undo a revocation, and end templates."""
        for number, view in self._select_views():
            # An old view says nothing about a decision that the operator has made since.
            if self._config.address in view.approved and self._decisions.read(number) == self._said[number]:
                self._decisions.mark_signed(number)
        for each in self.tasks:
            template = self._specs.get(each.offer.spec_digest) if each.offer.task is None else None
            if template and not each.offer.is_over and self._has_become_task(template, each.since_unix_s):
                self._decisions.write(each.key, "done")

    def _follow_hospitals(self, tasks: Sequence[TrackedTask]) -> None:
        """Approve a task while the only hospital wants it, unless the operator has decided about it.

        The hospital's audit log has the decision. This process reads the hub's messages, so its unit keeps it
        from the node's.
        """
        for each in tasks:
            if (task := each.offer.task) is None or each.offer.is_over or each.decision == "ready":
                continue
            said, terms = self._decisions.read(task), each.offer.terms
            is_known = all(own.obstacle != "not_connected" for own in each.hospitals.values())
            if terms and each.is_wanted:
                if said is None:
                    log.info("approving task %d, because a hospital has", task)
                    self._decisions.write(task, "approved", terms.digest, is_delegated=True)
            # A new task's first report can still be about the template with the same spec.
            elif said is not None and said.is_delegated and (is_known or terms is None):
                log.info("withdrawing the approval of task %d, which followed the hospital's", task)
                self._decisions.delete(task)

    def _find_delegated_terms(self, number: int) -> Terms | None:
        """Return a task's terms, if the network's only hospital decides about them."""
        terms = self._views[number].terms
        # A hospital approves a spec, so its approval of an earlier task would pass for one of these terms.
        is_repeat = any(
            view.terms.spec_digest == terms.spec_digest
            for other, view in self._views.items()
            if other < number
        )
        # So would one that it gave under release 0.2.0, whose contracts' tasks are not among the views.
        spec = self._specs.get(terms.spec_digest)
        is_older = spec is not None and spec.schema_version == "collegium.task/2"
        # One hospital must not commit the others, and its reviewer has no say over the network's collateral.
        has_others = any(len(each.hospitals) > 1 for each in self.tasks)
        needs_operator = is_repeat or is_older or has_others or terms.has_money
        return terms if self._config.follows_hospitals and not needs_operator else None

    def _read_hub(self) -> None:
        self._hub_waits = {}
        with self._reaching("hub", "read the tasks from the hub"):
            for number, view in self._select_views():
                if not view.is_over:
                    self._load_spec(view.terms.spec_digest, partial(self._download, max_bytes=MAX_SPEC_BYTES))
                # A delivery needs the hub too, so its outage must be noticed.
                if not view.is_over or self.awaits_delivery(number):
                    self._read_lifecycle(number, view)
            if self._clock.monotonic_s() >= self._read_due_s:
                self._read_due_s = self._clock.monotonic_s() + _READ_INTERVAL_S
                self._read_templates()

    def _read_lifecycle(self, task: int, view: TaskView) -> None:
        """Note the hub's waits, and take over a refusal that the operator has entered in the dashboard."""
        try:
            found = self._login.connect().lifecycle(task)
        except HubError as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
            # It has not read that block yet.
            self._hub_waits[task] = [self._build_wait("hub", "working")]
            return
        self._hub_waits[task], address = found.waits, self._config.address
        names = (sanitize_line(each.name or each.node or "")[:100] for each in found.parts)
        self._networks[task] = tuple(islice(names, MAX_NAMED))
        own = next((each for each in found.parts if each.node == address), None)
        # Only a refusal has a reason.
        if own is None or not own.reason or own.since_unix_s is None or address in view.approved:
            return
        # A refusal that is dated in the future would overrule later approvals.
        if own.since_unix_s <= self._now_unix_s:
            self._decisions.adopt_refusal(task, own.since_unix_s)

    def _read_templates(self) -> None:
        found = islice(self._login.connect().task_templates(), 1000)
        listed = [each.task_template for each in found if each.asks_for_counts]
        over = {each for each in listed if self._decisions.read(each) is not None}
        self._templates = sorted(listed, key=lambda each: each in over)[:_MAX_TEMPLATES]
        for digest in set(self._templates) - over:
            self._load_spec(digest, self._login.connect().template_spec)

    def _load_spec(self, digest: str, fetch: Callable[[str], bytes]) -> None:
        if digest not in self._specs:
            # One broken task must not hide the others. Its hospitals never get it, and stay `offered`.
            with self._reaching("hub", f"load the spec {digest}", "failed", digest):
                if (spec := TaskSpec.parse(fetch(digest))).digest != digest:
                    raise InvalidTaskSpecError(f"the hub sent the spec {spec.digest} instead")
                self._specs[digest] = spec

    def _download(self, digest: str, max_bytes: int) -> bytes:
        with TemporaryDirectory() as folder:
            download(self._login.connect(), digest, file := Path(folder, digest), max_bytes)
            return file.read_bytes()

    def _select_views(self) -> list[tuple[int, TaskView]]:
        return sorted(self._views.items(), key=lambda each: (each[1].is_over, -each[0]))[:MAX_TASKS]

    def _list_tasks(self) -> list[TrackedTask]:
        earlier = {each.key: each for each in self.tasks}
        tasks = [
            describe_task(
                number, view, self._config.address, self._said[number], has_seat=number in self._seated
            )
            for number, view in self._select_views()
        ]
        for each in tasks:
            each.offer = each.offer.model_copy(update={"terms": self._find_delegated_terms(int(each.key))})
        known, hub = {each.offer.spec_digest for each in tasks}, urlsplit(str(self._config.hub_url)).hostname
        tasks += [
            self._describe_template(each, earlier.get(each)) for each in self._templates if each not in known
        ]
        for each in tasks:
            origin = TaskOrigin(hub=hub or "", networks=self._networks.get(each.key, ()))
            each.offer = each.offer.model_copy(update={"origin": origin})
            if last := earlier.get(each.key):
                each.name, each.hospitals = last.name, last.hospitals
            if spec := self._specs.get(each.offer.spec_digest):
                each.name = sanitize_line(spec.name)
                each.offer = each.offer.model_copy(update={"plugin_digest": spec.plugin})
        tasks = sorted(tasks, key=lambda each: each.offer.is_over)[:MAX_TASKS]
        wanted = {each.offer.spec_digest for each in tasks}
        self._specs = {digest: spec for digest, spec in self._specs.items() if digest in wanted}
        return tasks

    def _describe_template(self, digest: str, earlier: TrackedTask | None) -> TrackedTask:
        said = self._decisions.read(digest)
        return TrackedTask(
            offer=Offer(spec_digest=digest, task=None, is_over=said is not None),
            decision="approved" if said is None else "refused" if said.status == "refused" else "ready",
            since_unix_s=earlier.since_unix_s if earlier else self._now_unix_s,
        )

    def _has_become_task(self, template: TaskSpec, since_unix_s: int) -> bool:
        """Return whether the council has created a task from a template, which ends the need for counts."""
        return any(
            spec.initial_adapter_digest == template.initial_adapter_digest
            and (spec.data.kind, spec.data.columns) == (template.data.kind, template.data.columns)
            for view in self._views.values()
            if view.created_unix_s >= since_unix_s and (spec := self._specs.get(view.terms.spec_digest))
        )

    def _exchange(self, tasks: list[TrackedTask]) -> None:
        """Send the offers and their files, and replace each task by one with the hospitals' reports."""
        # The hospitals get the waits that follow from their reports in a second call, if those have changed.
        sent = {each.key: each.offer.waits for each in self.tasks}
        offers = [each.offer.model_copy(update={"waits": sent.get(each.key, ())}) for each in tasks]
        if (network := self._post(offers)).reports is None:
            self._outages.append((None, self._build_wait("network", "server_unreachable")))
        self.named_sites = select_named_sites(network, self.named_sites)
        tasks[:] = map(partial(self._assess, network), tasks)
        wanted = {digest for each in offers for digest in each.files}
        for digest in wanted.intersection(network.reports.missing_files if network.reports else ()):
            if file := self._read_file(digest):
                self._post(offers, file)
        if (latest := [self._add_waits(each).offer for each in tasks]) != offers:
            self._post(latest)

    def _post(self, offers: Sequence[Offer], file: bytes = b"") -> NetworkReports:
        return self._offer(offers, file, self._clock.now_unix_s() - self._clock_ahead_s)

    def _read_file(self, digest: str) -> bytes | None:
        if digest in self._specs:
            return self._specs[digest].canonical_bytes()
        if digest in (spec.plugin for spec in self._specs.values()):
            with self._reaching("hub", f"load the plugin {digest}", "failed", digest):
                return self._download(digest, MAX_PLUGIN_BYTES)
        return None

    def _assess(self, network: NetworkReports, task: TrackedTask) -> TrackedTask:
        config, spec = self._config, self._specs.get(task.offer.spec_digest)
        task = task.model_copy(
            update={"hospitals": merge_reports(task, network, task.hospitals, self._now_unix_s)}
        )
        min_sites = network.min_sites
        if spec is not None and task.offer.task is not None:
            min_sites = max(min_sites, spec.training.count_required_sites(len(network.training_sites)))
        timeout_s = config.decision_timeout_seconds
        task = assess_network(task, network, config.network_name, min_sites, timeout_s, self._now_unix_s)
        return task.model_copy(update={"is_due": task.is_due and spec is not None})

    def _add_waits(self, task: TrackedTask) -> TrackedTask:
        earlier = next((each for each in self.tasks if each.key == task.key), None)
        if task.offer.is_over:
            return self._add_final_waits(task, earlier.offer.waits if earlier else ())
        own = [*task.own_waits, *self._list_outages(task)]
        if task.is_due or self.must_revoke(task):
            own.append(self._build_wait("network", "failed" if task.key in self.failed else "working"))
        own_waits = merge_waits(own, earlier.own_waits if earlier else ())
        others = [
            each
            for each in self._hub_waits.get(task.offer.task or 0, ())
            if each.party != "hospital"
            and (each.name != self._config.network_name or each.cause not in _REPORTED_CAUSES)
        ]
        offer = task.offer.model_copy(update={"waits": merge_waits([*own_waits, *others])})
        return task.model_copy(update={"offer": offer, "own_waits": own_waits})

    def _add_final_waits(self, task: TrackedTask, earlier: Sequence[Wait]) -> TrackedTask:
        """Add why a task that is over for this network has brought a hospital no model."""
        config, number = self._config, task.offer.task or 0
        waits: Sequence[Wait] = ()
        if (view := self._views.get(number)) is None:
            waits = [each for each in earlier if each.cause in ("refused", "undelivered")]
        elif task.decision == "refused" and not view.is_over:
            waits = [self._build_wait("network", "refused")]
        elif config.delivers_models and number in select_deliveries(self._views, config.address):
            task = assess_delivery(task, read_delivered(config, number, view), view.ended_unix_s)
            waits = task.own_waits
        is_undelivered = any(each.cause == "undelivered" for each in waits)
        waits = merge_waits([*waits, *self._list_outages(task)] if is_undelivered else waits, earlier)
        offer = task.offer.model_copy(update={"waits": waits})
        return task.model_copy(update={"offer": offer, "own_waits": waits if is_undelivered else ()})

    def _list_outages(self, task: TrackedTask) -> list[Wait]:
        return [wait for file, wait in self._outages if file in (None, *task.offer.files)]
