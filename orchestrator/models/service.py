"""Builds model lists and model cards from the chain projection."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace

from collegium.common.web.errors import ConflictError, NotFoundError
from collegium.common.web.keyset import Key, Page
from contracts.api.models import (
    AncestorResponse,
    CardLimitation,
    ContributionResponse,
    ContributorResponse,
    ModelCardResponse,
    ModelResponse,
    NetworkResponse,
    ValidationSummaryResponse,
)
from contracts.api.status import Privacy
from contracts.protocol.settlement import Standing
from contracts.task.adapter import Lora
from contracts.task.data import get_strata
from orchestrator.artifacts.checks import load_spec
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.chain.projection.lookups import require_task
from orchestrator.chain.projection.names import NameRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import ProposalState, RoundState
from orchestrator.database import UnitOfWork
from orchestrator.governance.members.status import load_privacy_spent
from orchestrator.models.queries import ValidationRepository
from orchestrator.rounds.aggregates import AggregateRepository
from orchestrator.rounds.reports import read_report


def list_newest_models(
    unit: UnitOfWork, task: int | None, after: Key | None, limit: int
) -> Page[ModelResponse]:
    """Return one page of usable models, newest first.

    Args:
        unit: Database transaction.
        task: Restrict the list to this task; all tasks if None.
        after: Pagination key `(task, round)` to start after.
        limit: Page size.
    """
    found: list[RoundState] = []
    while len(found) <= limit:
        page = unit[ProjectionRepository].newest_final_rounds(task, after, limit + 1)
        found += filter(unit[AggregateRepository].is_usable, page)
        if len(page) <= limit:
            break
        after = (page[-1].task, page[-1].round)
    return Page.from_rows(_model_views(unit, found), limit, lambda model: (model.task, model.round))


def build_model_card(
    unit: UnitOfWork, artifacts: ArtifactStore, digest: str, task: int | None = None
) -> ModelCardResponse:
    """Build the card of a model from the chain, its task spec and the networks' reports.

    Args:
        unit: Database transaction.
        artifacts: Store that holds the spec and the reports; one report per network is read.
        digest: The model's adapter digest.
        task: The task to describe, if several produced this model. Default: the first.

    Raises:
        NotFoundError: No final round produced this model.
        ConflictError: The model is voided or forged.
        UnprocessableError: The task spec is not stored.
    """
    projection = unit[ProjectionRepository]
    state = require_model(unit, digest, task)
    terms, names = require_task(unit, state.task).terms, unit[NameRepository].names()
    ancestors = [each for each in projection.final_rounds(state.task) if each.round <= state.round]
    spec = load_spec(artifacts, terms.spec_digest)
    networks = tuple(_contributors(ancestors, names, artifacts))
    stored = unit[ValidationRepository].get_validation(state.task, digest)
    (model,) = _model_views(
        unit,
        [state],
        {(state.task, digest): ValidationSummaryResponse.model_validate(stored.summary)} if stored else {},
        ancestors,
    )
    limits: dict[CardLimitation, bool] = {
        "reports_unchecked": True,
        "no_clinical_validation": True,
        "aggregates_unchecked": bool(unit[AggregateRepository].list_unchecked(ancestors)),
        "no_differential_privacy": not spec.has_noisy_updates,
        "not_scored": not spec.has_scores,
        "reports_missing": any(each.rounds_accepted and each.report is None for each in networks),
        "not_validated": model.validation is None,
    }
    return ModelCardResponse(
        model=model,
        spec_digest=terms.spec_digest,
        kind=spec.data.kind,
        base_model=str(spec.base_model.source),
        base_model_digest=spec.base_model.digest,
        method=spec.adapter.method,
        rank=spec.adapter.rank if isinstance(spec.adapter, Lora) else None,
        adapter_bytes=spec.manifest.file_bytes,
        strata=len(get_strata(spec.data)),
        rule=spec.aggregation.rule,
        lineage=(
            AncestorResponse(round=0, digest=terms.initial_adapter_digest, proposed=0, accepted=0),
            *(
                AncestorResponse(
                    round=each.round,
                    digest=each.aggregate_digest or "",
                    proposed=len(each.proposals),
                    accepted=len(each.accepted),
                )
                for each in ancestors
            ),
        ),
        contributions=tuple(
            ContributionResponse.from_source(
                proposal,
                round=each.round,
                node_name=names.get(proposal.node),
                effect_micronats=each.get_measured_effect(proposal),
            )
            for each in ancestors
            for proposal in each.accepted
        ),
        networks=networks,
        voter_metric=unit[AggregateRepository].load_voter_metrics(state.task).get(state.round),
        privacy=None
        if spec.privacy is None
        else Privacy(**spec.privacy.model_dump(include={*Privacy.model_fields})),
        privacy_spent=tuple(load_privacy_spent(unit, state.task)),
        limits=tuple(limit for limit, applies in limits.items() if applies),
    )


def require_model(unit: UnitOfWork, digest: str, task: int | None = None) -> RoundState:
    """Return the final round that produced a model, in `task` if given.

    Raises:
        NotFoundError: There is none.
        ConflictError: The model is voided or forged.
    """
    found = [
        each for each in unit[ProjectionRepository].find_final_rounds(digest) if task in (None, each.task)
    ]
    if not found:
        raise NotFoundError(f"no final round ended with the model {digest[:80]}")
    if usable := next(filter(unit[AggregateRepository].is_usable, found), None):
        return usable
    state = found[-1]
    if state.is_voided:
        raise ConflictError(
            f"do not use this model: the council voided round {state.round} of task {state.task}",
            code="round_voided",
        )
    raise ConflictError(
        f"do not use this model: round {unit[AggregateRepository].forged_rounds[state.task]} of task "
        f"{state.task} did not end with the aggregate of its accepted proposals",
        code="aggregate_mismatch",
    )


def _contributors(
    rounds: Sequence[RoundState], names: dict[str, str], artifacts: ArtifactStore
) -> Iterator[ContributorResponse]:
    by_node: defaultdict[str, dict[int, ProposalState]] = defaultdict(dict)
    for state in rounds:
        for proposal in state.proposals:
            by_node[proposal.node][state.round] = replace(
                proposal, effect_micronats=state.get_measured_effect(proposal)
            )
    for node in sorted(by_node, key=str.lower):
        accepted = {n: each for n, each in by_node[node].items() if each.standing is Standing.ACCEPTED}
        last = max(accepted, default=None)
        yield ContributorResponse(
            node=node,
            node_name=names.get(node),
            rounds_proposed=len(by_node[node]),
            rounds_accepted=len(accepted),
            effect_micronats=sum(each.effect_micronats or 0 for each in accepted.values()),
            last_round=last,
            report=None if last is None else read_report(artifacts, accepted[last].report_digest),
        )


def _model_views(
    unit: UnitOfWork,
    states: Sequence[RoundState],
    validations: dict[tuple[int, str], ValidationSummaryResponse] | None = None,
    ancestors: Sequence[RoundState] | None = None,
) -> list[ModelResponse]:
    tasks = unit[ProjectionRepository].get_tasks({state.task for state in states})
    if ancestors is None:
        ancestors = [each for task in tasks for each in unit[ProjectionRepository].final_rounds(task)]
    first_rounds: defaultdict[int, dict[str, int]] = defaultdict(dict)
    for ancestor in ancestors:
        for proposal in ancestor.accepted:
            first_rounds[ancestor.task].setdefault(proposal.node, ancestor.round)
    nodes = {node for by_node in first_rounds.values() for node in by_node}
    names = unit[NameRepository].get_names(nodes | {task.terms.spec_digest for task in tasks.values()})
    if validations is None:
        validations = unit[ValidationRepository].load_validation_summaries(list(tasks))
    return [
        ModelResponse.from_source(
            state,
            digest=state.aggregate_digest,
            task_name=names.get(tasks[state.task].terms.spec_digest),
            finished_unix_s=state.closed_unix_s,
            is_latest=tasks[state.task].parent_digest == state.aggregate_digest,
            trained_by=[
                NetworkResponse(node=node, node_name=names.get(node))
                for node in sorted(first_rounds[state.task], key=str.lower)
                if first_rounds[state.task][node] <= state.round
            ],
            validation=validations.get((state.task, state.aggregate_digest or "")),
        )
        for state in states
    ]
