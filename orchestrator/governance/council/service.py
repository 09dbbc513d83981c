"""Drafts governance actions, collects signatures, and queues actions that reach the threshold."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from collegium.common.web.audit_context import set_audit_subject
from collegium.common.web.errors import ConflictError, NotAllowedError, NotFoundError, UnavailableError
from collegium.common.web.keyset import NEWEST, Key, Page
from contracts.api.council import CouncilResponse, GovernanceActionResponse
from contracts.names import look_alike
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import (
    Admit,
    Cancel,
    CreateTask,
    Dismiss,
    GovernanceAction,
    GovernanceActionFile,
    GovernanceCall,
    Pause,
    Unpause,
)
from contracts.protocol.terms import DAY_S, Terms
from contracts.task import TaskSpec
from orchestrator.artifacts.checks import check_stored_task, load_spec
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.outbox.rules import MAX_REVERTS, is_retry_due
from orchestrator.chain.outbox.service import enqueue
from orchestrator.chain.ports import ExecuteAction
from orchestrator.chain.projection.lookups import chain_time_unix_s, require_task
from orchestrator.chain.projection.names import NameRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import CouncilState, TaskState
from orchestrator.chain.rules import SignatureClaim
from orchestrator.chain.signatures import SignatureService
from orchestrator.common.clock import WallClock
from orchestrator.common.errors import BadSignatureError
from orchestrator.common.versions import check_version, compute_task_version
from orchestrator.database import Database, UnitOfWork
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.governance.council.checks import check_call, is_in_effect
from orchestrator.governance.council.queries import GovernanceActionRepository
from orchestrator.governance.council.rules import (
    INTENT_PREFIX,
    derive_status,
    derive_topic,
    filter_member_signatures,
    with_quorum,
)
from orchestrator.governance.council.tables import ActionRecord
from orchestrator.tasks.alerts import dismiss_alert
from orchestrator.tasks.responses import build_task_response

MAX_ACTIONS = 1_000
"""Maximum number of unexpired actions stored. Once half of it is reached, only an admin can add more."""
DRAFT_TTL_S = 7 * DAY_S
"""Time until a drafted action expires."""
_TRANSIENT_ERRORS = ("ActionAlreadyExecuted", "NotMember", "NotEnoughSignatures")
"""Reverts that a reorganisation or a new council can resolve, and that are retried automatically.

