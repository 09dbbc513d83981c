"""Withdrawals of patient consent: a network reports one, and an admin records the remedy.

The affected models are derived from the chain on every read, because a running task keeps adding more.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache, partial

from sqlalchemy import select

from collegium.common.web.audit_context import set_audit_subject
from collegium.common.web.errors import ConflictError, NotFoundError, UnprocessableError
from contracts.api.lineage import find_descendants
from contracts.api.withdrawals import ModelRef, Remedy, WithdrawalResponse
from orchestrator.chain.projection.lookups import require_round, require_task
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.governance.members.policies import require_operator
from orchestrator.governance.members.tables import Withdrawal
from orchestrator.tasks.queries import SpecRepository
from orchestrator.web.access.principal import Principal

MAX_OPEN = 100
"""Maximum number of withdrawals without a remedy, per network."""


@dataclass(frozen=True)
class WithdrawalService:
    """Stores withdrawals and their remedies."""

    database: Database
    clock: WallClock

    def report(
        self, caller: Principal, node: str, task: int, first_round: int, records: int
    ) -> WithdrawalResponse:
        """Store a withdrawal of consent, emit an event, and return it with the affected models.

        Args:
            caller: Must be the network's operator.
            node: The network's node address.
            task: The task that used the records.
            first_round: The first round that used them.
            records: Number of withdrawn records.

        Raises:
            NotAllowedError: The caller is not the network's operator.
            NotFoundError: The round does not exist.
            UnprocessableError: The network never approved the task.
            ConflictError: The network has too many withdrawals without a remedy.
        """
        require_operator(caller, node)
        with self.database.write() as unit:
            require_round(unit, task, first_round)
            if unit[ProjectionRepository].approval(task, node) is None:
                raise UnprocessableError(f"{node} never approved task {task}", code="not_approved")
            if unit.count(Withdrawal, Withdrawal.node == node, Withdrawal.remedy.is_(None)) >= MAX_OPEN:
                raise ConflictError(f"{MAX_OPEN} withdrawals of {node} wait for the admin already")
            row = Withdrawal(node, task, first_round, records, self.clock.now_unix_s())
            unit.add(row)
            return self._announce(unit, "withdrawal.reported", row)

    def record_remedy(
        self, number: int, remedy: Remedy, next_task: int | None, reason: str | None
    ) -> WithdrawalResponse:
        """Record how the consortium responded to a withdrawal, replacing any earlier remedy; emit an event.

        Args:
            number: Withdrawal id.
            remedy: Whether training continued from an unaffected model, was repeated, or the models were
                kept.
            next_task: The task that replaces the affected models, if any.
            reason: The justification, if the models were kept.

        Raises:
            NotFoundError: The withdrawal or `next_task` does not exist.
            UnprocessableError: `next_task` is not a later task, or starts from an affected model.
        """
        with self.database.write() as unit:
            found = load_withdrawal(unit, number)
            set_audit_subject(None, task=found.task, node=found.node)
            if (found.remedy, found.next_task, found.reason) == (remedy, next_task, reason):
                return found
            if next_task is not None:
                require_task(unit, next_task)
                if next_task <= found.task:
                    raise UnprocessableError(f"next_task must be a later task than {found.task}")
                if any((model.task, model.round) == (next_task, 0) for model in found.models):
                    message = f"task {next_task} begins with a model that follows from the withdrawn records"
                    raise UnprocessableError(message, code="initial_adapter_is_affected")
            row = unit.get_one(Withdrawal, number)
            row.remedy, row.next_task, row.reason = remedy, next_task, reason
            row.remedied_unix_s = self.clock.now_unix_s()
            return self._announce(unit, "withdrawal.remedied", row)

    def _announce(self, unit: UnitOfWork, kind: str, row: Withdrawal) -> WithdrawalResponse:
        unit.flush()
        unit.refresh(row)
        event = Announcement(kind, row.task, node=row.node, facts={"withdrawal": row.id})
        unit[StreamRepository].append(event, self.clock.now_unix_s())
        return build_withdrawal_responses(unit, [row])[0]


def load_withdrawal(unit: UnitOfWork, number: int, node: str | None = None) -> WithdrawalResponse:
    """Return one reported withdrawal of patient consent, with the models that it affects.

    Args:
        unit: Database transaction.
        number: Withdrawal id.
        node: If given, treat withdrawals of other networks as missing.

    Raises:
        NotFoundError: There is no such withdrawal.
    """
    row = unit.get(Withdrawal, number)
    if row is None or node not in (None, row.node):
        raise NotFoundError(f"there is no withdrawal {number}")
    return build_withdrawal_responses(unit, [row])[0]


def list_node_withdrawals(unit: UnitOfWork, node: str) -> list[WithdrawalResponse]:
    """Return the latest withdrawals of patient consent that a network reported, newest first."""
    query = select(Withdrawal).filter_by(node=node).order_by(Withdrawal.id.desc()).limit(MAX_OPEN)
    return build_withdrawal_responses(unit, unit.scalars(query).all())


def list_related_withdrawals(
    unit: UnitOfWork, *, digest: str | None = None, task: int | None = None
) -> list[WithdrawalResponse]:
    """Return the withdrawals of patient consent, oldest first, optionally filtered by model or task.

    Args:
        unit: Database transaction.
        digest: Keep only withdrawals that affect this model.
        task: Keep only withdrawals that were reported for this task, affect its models, or name it as remedy.
    """
    return [
        each
        for each in build_withdrawal_responses(
            unit, unit.scalars(select(Withdrawal).order_by(Withdrawal.id)).all()
        )
        if (digest is None or any(model.digest == digest for model in each.models))
        and (task is None or task in (each.task, each.next_task, *(model.task for model in each.models)))
    ]


def build_withdrawal_responses(unit: UnitOfWork, rows: Sequence[Withdrawal]) -> list[WithdrawalResponse]:
    """Build the API responses for consent withdrawals, each with the models that it affects."""
    if not rows:
        return []
    chain = unit[ProjectionRepository]
    history, tasks = chain.model_history({row.node for row in rows}), chain.tasks()
    metadata = unit[SpecRepository].load_metadata({each.terms.spec_digest for each in tasks})
    # An initial adapter that was extracted from a model counts as that model.
    initial = {each.task: each.terms.initial_adapter_digest for each in tasks}
    cut = {
        initial[each.task]: source
        for each in tasks
        if (source := metadata[each.terms.spec_digest].source_digest)
    }
    models = {
        task: [ModelRef(task=task, round=0, digest=cut.get(digest, digest))]
        for task, digest in initial.items()
    }
    for (task, number), digest in sorted(history.digests.items()):
        models[task].append(ModelRef(task=task, round=number, digest=digest))
    find_descendants_cached = cache(partial(find_descendants, models, voided=history.voided))

    def response(row: Withdrawal) -> WithdrawalResponse:
        accepted_by_round = history.proposed.get((row.node, row.task), {})
        published = sorted(number for number in accepted_by_round if number >= row.first_round)
        first = next((number for number in published if accepted_by_round[number]), None)
        before, following = (None, ()) if first is None else find_descendants_cached(row.task, first)
        return WithdrawalResponse.from_source(
            row, models=following, last_model_before=before, published_rounds=tuple(published)
        )

    return list(map(response, rows))
