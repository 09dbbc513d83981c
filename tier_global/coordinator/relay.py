"""Validates nodes' replies and submits them to the hub when the round is ready for them.

A node reads the chain itself and may reply before the hub has seen the same block; the reply is queued until
then. Submission is idempotent, so a reply that does not appear on chain is submitted again.
"""

import logging
from dataclasses import dataclass

from collegium.common.hub_errors import HubRejectedError, HubUnavailableError
from collegium.common.system.clock import Clock
from collegium.common.system.retry import Backoff
from contracts.api.rounds import RoundResponse
from contracts.errors import InvalidMessageError, ProtocolError
from contracts.protocol.messages import Domain
from tier_global.coordinator.aggregates import AggregatePublisher
from tier_global.coordinator.reply_checks import check_reply
from tier_global.coordinator.reporters import AbsenceReporter
from tier_global.coordinator.signers import SignatureVerifier
from tier_global.rounds.exchange import (
    AttestReply,
    OpenReply,
    RoundReply,
    TrainReply,
    get_round_message,
)
from tier_global.rounds.hub_client import HttpHub
from tier_global.rounds.stages import STAGE_PHASES, Stage

RESUBMIT_AFTER_S = 10.0
"""A submitted reply that is not on chain after this time is submitted again."""
MAX_BACKOFF_S = 10.0
"""Maximum delay before retrying a submission while the hub is unavailable."""

_STALE_STATE_CODES = ("wrong_context", "wrong_phase", "not_found", "artifact_missing")
"""Refusals of a reply made for another chain state, such as the one before a reorganisation.

After a reorganisation the round is "not_found" until its request is mined again. A proposer that gets the
request again also uploads its files again, which a restored hub may lack.
"""

log = logging.getLogger("collegium.coordinator")


@dataclass(frozen=True)
class NodeReply:
    """A node's reply in one stage."""

    node: str
    stage: Stage
    reply: RoundReply