Other reverts are not: a rejected pause must not take effect days later.
"""


@dataclass(frozen=True)
class GovernanceActionService:
    """Manages governance actions.

    Methods that add an action raise the errors of `check_call`, and `ConflictError` if the hub
    already stores too many.
    """

    database: Database
    artifacts: ArtifactStore
    deployment: Deployment
    clock: WallClock
    signatures: SignatureService

    def council(self) -> CouncilResponse:
        """Return the current council, or raise `UnavailableError` if the worker has not indexed it yet."""
        with self.database.read() as unit:
            return CouncilResponse.from_source(_council(unit))

    def get(self, digest: str) -> GovernanceActionResponse:
        """Return the governance action with this digest, or raise `NotFoundError`."""
        with self.database.read() as unit:
            return self._response(unit, digest)

    def load_spec(self, digest: str) -> TaskSpec:
        """Return the spec of the task that an action creates, or raise `NotFoundError`."""
        if not isinstance(call := self.get(digest).file.action.call, CreateTask):
            raise NotFoundError("this action creates no task")
        return load_spec(self.artifacts, call.terms.spec_digest)

    def admit(self, call: Admit, name: str) -> GovernanceActionResponse:
        """Draft the admission of a node and set its display name."""
        with self.database.write() as unit:
            self.name_node(unit, call.node, name)
            return self.draft(unit, call)

    def create_task(self, name: str, terms: Terms) -> GovernanceActionResponse:
        """Draft the governance action that creates a task, and save the task's display name.

        The task's spec and initial adapter must already be in the artifact store.
        """
        check_stored_task(self.artifacts, terms)
        with self.database.write() as unit:
            unit[NameRepository].set_name(terms.spec_digest, name)
            return self.draft(unit, CreateTask(terms=terms))

    def change_task(self, call: Pause | Cancel, expected: frozenset[str] | None) -> GovernanceActionResponse:
        """Draft an action that pauses or cancels a task.

        Args:
            call: The change to make.
            expected: Task versions from the `If-Match` header, or None for no precondition.

        Raises:
            PreconditionFailedError: The task has changed since the caller read it.
        """
        with self.database.write() as unit:
            _require_version(unit, call.task, expected)
            return self.draft(unit, call)

    def unpause_task(self, number: int, expected: frozenset[str] | None) -> GovernanceActionResponse | None:
        """End the hub's own pause of a task, and draft the action that ends one on chain.

        Returns:
            None if only the hub had paused the task.

        Raises:
            PreconditionFailedError: The task's version is not among the `expected` ones.
        """
        with self.database.write() as unit:
            task = _require_version(unit, number, expected)
            if dismiss_alert(unit, task, self.clock.now_unix_s()) and not task.is_paused:
                return None
            return self.draft(unit, Unpause(task=number))

    def draft_action(self, call: GovernanceCall) -> GovernanceActionResponse:
        """Store an unsigned governance action for a call, in a new transaction, and return it.

        An identical action that is pending or in effect is returned instead. For a new task, the spec and
        initial adapter must be stored.
        """
        if isinstance(call, CreateTask):
            check_stored_task(self.artifacts, call.terms)
        with self.database.write() as unit:
            return self.draft(unit, call)

    def draft(self, unit: UnitOfWork, call: GovernanceCall) -> GovernanceActionResponse:
        """Store a contract call as a governance action for the council to sign, and return the action.

        An identical action that is pending or in effect is returned instead. A new action is first checked
        against the hub's copy of the chain state, and is announced on the event stream.

        Raises:
            ConflictError: A different action on the same node or spec is pending, the chain's state does not
                allow the call, or the hub stores too many actions.
            NotFoundError: The call names a node, task, round or fine that does not exist.
        """
        _audit_call(unit, call)
        last = self._latest_by_topic(unit, derive_topic(call))
        is_open = last is not None and last.status in ("waiting", "sending")
        if last is not None and last.file.action.call == call:
            if is_open or (last.status == "executed" and is_in_effect(unit, call)):
                return last
        elif last is not None and is_open:
            raise ConflictError(f"the pending action {last.action} conflicts with this one; discard it first")
        expiry_unix_s = chain_time_unix_s(unit, self.clock) + DRAFT_TTL_S
        action = GovernanceAction.draft(call, self.deployment, expiry_unix_s=expiry_unix_s)
        return self._response(unit, self._add(unit, action, MAX_ACTIONS).digest)

    def dismiss(self, unit: UnitOfWork, node: str) -> str | None:
        """Draft a node's dismissal and return the action's digest, or None if the node is not admitted.

        Raises:
            ConflictError: The node's admission is still pending.
        """
        known, last = unit[ProjectionRepository].node(node), self._latest_by_topic(unit, node)
        if last is not None and last.status in ("waiting", "sending"):
            raise ConflictError(f"action {last.action} would admit the node; discard it first")
        return self.draft(unit, Dismiss(node=node)).action if known and known.admitted else None

    def name_node(self, unit: UnitOfWork, node: str, name: str) -> None:
        """Set a node's display name.

        Args:
            unit: Write transaction.
            node: Node address.
            name: New display name.

        Raises:
            ConflictError: Another node uses the name.
        """
        if unit[NameRepository].names().get(node) != name:
            self.free_name(unit, name)
            unit[NameRepository].set_name(node, name)

    def free_name(self, unit: UnitOfWork, name: str) -> None:
        """Make a node name available again if it is only reserved by an admission that never took effect.

        Raises:
            ConflictError: A node with this name was admitted, or its admission is pending.
        """
        for holder in [node for node, its in unit[NameRepository].names().items() if look_alike(its, name)]:
            last = self._latest_by_topic(unit, holder)
            if unit[ProjectionRepository].node(holder) is not None or (
                last is not None and last.status != "expired"
            ):
                raise ConflictError(f"another node is named {name!r}")
            unit[NameRepository].remove(holder)

    def sign(self, digest: str, member: str, signature: str) -> GovernanceActionResponse:
        """Verify and store one member's signature, and queue the action for the chain once it has enough.

        Args:
            digest: The action's EIP-712 digest.
            member: Address of the council member.
            signature: The member's signature, as hex.

        Raises:
            NotFoundError: The hub has no such action.
            BadSignatureError: The signer is not a council member, or the signature is invalid.
        """
        action = self.get(digest).file.action
        if member not in self.council().members:
            raise BadSignatureError(f"{member} is no member of the council")
        return self.submit(
            GovernanceActionFile(action=action, signatures={member: signature}), is_admin=False
        )

    def submit(self, file: GovernanceActionFile, *, is_admin: bool) -> GovernanceActionResponse:
        """Verify an action's signatures, store them, and queue the action for the chain once it has enough.

        An action that the chain rejected is sent again if it gets a new signature, or an admin submits it.

        Signatures of non-members are ignored.

        Args:
            file: The action and any number of signatures.
            is_admin: Whether the caller is an admin, who may add an unsigned action.

        Raises:
            BadSignatureError: A member's signature is invalid.
            NotAllowedError: The action is new and unsigned, and the caller is not an admin.
            TooManyRequestsError: Too many wallet signatures are being checked.
            UnavailableError: A member's contract wallet cannot be queried.
            InvalidGovernanceActionError: The action has expired, or is for another deployment.
            ConflictError: The action is new, and the chain's state does not allow it or the hub stores too
                many.
        """
        digest, now_unix_s = file.action.digest, self.clock.now_unix_s()
        new = self._new_signatures(file, is_admin)
        with self.database.write() as unit:
            _audit_call(unit, file.action.call)
            file.action.require_current(chain_time_unix_s(unit, self.clock))
            limit = MAX_ACTIONS if is_admin else MAX_ACTIONS // 2
            record = unit[GovernanceActionRepository].get(digest) or self._add(unit, file.action, limit)
            if new:
                merged = GovernanceActionFile(
                    action=file.action, signatures=filter_member_signatures(record.file, _council(unit)) | new
                )
                record = unit[GovernanceActionRepository].save(merged, now_unix_s)
                unit[StreamRepository].append(_announcement("action.signed", record), now_unix_s)
            if call := _call_to_send(unit, record, now_unix_s, is_forced=is_admin or bool(new)):
                enqueue(unit, INTENT_PREFIX + digest, call, now_unix_s)
            return self._response(unit, digest)

    def discard(self, digest: str) -> None:
        """Delete an action from the hub. Copies of its signatures stay valid.

        Raises:
            NotFoundError: The hub has no such action.
            ConflictError: The action is being sent, or has been executed.
        """
        with self.database.write() as unit:
            found = self._response(unit, digest)
            _audit_call(unit, found.file.action.call)
            if found.status in ("sending", "executed"):
                raise ConflictError("the action has been sent to the chain")
            unit[GovernanceActionRepository].remove(digest)

    def _new_signatures(self, file: GovernanceActionFile, is_admin: bool) -> dict[str, str]:
        """Verify the new signatures. Queries the chain and reads files, so it holds no transaction."""
        file.action.require_for(self.deployment)
        digest = file.action.digest
        with self.database.read() as unit:
            known = unit[GovernanceActionRepository].get(digest)
            given = filter_member_signatures(file, _council(unit))
        kept = {} if known is None else known.file.signatures
        new = {member: signature for member, signature in given.items() if kept.get(member) != signature}
        for member, signature in new.items():
            claim = SignatureClaim(member, digest, signature)
            if not (file.is_signed_by_key(member) or self.signatures.is_valid(claim)):
                raise BadSignatureError(f"neither the key nor a wallet of {member} signed this action")
        if known is None and not (new or is_admin):
            raise NotAllowedError("a new action needs a member's signature, or an admin's token")
        if known is None and isinstance(file.action.call, CreateTask):
            check_stored_task(self.artifacts, file.action.call.terms)
        return new

    def _add(self, unit: UnitOfWork, action: GovernanceAction, limit: int) -> ActionRecord:
        chain_unix_s = chain_time_unix_s(unit, self.clock)
        if unit.count(ActionRecord, ActionRecord.expiry_unix_s >= chain_unix_s) >= limit:
            raise ConflictError(
                f"the hub keeps {limit} actions; discard some, or submit this one with --payer-key-file"
            )
        if isinstance(action.call, CreateTask):
            min_s = self.deployment.min_phase_s
            action.call.terms.require_creatable(min_phase_s=min_s, now_unix_s=chain_unix_s)
        if not unit[ProjectionRepository].executed_actions([action.digest]):
            check_call(unit, action.call, chain_unix_s)
        record = unit[GovernanceActionRepository].save(
            GovernanceActionFile(action=action), self.clock.now_unix_s()
        )
        unit[StreamRepository].append(_announcement("action.drafted", record), record.created_unix_s)
        return record

    def _latest_by_topic(self, unit: UnitOfWork, topic: str) -> GovernanceActionResponse | None:
        record = unit[GovernanceActionRepository].latest_by_topic(topic)
        return None if record is None else _responses(unit, [record], self.clock)[0]

    def _response(self, unit: UnitOfWork, digest: str) -> GovernanceActionResponse:
        if (record := unit[GovernanceActionRepository].get(digest)) is None:
            raise NotFoundError(f"the hub has no governance action {digest}")
        return _responses(unit, [record], self.clock)[0]


def load_actions(
    unit: UnitOfWork, clock: WallClock, after: Key | None, limit: int, status: Literal["waiting"] | None
) -> Page[GovernanceActionResponse]:
    """Return one page of governance actions, newest first.

    Args:
        unit: Database transaction.
        clock: Fallback for the chain time.
        after: Pagination key to start after.
        limit: Page size.
        status: `"waiting"` for only those that need signatures; None for all.
    """
    before = NEWEST if after is None else int(after[0])
    if status is None:
        found = unit[GovernanceActionRepository].before(before, limit + 1)
    else:
        pending = unit[GovernanceActionRepository].unexecuted(chain_time_unix_s(unit, clock), MAX_ACTIONS)
        found = [record for record in pending if record.id < before]
    numbers = {record.digest: record.id for record in found}
    responses = [response for response in _responses(unit, found, clock) if status in (None, response.status)]
    return Page.from_rows(responses, limit, lambda response: (numbers[response.action],))


def queue_executable_actions(database: Database, clock: WallClock) -> None:
    """Queue a chain transaction for each unsent governance action that has enough council signatures.

    Actions are normally queued when they are signed. This catches those that became executable later, after a
    council change or a chain reorganisation. The hub's worker sends the queued transactions.
    """
    now_unix_s = clock.now_unix_s()
    with database.read() as unit:
        council = unit[ProjectionRepository].council() or CouncilState()
        unsent = unit[GovernanceActionRepository].unsent(council.threshold, chain_time_unix_s(unit, clock))
        ready = [record.digest for record in reversed(unsent) if _call_to_send(unit, record, now_unix_s)]
    for digest in ready:
        with database.write() as unit:
            if (record := unit[GovernanceActionRepository].get(digest)) and (
                call := _call_to_send(unit, record, now_unix_s)
            ):
                enqueue(unit, INTENT_PREFIX + digest, call, now_unix_s)


def _call_to_send(
    unit: UnitOfWork, record: ActionRecord, now_unix_s: int, *, is_forced: bool = False
) -> ExecuteAction | None:
    file = with_quorum(record.file, unit[ProjectionRepository].council() or CouncilState())
    if file is None or unit[ProjectionRepository].executed_actions([record.digest]):
        return None
    call, intent = ExecuteAction(file), unit[OutboxRepository].by_key(INTENT_PREFIX + record.digest)
    if intent is None:
        return call
    if not intent.can_requeue or (intent.gas_used > 0 and intent.attempts >= MAX_REVERTS):
        return None
    may_pass = intent.error in _TRANSIENT_ERRORS or (intent.error == "WrongSignature" and call != intent.call)
    return call if is_forced or (may_pass and is_retry_due(intent, now_unix_s)) else None


def _responses(
    unit: UnitOfWork, records: Sequence[ActionRecord], clock: WallClock
) -> list[GovernanceActionResponse]:
    council = unit[ProjectionRepository].council() or CouncilState()
    now_unix_s = chain_time_unix_s(unit, clock)
    executed = unit[ProjectionRepository].executed_actions([record.digest for record in records])
    intents = unit[OutboxRepository].by_keys([INTENT_PREFIX + record.digest for record in records])

    def response(record: ActionRecord) -> GovernanceActionResponse:
        file, done = record.file, executed.get(record.digest)
        call = file.action.call
        intent = intents.get(INTENT_PREFIX + record.digest)
        task = getattr(call, "task", None)
        if done and isinstance(call, CreateTask):
            of_spec = unit[ProjectionRepository].find_tasks_by_spec(call.terms.spec_digest)
            task = next((each.task for each in of_spec if each.terms == call.terms), None)
        return GovernanceActionResponse.from_source(
            record,
            file=file,
            action=record.digest,
            kind=call.kind,
            status="executed" if done else derive_status(file, council, intent, now_unix_s),
            signed=done.signers if done else tuple(filter_member_signatures(file, council)),
            threshold=council.threshold,
            task=task,
            intent=None if intent is None else intent.id,
            error=None if done or intent is None else intent.error,
        )

    return [response(record) for record in records]


def _audit_call(unit: UnitOfWork, call: GovernanceCall) -> None:
    """Name the task, round, network or account that a call concerns in the request's audit row."""
    fields = dict(call)
    key = call.terms.spec_digest if isinstance(call, CreateTask) else fields.get("node")
    name = unit[NameRepository].get_names([key]).get(key) if key else None
    subjects = {each: fields.get(each) for each in ("task", "round", "node")}
    set_audit_subject(name or fields.get("member") or fields.get("helper"), **subjects)


def _require_version(unit: UnitOfWork, number: int, expected: frozenset[str] | None) -> TaskState:
    task = require_task(unit, number)
    check_version(compute_task_version(build_task_response(unit, task)), expected)
    return task


def _council(unit: UnitOfWork) -> CouncilState:
    if (council := unit[ProjectionRepository].council()) is None:
        raise UnavailableError("the worker has not read who the council is; see `collegium hub status`")
    return council


def _announcement(kind: str, record: ActionRecord) -> Announcement:
    return Announcement(kind, facts={"action": record.digest, "kind": record.file.action.call.kind})
