"""Signing a task's approval, or counting for a template, once the hospitals are ready."""

import logging
import threading
from collections.abc import Callable
from functools import partial
from operator import methodcaller

from collegium.common.system.checks import all_pass, format_checks
from collegium.common.system.clock import Clock
from contracts.api.statistics import DatasetStatistics
from contracts.protocol.network_policy import NetworkPolicy
from contracts.task import TaskSpec
from tier_global.daemon.membership import Member
from tier_global.daemon.retries import JobSlots, Retries, StartThread
from tier_global.daemon.sandboxed_calls import JOB_TIMEOUT_S, call_in_sandbox, run_inner_checks
from tier_global.daemon.task_tracker import TaskTracker
from tier_global.errors import InnerJobError
from tier_global.node.config import NodeConfig
from tier_global.node.decisions import Decisions
from tier_global.node.hub_link import connect_hub, open_operator_client

_FIRST_BACKOFF_S, _MAX_BACKOFF_S = 20.0, 300.0
_APPROVAL_TTL_S = 600
"""The hub can hold an approval back for this long, and relay it after the operator has refused.

The node then revokes it.
"""

log = logging.getLogger("collegium.node")


class TaskStarter:
    """Signs the approvals and counts the templates that a `TaskTracker` finds due.

    Each task has a thread of its own, because a dry run can take minutes, and a count an hour. Expected
    errors are logged, shown as waits, and retried with backoff.

    Args:
        load_config: Returns the node's settings, with its current key.
        slots: Limits the jobs at the hospitals.
        start_thread: Runs a task's work in the background.
        clock: The time source.
    """

    def __init__(
        self, load_config: Callable[[], NodeConfig], slots: JobSlots, start_thread: StartThread, clock: Clock
    ) -> None:
        self._load_config, self._slots, self._start_thread = load_config, slots, start_thread
        self._retries = Retries(clock, _FIRST_BACKOFF_S, _MAX_BACKOFF_S)
        self._counts: dict[str, DatasetStatistics] = {}
        self._nonce_lock = threading.Lock()
        """Held until a signed message is on chain, because the next one needs the next nonce."""

    def run_once(self, tracker: TaskTracker) -> None:
        """Start the approvals, revocations and counts that are due."""
        for each in tracker.tasks:
            task, spec = each.offer.task, tracker.find_spec(each.offer.spec_digest)
            if task is not None and tracker.must_revoke(each):
                work = partial(self._revoke, task, is_abandoned=each.is_abandoned)
                self._start(tracker, task, "revoke the approval of task", work)
            elif task is not None and each.is_due:
                self._start(tracker, task, "sign the approval of task", partial(self._sign, task))
            elif spec is not None and each.is_due:
                work = partial(self._report_counts, spec)
                self._start(tracker, each.key, "count the records for the template", work)

    def _start(self, tracker: TaskTracker, key: int | str, what: str, work: Callable[[], None]) -> None:
        def attempt() -> None:
            if self._retries.attempt(f"{what} {key}", work):
                tracker.failed.discard(key)
            else:
                tracker.failed.add(key)

        self._start_thread(f"{what} {key}", attempt)

    def _sign(self, task: int) -> None:
        config = self._load_config()
        decisions = Decisions(config.file)
        if (said := decisions.read(task)) is None or said.status != "approved":
            return
        member = Member(config, connect_hub(config), _APPROVAL_TTL_S)
        if member.address not in member.chain.task(task).approved:
            review = member.review_task(task, None)
            with self._slots.take(is_slow=False):
                checks = run_inner_checks(config, review.spec, must_run=True, rounds=review.terms.rounds)
            if not all_pass(checks):
                failures = format_checks(each for each in checks if each.state == "failed")
                raise InnerJobError("the dry run failed", failures)
            # A call of its own, in a process that the network's server has never talked to.
            policy = call_in_sandbox(config, methodcaller("network_policy"), NetworkPolicy, JOB_TIMEOUT_S)
            with self._nonce_lock:
                # The operator may have refused in the meantime.
                if not decisions.is_approved(task, review.terms.digest):
                    return
                member.approve(review, policy)
                member.wait_for_approval(task)
            log.info("signed the approval of task %d", task)
        decisions.mark_signed(task)

    def _revoke(self, task: int, *, is_abandoned: bool) -> None:
        decisions = Decisions((config := self._load_config()).file)
        if not (is_abandoned or decisions.is_refused(task)):
            return
        member = Member(config, connect_hub(config), _APPROVAL_TTL_S)
        if member.address in member.chain.task(task).approved:
            with self._nonce_lock:
                member.revoke(task)
            if is_abandoned and not decisions.is_refused(task):
                # The task stays on offer, so that a hospital can approve it again.
                decisions.delete(task)
            log.warning("revoked the approval of task %d, which the network has refused", task)

    def _report_counts(self, spec: TaskSpec) -> None:
        config, digest = self._load_config(), spec.digest
        if (decisions := Decisions(config.file)).read(digest) is not None:
            return
        # Counting again after the hub has failed would spend the hospitals' budgets again.
        if digest not in self._counts:
            with self._slots.take(is_slow=True):
                count = methodcaller("count", spec)
                self._counts[digest] = call_in_sandbox(config, count, DatasetStatistics, JOB_TIMEOUT_S)
        # The operator may have refused during the count.
        if decisions.read(digest) is not None:
            return
        with open_operator_client(config) as hub:
            hub.report_statistics(config.address, digest, self._counts[digest])
        decisions.write(digest, "done")
        del self._counts[digest]
        log.info("sent the counts for the template %s", digest)
