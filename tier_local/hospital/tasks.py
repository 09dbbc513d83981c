"""The state of each task at a hospital, and for whom it waits, from the site's local files."""

from collections.abc import Sequence
from dataclasses import dataclass

from contracts.api.lifecycle import (
    Offer,
    Participation,
    TaskPart,
    TaskStatus,
    Wait,
    WaitCause,
    format_state,
    format_wait,
)
from contracts.task import TaskSpec
from tier_local.site.final_models import find_arrival_unix_s
from tier_local.site.offers import MAX_SILENCE_S, Assessment, InboxState, assess_task
from tier_local.site.policy.description import summarize_grant
from tier_local.site.policy.schema import Grant, Policy
from tier_local.site.settings import SiteFile

_CHOSEN: tuple[WaitCause, ...] = ("paused", "outside_hours", "statistics_only")
"""The causes that a hospital has chosen itself. Its staff are notified only if the task waits for them."""


class HospitalTask(TaskStatus):
    """A task's status at a hospital, with its approval.

    The only one of its `parts` says why this hospital cannot work on the task, and `remedy` what its staff
    can do. `task`, `round` and `waits` come from the network, and the site cannot verify them. `name` is null
    for an approved task whose spec the site does not have.
    """

    plugin: str | None
    remedy: str | None
    grant: Grant | None

    @property
    def own_cause(self) -> WaitCause | None:
        """Why this hospital cannot work on the task, or still lacks its model."""
        return next((each.cause for each in self.parts[0].waits), None)

    def select_notified_waits(self) -> Sequence[Wait]:
        """Return the task's waits, and the hospital's own even if the task goes on without it."""
        if self.state == "refused" or (self.state == "finished" and self.grant is None):
            return ()
        if self.state == "finished" or self.own_cause in (None, *_CHOSEN):
            return self.waits
        others = (each for each in self.waits if (each.party, each.name) != (self.party, self.party_name))
        return (*self.parts[0].waits, *others)

    def describe(self) -> str:
        """Return the task's digest, state, approval and waits as lines for a terminal."""
        title = f"{self.name or ''}{' (counts only)' if self.is_feasibility else ''}"
        head = f"{self.spec_digest}  {title}: {format_state(self.state, self.round, self.parts[0].waits)}"
        notes = [self.grant and summarize_grant(self.grant), self.remedy, *map(format_wait, self.waits)]
        return "\n  ".join([head, *(each for each in notes if each)])


@dataclass(frozen=True)
class InboxView:
    """A hospital's policy and inbox at one moment."""

    site: SiteFile
    policy: Policy
    inbox: InboxState
    now_unix_s: int
    is_site_running: bool

    def summarize(self, digest: str, spec: TaskSpec | None) -> HospitalTask:
        """Describe a task. The hospital's own part is up to date even if the site is not running."""
        offer = self.inbox.offers.get(digest)
        arrival_unix_s = find_arrival_unix_s(self.site.state_folder, digest)
        # The network no longer lists the tasks of retired contracts.
        is_over, round_number = (offer.is_over, offer.round) if offer else (arrival_unix_s is not None, 0)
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
        part = TaskPart.from_participation(self.site.site, own, is_in_round=round_number > 0, is_over=is_over)
        # A model that the node is about to replace does not count.
        is_awaited = part.state == "offered" or own.obstacle == "undelivered"
        return HospitalTask(
            party="hospital",
            party_name=self.site.site,
            task=offer.task if offer else None,
            name=spec.name if spec else None,
            spec_digest=digest,
            state=part.state,
            round=round_number if part.state == "in_round" else None,
            delivered_unix_s=None if is_awaited else arrival_unix_s,
            waits=self._list_waits(offer, own) if offer else [],
            parts=[part],
            is_feasibility=offer is not None and offer.task is None,
            plugin=spec.plugin if spec else None,
            remedy=remedy,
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
