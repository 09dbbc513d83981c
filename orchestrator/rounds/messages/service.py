"""What nodes sign: checked as the contract would, then recorded for relay."""

from collections.abc import Sequence
from contextvars import Context, copy_context
from dataclasses import dataclass
from functools import cached_property

from contracts.api.ledger import IntentStatus
from contracts.errors import ProtocolError
from contracts.protocol.deployment import Deployment
from orchestrator.artifacts.checks import check_stored_adapter, stored_spec
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.audit.service import record_change
from orchestrator.chain.outbox.gas_allowance import GasAllowance
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.outbox.rules import Intent, message_key
from orchestrator.chain.ports import (
    Block,
    NodeMessageCall,
    RelayApproval,
    RelayProposal,
    RelayRevocation,
    RelayRotation,
    RoundMessageCall,
)
from orchestrator.chain.projection.lookups import chain_time_unix_s, require_node, require_round, require_task
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import NodeState, RoundState
from orchestrator.chain.rules import SignatureClaim
from orchestrator.chain.signatures import SignatureService
from orchestrator.common import errors
from orchestrator.common.batcher import Batcher
from orchestrator.common.clock import Clock
from orchestrator.database import Database, UnitOfWork
from orchestrator.rounds.messages import rules as admission

_MAX_BATCH_SIZE = 100
"""Messages that are recorded in one transaction."""


@dataclass(frozen=True)
class _RelayRequest:
    """A round's message as it was sent, and the context of its request: who sent it, and its correlation."""

    call: RoundMessageCall
    accepted: SignatureClaim | None
    context: Context

    @cached_property
    def key(self) -> str:
        """What its intent is called."""
        return message_key(self.call)