@dataclass
class Relay:
    """Queue of one round's replies on their way to the hub.

    Attributes:
        hub: Client of the hub's API.
        domain: EIP-712 domain of the Rounds contract.
        clock: Time source for backoff and resubmission.
        signers: Verifies the nodes' signatures.
        absences: Is told about every refused reply.
        aggregates: Is told the metric that comes with an attestation.
    """

    hub: HttpHub
    domain: Domain
    clock: Clock
    signers: SignatureVerifier
    absences: AbsenceReporter
    aggregates: AggregatePublisher

    def __post_init__(self) -> None:
        self._backoff = Backoff[tuple[str, Stage]](self.clock)
        self._waiting: list[NodeReply] = []
        self._submitted: dict[tuple[str, Stage], tuple[NodeReply, float]] = {}
        self._refused: set[tuple[str, Stage]] = set()

    def has(self, node: str, stage: Stage) -> bool:
        """Return whether a node's reply for one step of the round is queued or submitted to the hub."""
        waits = any((entry.node, entry.stage) == (node, stage) for entry in self._waiting)
        return waits or (node, stage) in self._submitted

    def is_backing_off(self, node: str, stage: Stage) -> bool:
        """Return whether submitting a node's reply to the hub failed so recently that a retry must wait.

        ``stage`` is the step of the round that the reply is for, such as train or commit.
        """
        return not self._backoff.is_ready((node, stage))

    def has_refused(self, node: str, stage: Stage) -> bool:
        """Return whether a node's reply for one step of the round was rejected as invalid for good.

        Requesting it again is pointless, because the node would send the same reply.
        """
        return (node, stage) in self._refused

    def reset(self) -> None:
        """Forget which of the nodes' replies were submitted to the hub or rejected.

        Call after a chain reorganisation. Queued replies stay, and are validated when their phase begins.
        """
        self._submitted.clear()
        self._refused.clear()

    def add(self, entry: NodeReply) -> None:
        """Queue a node's reply, for ``submit_ready`` to validate and submit to the hub."""
        self._waiting.append(entry)

    def submit_ready(self, view: RoundResponse) -> None:
        """Validate the queued replies of the current phase and their signatures, and submit them to the hub.

        Replies for a past phase and invalid ones are logged and dropped; those for a later phase stay queued.
        If the hub is unavailable, a reply is retried after a backoff without delaying the others.
        """
        waiting, self._waiting = self._waiting, []
        for entry in waiting:
            key = entry.node, entry.stage
            if entry.stage is Stage.OPEN and any(each.node == entry.node for each in view.proposals):
                log.info("open: the seal of %s is already open", entry.node)
            elif view.phase > STAGE_PHASES[entry.stage]:
                log.warning("%s: the reply of %s arrived too late", entry.stage, entry.node)
            elif view.phase < STAGE_PHASES[entry.stage] or not self._backoff.is_ready(key):
                self._waiting.append(entry)
            else:
                try:
                    self._submit_one(entry, view)
                except HubUnavailableError as error:
                    log.warning("%s: cannot submit the reply of %s yet: %s", entry.stage, entry.node, error)
                    self._backoff.record_failure(key, max_s=MAX_BACKOFF_S)
                    self._waiting.append(entry)

    def resubmit_if_stale(self, node: str, stage: Stage) -> None:
        """Queue a node's reply again if it was submitted to the hub over ``RESUBMIT_AFTER_S`` seconds ago.

        Call only for a reply that has not appeared on chain.
        """
        entry, submitted_s = self._submitted.get((node, stage), (None, 0.0))
        if entry and self.clock.monotonic_s() - submitted_s > RESUBMIT_AFTER_S:
            del self._submitted[node, stage]
            self._waiting.append(entry)

    def open_seal(self, node: str) -> None:
        """Queue the message that discloses the file digests behind a node's sealed (hashed) proposal.

        The digests came with the node's training reply. Nothing is queued if this relay did not submit that
        reply, or if the hub no longer has the adapter; the node is then asked to open the proposal itself.
        """
        entry, _ = self._submitted.pop((node, Stage.TRAIN), (None, 0.0))
        sealed = entry.reply if entry else None
        if isinstance(sealed, TrainReply) and self.hub.has_artifact(sealed.opening.adapter_digest):
            reply = OpenReply(task=sealed.task, round=sealed.round, opening=sealed.opening)
            self.add(NodeReply(node, Stage.OPEN, reply))

    def _submit_one(self, entry: NodeReply, view: RoundResponse) -> None:
        node, stage, reply = entry.node, entry.stage, entry.reply
        try:
            self._check(entry, view)
            if isinstance(reply, AttestReply) and reply.voter_metric:
                # First, because the attestation may close the round, and so end the coordinator.
                self.aggregates.report_metric(view, node, reply.voter_metric)
            message, signature = get_round_message(reply)
            self.hub.submit(message, signature, reply.opening if isinstance(reply, TrainReply) else None)
        except (ProtocolError, HubRejectedError) as refusal:
            log.warning("%s: the reply of %s was refused (%s): %s", stage, node, refusal.code, refusal)
            if refusal.code in _STALE_STATE_CODES:
                # Request a new reply, after a backoff in case that never helps.
                self._backoff.record_failure((node, stage))
            else:
                self._refused.add((node, stage))
            self.absences.record(node, STAGE_PHASES[stage], "reply_rejected")
        else:
            log.info("%s: the reply of %s was submitted", stage, node)
            self._submitted[node, stage] = (entry, self.clock.monotonic_s())

    def _check(self, entry: NodeReply, view: RoundResponse) -> None:
        if not self.signers.is_node(entry.node):
            raise HubRejectedError(f"{entry.node} is not a node", 404, "unknown_node")
        signed = check_reply(entry.reply, entry.node, view, self.domain)
        if signed is not None and not self.signers.has_signed(entry.node, *signed):
            raise InvalidMessageError(f"the signature does not match the signing key of {entry.node}")
