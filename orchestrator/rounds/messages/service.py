"""Validates nodes' signed messages and queues them in the outbox."""

from collections.abc import Sequence
from contextvars import Context, copy_context
from dataclasses import dataclass
from functools import cached_property

from collegium.common.web import errors
from contracts.api.ledger import IntentStatus
from contracts.errors import ProtocolError
from contracts.protocol.deployment import Deployment
from contracts.task.proposal import get_proposal_format
from orchestrator.artifacts.checks import check_stored_adapter, expect_stored, load_spec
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
from orchestrator.common.batcher import Batcher
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.rounds.messages import rules as admission

_MAX_BATCH_SIZE = 100
"""Maximum number of messages queued in one database transaction."""


@dataclass(frozen=True)
class _RelayRequest:
    """A round message, with the request context (caller, correlation id) that the audit log needs."""

    call: RoundMessageCall
    accepted: SignatureClaim | None
    context: Context

    @cached_property
    def key(self) -> str:
        """The message's unique key in the outbox."""
        return message_key(self.call)


@dataclass
class MessageService:
    """Relays nodes' signed messages to the contracts of `deployment`, at the hub's expense."""

    database: Database
    artifacts: ArtifactStore
    deployment: Deployment
    clock: WallClock
    signatures: SignatureService
    allowance: GasAllowance

    def __post_init__(self) -> None:
        self._sent: Batcher[_RelayRequest, Intent] = Batcher(self._relay_all, _MAX_BATCH_SIZE)
        self._last_round: dict[tuple[Block | None, int, int], RoundState] = {}

    def relay(self, task: int, round_number: int, call: RoundMessageCall) -> Intent:
        """Validate a node's message in a round, such as a vote, and queue it for the chain. Idempotent.

        The phase, deadline, sender's role and signature are checked as the contract would check them. Nothing
        is queued if a check fails.

        Args:
            task: Task number from the request path.
            round_number: Round number from the request path.
            call: The message and its signature.

        Returns:
            The message's outbox entry.

        Raises:
            NotFoundError: The round does not exist.
            UnprocessableError: The signature, digests or scores are invalid, or a proposal's adapter or
                report is missing or invalid.
            ConflictError: The message is for another round or phase, is late, or the node already sent a
                different one.
            NotAllowedError: The node was not drawn for this role.
        """
        if (call.message.task, call.message.round) != (task, round_number):
            raise errors.ConflictError(
                f"the message is not for round {round_number} of task {task}", code="wrong_round"
            )
        return self.signatures.run_verified(
            lambda accepted: self._relay(_RelayRequest(call, accepted, copy_context()))
        )

    def _relay(self, request: _RelayRequest) -> Intent:
        if isinstance(request.call, RelayProposal):
            # Reading the adapter is slow: do it last, and outside any transaction.
            with self.database.read() as unit:
                (known,) = self._validate_all(unit, [request])
                if isinstance(known, Exception):
                    raise known
                if known is not None:
                    return known
                task = require_task(unit, request.call.message.task)
            self._check_artifacts(task.terms.spec_digest, request.call)
        return self._sent.submit(request)

    def _relay_all(self, sent: Sequence[_RelayRequest]) -> list[Intent | Exception]:
        """Validate and queue a batch of concurrent messages in one transaction."""
        with self.database.read() as unit:
            outcomes = self._validate_all(unit, sent)
            checked_at = unit[ProjectionRepository].last_block()
        if all(outcomes):
            return [outcome for outcome in outcomes if outcome is not None]
        with self.database.write() as unit:
            if unit[ProjectionRepository].last_block() != checked_at:
                # Validate again, because the round may have advanced.
                outcomes = self._validate_all(unit, sent)
            known = unit[OutboxRepository].by_keys([request.key for request in sent])
            return [
                outcome or request.context.run(self._record, unit, request, known)
                for request, outcome in zip(sent, outcomes, strict=True)
            ]

    def _validate_all(
        self, unit: UnitOfWork, sent: Sequence[_RelayRequest]
    ) -> list[Intent | Exception | None]:
        """Return, for each message, its existing intent, its error, or None if it can be queued."""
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
            except (errors.ApiError, ProtocolError) as error:
                outcomes.append(error)
        return outcomes

    def _record(
        self, unit: UnitOfWork, request: _RelayRequest, known: dict[str, Intent]
    ) -> Intent | Exception:
        """Queue a message on behalf of its sender. `known` holds the intents read in this transaction."""
        now_unix_s = self.clock.now_unix_s()
        try:
            intent = self.allowance.enqueue(unit, known, request.call, now_unix_s)
        except errors.ConflictError as error:
            return error
        except errors.TooManyRequestsError as error:
            # A 429 would make the coordinator back off for all nodes, but this limit concerns only one.
            return errors.ConflictError(str(error))
        known[request.key] = intent
        record_change(unit, now_unix_s)
        return intent

    def relay_approval(self, task: int, call: RelayApproval | RelayRevocation) -> Intent:
        """Validate a node's agreement to join a task, or its revocation, and queue it for the chain.

        Returns the message's outbox entry. Idempotent.

        Raises:
            NotFoundError: The task does not exist.
            TooManyRequestsError: The node has used up its daily gas allowance.
            ConflictError: The task or nonce is wrong, the task is over, the node is dismissed, nothing would
                change, or a different message with the same nonce is already queued.
            UnprocessableError: The message has expired, is for other terms, or has an invalid signature.
        """
        if call.message.task != task:
            raise errors.ConflictError(
                f"the message is for task {call.message.task}, not for task {task}", code="wrong_round"
            )
        return self.signatures.run_verified(lambda accepted: self._relay_node_message(call, accepted))

    def relay_rotation(self, node: str, call: RelayRotation) -> Intent:
        """Validate a node's change of signing key and queue it for the chain. Idempotent.

        Raises:
            NotFoundError: The node was never admitted.
            UnprocessableError: The message has expired, names the zero address, or is not signed by the
                node's own account.
            ConflictError: The node or nonce is wrong, the key is unchanged, or a different message with the
                same nonce is already queued.
            TooManyRequestsError: The node has used up its daily gas allowance.
        """
        if call.message.node != node:
            raise errors.ConflictError(
                f"the message is of node {call.message.node}, not of {node}", code="wrong_node"
            )
        return self.signatures.run_verified(lambda accepted: self._relay_node_message(call, accepted))

    def _relay_node_message(self, call: NodeMessageCall, accepted: SignatureClaim | None) -> Intent:
        key = message_key(call)
        with self.database.write() as unit:
            known = unit[OutboxRepository].by_keys([key])
            if key in known and _is_duplicate(known[key], call):
                return known[key]
            if unit[ProjectionRepository].last_block() is None:
                raise errors.UnavailableError("the worker has not read the chain yet; try again in a moment")
            node, now_unix_s = require_node(unit, call.message.node), chain_time_unix_s(unit, self.clock)
            admission.check_node_message(call, node, self.deployment, now_unix_s, accepted)
            if isinstance(call, RelayRotation):
                admission.check_rotation(call.message, node)
            else:
                task = require_task(unit, call.message.task)
                last = unit[ProjectionRepository].approval(task.task, node.node)
                admission.check_approval(call.message, node, task, last.policy_digest if last else None)
            return self.allowance.enqueue(unit, known, call, self.clock.now_unix_s())

    def _check(self, unit: UnitOfWork, request: _RelayRequest, node: NodeState | None) -> None:
        # Cache the round per block: it is large, and all nodes send their messages at the same time.
        message = request.call.message
        key = unit[ProjectionRepository].last_block(), message.task, message.round
        state = self._last_round.get(key) or require_round(unit, message.task, message.round)
        self._last_round = {key: state}
        domain, now_unix_s = self.deployment.rounds_domain, chain_time_unix_s(unit, self.clock)
        admission.check_round_message(request.call, state, node, domain, now_unix_s, request.accepted)

    def _check_artifacts(self, spec_digest: str, call: RelayProposal) -> None:
        file_format = get_proposal_format(load_spec(self.artifacts, spec_digest))
        check_stored_adapter(self.artifacts, file_format, call.adapter_digest)
        with expect_stored("the proposal's report"):
            self.artifacts.size_bytes(call.report_digest)


def _is_duplicate(known: Intent, call: NodeMessageCall | RoundMessageCall) -> bool:
    """Return whether the intent holds exactly this message and was not refused."""
    return known.call == call and known.status is not IntentStatus.REFUSED