@dataclass
class MessageService:
    """Takes messages of nodes; ``deployment`` names the contracts that they sign for."""

    database: Database
    artifacts: ArtifactStore
    deployment: Deployment
    clock: Clock
    signatures: SignatureService
    allowance: GasAllowance

    def __post_init__(self) -> None:
        self._sent: Batcher[_RelayRequest, Intent] = Batcher(self._relay_all, _MAX_BATCH_SIZE)
        self._last_round: dict[tuple[Block | None, int, int], RoundState] = {}

    def relay(self, task: int, round_number: int, call: RoundMessageCall) -> Intent:
        """Record a round's message for relay; the same message again gives the same intent.

        Raises:
            NotFound: the chain has no such round.
            OrchestratorError, ProtocolError: as ``check_round_message`` and ``SignatureService.settle``;
                for a proposal also what is wrong with its artifacts. Nothing is recorded then.
            Conflict: it is for another round, or the node sent another of its kind in this state.
        """
        if (call.message.task, call.message.round) != (task, round_number):
            raise errors.Conflict(
                f"the message is not for round {round_number} of task {task}", code="wrong_round"
            )
        return self.signatures.run_verified(
            lambda accepted: self._relay(_RelayRequest(call, accepted, copy_context()))
        )

    def _relay(self, request: _RelayRequest) -> Intent:
        if isinstance(request.call, RelayProposal):
            # Its adapter is read outside of any unit, and only when all else is right.
            with self.database.read() as unit:
                (known,) = self._validate_all(unit, [request])
                if isinstance(known, Exception):
                    raise known
                if known is not None:
                    return known
                task = require_task(unit, request.call.message.task)
            self._check_artifacts(task.terms.spec_digest, request.call)
        return self._sent.ask(request)

    def _relay_all(self, sent: Sequence[_RelayRequest]) -> list[Intent | Exception]:
        """Check and record messages that came in at the same time, in one transaction."""
        with self.database.read() as unit:
            outcomes = self._validate_all(unit, sent)
            checked_at = unit[ProjectionRepository].last_block()
        if all(outcomes):
            return [outcome for outcome in outcomes if outcome is not None]
        with self.database.write() as unit:
            if unit[ProjectionRepository].last_block() != checked_at:
                # Again, because the round may have moved since.
                outcomes = self._validate_all(unit, sent)
            known = unit[OutboxRepository].by_keys([request.key for request in sent])
            return [
                outcome or request.context.run(self._record, unit, request, known)
                for request, outcome in zip(sent, outcomes, strict=True)
            ]

    def _validate_all(
        self, unit: UnitOfWork, sent: Sequence[_RelayRequest]
    ) -> list[Intent | Exception | None]:
        """For each its intent if it has one, or what is wrong with it; None for what may be recorded."""
        known = unit[OutboxRepository].by_keys([request.key for request in sent])
        nodes = unit[ProjectionRepository].get_nodes({request.call.message.node for request in sent})
        outcomes: list[Intent | Exception | None] = []
        for request in sent:
            intent = known.get(request.key)
            try:
                if intent is not None and _is_duplicate(intent, request.call):
                    outcomes.append(intent)
                else:
                    self._check(unit, request, nodes.get(request.call.message.node))
                    outcomes.append(None)
            except (errors.OrchestratorError, ProtocolError) as error:
                outcomes.append(error)
        return outcomes

    def _record(
        self, unit: UnitOfWork, request: _RelayRequest, known: dict[str, Intent]
    ) -> Intent | Exception:
        """Queue a message in the name of whoever sent it; ``known`` are the unit's own."""
        now_unix_s = self.clock.now_unix_s()
        try:
            intent = self.allowance.enqueue(
                unit, known.get(request.key), request.key, request.call, now_unix_s
            )
        except errors.Conflict as error:
            return error
        except errors.TooManyRequests as error:
            # Whoever hands in for many nodes waits for a hub that is busy; this is about one node alone.
            return errors.Conflict(str(error))
        known[request.key] = intent
        record_change(unit, now_unix_s)
        return intent

    def relay_approval(self, task: int, call: RelayApproval | RelayRevocation) -> Intent:
        """Record a node's approval or revocation for relay; the same message again gives the same intent.

        Raises:
            NotFound: the chain has no such task.
            OrchestratorError: as ``check_node_message`` and ``SignatureService.settle``.
            TooManyRequests: the relayer pays nothing more for the node today.
            Conflict: another message with the same nonce was recorded.
        """
        if call.message.task != task:
            raise errors.Conflict(
                f"the message is for task {call.message.task}, not for task {task}", code="wrong_round"
            )
        return self.signatures.run_verified(lambda accepted: self._relay_node_message(call, accepted))

    def relay_rotation(self, node: str, call: RelayRotation) -> Intent:
        """Record a node's new signing key for relay. Errors as ``relay_approval``."""
        if call.message.node != node:
            raise errors.Conflict(
                f"the message is of node {call.message.node}, not of {node}", code="wrong_node"
            )
        return self.signatures.run_verified(lambda accepted: self._relay_node_message(call, accepted))

    def has_signed(self, node: str, digest: str, signature: str) -> bool:
        """Whether the chain would take a signature over a digest as the node's signing key's, now.

        Raises:
            NotFound: it was never admitted.
            TooManyRequests, Unavailable: as ``SignatureService.accept``.
        """
        with self.database.read() as unit:
            state = require_node(unit, node)
        return self.signatures.is_valid(SignatureClaim(state.signer, digest, signature))

    def _relay_node_message(self, call: NodeMessageCall, accepted: SignatureClaim | None) -> Intent:
        key = message_key(call)
        with self.database.write() as unit:
            known = unit[OutboxRepository].by_key(key)
            if known is not None and _is_duplicate(known, call):
                return known
            if unit[ProjectionRepository].last_block() is None:
                raise errors.Unavailable("the worker has not read the chain yet; try again in a moment")
            node, now_unix_s = require_node(unit, call.message.node), chain_time_unix_s(unit, self.clock)
            admission.check_node_message(call, node, self.deployment, now_unix_s, accepted)
            if isinstance(call, RelayRotation):
                admission.check_rotation(call.message, node)
            else:
                task = require_task(unit, call.message.task)
                last = unit[ProjectionRepository].approval(task.task, node.node)
                admission.check_approval(call.message, node, task, last.policy_digest if last else None)
            return self.allowance.enqueue(unit, known, key, call, self.clock.now_unix_s())

    def _check(self, unit: UnitOfWork, request: _RelayRequest, node: NodeState | None) -> None:
        # A round is a long document that changes only with a block, and in a phase everybody speaks at once.
        message = request.call.message
        key = unit[ProjectionRepository].last_block(), message.task, message.round
        state = self._last_round.get(key) or require_round(unit, message.task, message.round)
        self._last_round = {key: state}
        domain, now_unix_s = self.deployment.rounds_domain, chain_time_unix_s(unit, self.clock)
        admission.check_round_message(request.call, state, node, domain, now_unix_s, request.accepted)

    def _check_artifacts(self, spec_digest: str, call: RelayProposal) -> None:
        manifest = stored_spec(self.artifacts, spec_digest).manifest
        check_stored_adapter(self.artifacts, manifest, call.adapter_digest)
        try:
            self.artifacts.size_bytes(call.report_digest)
        except errors.NotFound as error:
            raise errors.UnprocessableError(
                "the proposal's report is not stored; upload it first", code="artifact_missing"
            ) from error


def _is_duplicate(known: Intent, call: NodeMessageCall | RoundMessageCall) -> bool:
    """Whether the intent is of this very message, and was not refused."""
    return known.call == call and known.status is not IntentStatus.REFUSED
