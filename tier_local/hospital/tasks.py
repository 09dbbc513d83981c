"""The state of each task at a hospital, and for whom it waits, from the site's local files."""

from dataclasses import dataclass

from pydantic import BaseModel

from contracts.api.lifecycle import Offer, Participation, TaskState, Wait, WaitCause, derive_state
from contracts.task import TaskSpec
from tier_local.site.offers import MAX_SILENCE_S, Assessment, InboxState, assess_task
from tier_local.site.policy.schema import Grant, Policy
from tier_local.site.settings import SiteFile


class TaskSummary(BaseModel):
    """A task at a hospital, as its node and the hub also show it.

    `obstacle` is why this hospital cannot work on the task, since `since_unix_s`, and `remedy` what its staff
    can do. `waits` says for whom the task as a whole waits. That, `task` and `round` come from the network,
    and the site cannot verify them. A task that `is_feasibility` asks only for counts. `name` is null for an
    approved task whose spec the site does not have.
    """

    digest: str
    name: str | None
    task: int | None
    is_feasibility: bool
    plugin: str | None
    state: TaskState
    round: int | None
    obstacle: WaitCause | None
    remedy: str | None
    since_unix_s: int
    waits: list[Wait]
    grant: Grant | None


@dataclass(frozen=True)
class TaskView:
    """A hospital's policy and inbox at one moment."""

    site: SiteFile
    policy: Policy
    inbox: InboxState
    now_unix_s: int
    is_site_running: bool

    def summarize(self, digest: str, spec: TaskSpec | None) -> TaskSummary:
        """Describe a task. The hospital's own part is up to date even if the site is not running."""
        offer = self.inbox.offers.get(digest)
        is_over, round_number = (offer.is_over, offer.round) if offer else (False, 0)
        if spec is not None and not is_over:
            found = assess_task(self.site, self.policy, spec, offer)
        else:
            found = Assessment("refused" if digest in self.policy.refusals else "approved")
        changed_unix_s = min(self.now_unix_s, self.site.policy_file.stat().st_mtime)
        own = found.continue_from(self.inbox.participations.get(digest), changed_unix_s)
        remedy = found.detail
        if found == Assessment("ready") and (failure := self.inbox.failures.get(digest)):
            own, remedy = failure.model_copy(update={"decision": "ready"}), "the site's log has the cause"
        if offer and not is_over and own.decision != "refused" and (lost := self._find_disconnection()):
            own = own.model_copy(update={"obstacle": lost.cause, "since_unix_s": lost.since_unix_s})
        if offer and is_over and (undelivered := self._find_undelivered(offer)):
            own = own.model_copy(update={"obstacle": "undelivered", "since_unix_s": undelivered.since_unix_s})
            remedy = "the site must be running, not paused, within its hours, and have free disk space"
        state = derive_state(own.decision, is_in_round=round_number > 0, is_over=is_over)
        return TaskSummary(
            digest=digest,
            name=spec.name if spec else None,
            task=offer.task if offer else None,
            is_feasibility=offer is not None and offer.task is None,
            plugin=spec.plugin if spec else None,
            state=state,
            round=round_number if state == "in_round" else None,
            obstacle=own.obstacle,
            remedy=remedy,
            since_unix_s=own.since_unix_s,
            waits=self._list_waits(offer, own) if offer else [],
            grant=self.policy.grants.get(digest),
        )

    def _find_disconnection(self) -> Wait | None:
        contact_unix_s = self.inbox.contact_unix_s
        if contact_unix_s is None or self.now_unix_s - contact_unix_s <= MAX_SILENCE_S:
            return None
        return Wait(party="hospital", name=self.site.site, cause="not_connected", since_unix_s=contact_unix_s)

    def _find_undelivered(self, offer: Offer) -> Wait | None:
        # Only the node knows: a model that the site has may be from a voided round, or an earlier task.
        if offer.spec_digest not in self.policy.grants:
            return None
        own = ("hospital", self.site.site, "undelivered")
        return next((each for each in offer.waits if (each.party, each.name, each.cause) == own), None)

    def _list_waits(self, offer: Offer, own: Participation) -> list[Wait]:
        if own.decision == "refused":
            # The task's other waits no longer concern this hospital.
            refusals = [each for each in offer.waits if each.cause in ("refused", "hospitals_refused")]
            is_needed = any((each.party, each.name) == ("hospital", self.site.site) for each in refusals)
            return refusals if is_needed else []
        if offer.is_over:
            others = [each for each in offer.waits if each.party != "hospital"]
            if undelivered := self._find_undelivered(offer):
                return [undelivered, *(self._list_outages() or others)]
            return [each for each in others if each.cause == "refused"]
        # The network has not heard yet of what the staff did a moment ago.
        return self._list_outages() or [
            each
            for each in offer.waits
            if (each.party, each.name) != ("hospital", self.site.site) or each.cause == own.obstacle
        ]

    def _list_outages(self) -> list[Wait]:
        """Return why the network's last offers are out of date, if they are."""
        if lost := self._find_disconnection():
            if self.is_site_running:
                return [Wait(party="network", cause="not_connected", since_unix_s=lost.since_unix_s)]
            return [lost]
        if (silent_unix_s := self.inbox.node_silent_since_unix_s) is not None:
            return [Wait(party="network", cause="not_connected", since_unix_s=silent_unix_s)]
        return []
