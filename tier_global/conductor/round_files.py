"""The files of a round as the conductor needs them: spec, parent, proposals, aggregate; each fetched once."""

import logging

from contracts.aggregation import Contribution
from contracts.api.client.errors import HubRefused, HubUnavailable
from contracts.api.rounds import ProposalAnswer, RoundAnswer
from contracts.digests import sha256_digest
from contracts.errors import ContractViolation
from contracts.parent import read_parent
from contracts.phase import Phase
from contracts.task import TaskSpec
from tier_global.hub_client import Hub
from tier_global.rounds.scoring import accepted_parent

log = logging.getLogger("collegium.conductor")


class RoundFiles:
    """Artifacts of one round from the orchestrator's store; each may raise HubUnavailable or HubRefused."""

    def __init__(self, hub: Hub, task: int) -> None:
        self._hub = hub
        self._task = task
        self._artifacts: dict[str, bytes] = {}
        self._spec_bytes = b""
        self._spec: TaskSpec | None = None
        self._made_of: list[ProposalAnswer] = []
        """What the round's aggregate was made of; a reorganisation may bring others."""
        self._unstored: list[bytes] = []

    def spec(self) -> TaskSpec:
        """The task's spec."""
        if self._spec is None:
            self._spec_bytes = self._hub.artifact(self._hub.spec_digest(self._task))
            self._spec = TaskSpec.parse(self._spec_bytes)
        return self._spec

    def spec_bytes(self) -> bytes:
        """The task's spec as it is stored."""
        self.spec()
        return self._spec_bytes

    def parent(self, view: RoundAnswer) -> dict[str, bytes]:
        """The parent's file by its digest; rebuilt from the last final round if the store lacks it."""
        digest = view.parent_digest
        try:
            return {digest: self._artifact(digest)}
        except HubRefused:
            earlier = (self._hub.round(self._task, number) for number in range(view.round - 1, 0, -1))
            final = next((each for each in earlier if each.phase is Phase.FINAL), None)
            if final is None or sha256_digest(data := self._aggregate(final)) != digest:
                raise
        log.warning("the store lacks the parent %s: it is rebuilt from round %d", digest, final.round)
        self._artifacts[digest] = data
        self._unstored.append(data)
        return {digest: data}

    def adapters(self, view: RoundAnswer) -> dict[str, bytes]:
        """The files of the parent and of every proposal that is to be had, by digest."""
        adapters = self.parent(view)
        for proposal in view.proposals:
            try:
                adapters[proposal.adapter_digest] = self._artifact(proposal.adapter_digest)
            except HubRefused as refusal:
                log.warning("the adapter of %s is not to be had: %s", proposal.node, refusal)
        return adapters

    def store_aggregates(self, view: RoundAnswer) -> None:
        """Store the round's aggregate once it is tallied, and a rebuilt parent; each once.

        Raises nothing: a store that takes nothing now must keep nobody from answering. The next call
        tries again.
        """
        try:
            if view.phase in (Phase.ATTESTING, Phase.FINAL) and self._made_of != _accepted(view):
                self._unstored.append(self._aggregate(view))
                self._made_of = _accepted(view)
            while self._unstored:
                log.info("the aggregate %s is stored", self._hub.store_artifact(self._unstored[-1]))
                self._unstored.pop()
        except HubUnavailable as error:
            log.warning("the aggregate is not stored yet: %s", error)
        except (ContractViolation, HubRefused) as refusal:
            log.error("the aggregate cannot be made or stored: %s", refusal)
            self._made_of, self._unstored = _accepted(view), []

    def _aggregate(self, view: RoundAnswer) -> bytes:
        spec, accepted = self.spec(), _accepted(view)
        parent = read_parent(spec, view.parent_digest, self.parent(view)[view.parent_digest])
        contributions = [
            Contribution(
                node=proposal.node,
                digest=proposal.adapter_digest,
                tensors=spec.manifest.decode(self._artifact(proposal.adapter_digest)),
            )
            for proposal in accepted
        ]
        effects_micronats = [proposal.effect_micronats or 0 for proposal in accepted]
        return bytes(accepted_parent(spec, parent, contributions, effects_micronats).data)

    def _artifact(self, digest: str) -> bytes:
        if digest not in self._artifacts:
            self._artifacts[digest] = self._hub.artifact(digest)
        return self._artifacts[digest]


def _accepted(view: RoundAnswer) -> list[ProposalAnswer]:
    return [proposal for proposal in view.proposals if proposal.accepted]
