"""The registry of models: adapters of final rounds, their lineage, and a card for each."""

from dataclasses import dataclass

from contracts.api.models import (
    AncestorAnswer,
    ContributionAnswer,
    EvaluationAnswer,
    ModelAnswer,
    ModelCardAnswer,
)
from contracts.settlement import Standing
from contracts.task.adapter import Lora
from contracts.task.data import strata_of
from orchestrator.artifacts.checks import stored_spec
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.common.errors import NotFound
from orchestrator.common.pages import Key, Page
from orchestrator.database import Records, Unit
from orchestrator.models.queries import EvaluationRepository
from orchestrator.projection.lookups import task_of_unit
from orchestrator.projection.names import NameRepository
from orchestrator.projection.queries import ProjectionRepository
from orchestrator.projection.state import RoundState, TaskState
from orchestrator.rounds.reports import reports_of

LIMITS = (
    "The figures of a report are the network's own word; no other party can check them.",
    "An evaluation is the consortium admin's measurement on the test set that it names.",
    "Scores say what a proposal adds on the voters' own records, not how the model does in care.",
    "This card does not say how much privacy was spent: the networks' reports do not hold it.",
)


@dataclass(frozen=True)
class ModelService:
    """Reads models; a model is known by its digest."""

    records: Records
    artifacts: ArtifactStore

    def models(self, after: Key | None, limit: int) -> Page[ModelAnswer]:
        """The models of all final rounds, by task and round."""
        task, round_number = (0, 0) if after is None else (int(after[0]), int(after[1]))
        with self.records.read() as unit:
            found = unit[ProjectionRepository].final_rounds_after(task, round_number, limit + 1)
            page = Page.of(found, limit, lambda state: (state.task, state.round))
            tasks = {number: _named_task(unit, number) for number in {state.task for state in page.items}}
        return page.shown_as(lambda state: _model_view(state, *tasks[state.task]))

    def card(self, digest: str) -> ModelCardAnswer:
        """A model's card. Raises NotFound, Unacceptable when the task's spec is not stored."""
        with self.records.read() as unit:
            state = _final_round(unit, digest)
            task, task_name = _named_task(unit, state.task)
            model, names = _model_view(state, task, task_name), unit[NameRepository].names()
            ancestors = [
                each
                for each in unit[ProjectionRepository].final_rounds(task.task)
                if each.round <= state.round
            ]
            evaluations = [
                each for each in unit[EvaluationRepository].of_task(task.task) if each.round <= state.round
            ]
        spec = stored_spec(self.artifacts, task.terms.spec_digest)
        return ModelCardAnswer(
            model=model,
            spec_digest=task.terms.spec_digest,
            base_model=str(spec.base_model.source),
            base_model_digest=spec.base_model.digest,
            method=spec.adapter.method,
            rank=spec.adapter.rank if isinstance(spec.adapter, Lora) else None,
            adapter_bytes=spec.manifest.file_bytes,
            strata=len(strata_of(spec.data)),
            rule=spec.aggregation.rule,
            outer_optimiser=spec.outer_optimiser.name,
            lineage=(
                AncestorAnswer(round=0, digest=task.terms.genesis_digest, proposed=0, accepted=0),
                *(
                    AncestorAnswer(
                        round=each.round,
                        digest=each.aggregate_digest or "",
                        proposed=len(each.proposals),
                        accepted=_accepted(each),
                    )
                    for each in ancestors
                ),
            ),
            contributions=tuple(
                ContributionAnswer.of(proposal, round=each.round, node_name=names.get(proposal.node))
                for each in ancestors
                for proposal in each.proposals
                if proposal.standing is Standing.ACCEPTED
            ),
            reports=tuple(report for each in ancestors for report in reports_of(each, names, self.artifacts)),
            evaluations=tuple(map(EvaluationAnswer.model_validate, evaluations)),
            limits=LIMITS,
        )


def _final_round(unit: Unit, digest: str) -> RoundState:
    state = unit[ProjectionRepository].final_round_of(digest)
    if state is None:
        raise NotFound(f"no final round ended with the model {digest[:80]}")
    return state


def _accepted(state: RoundState) -> int:
    return sum(proposal.standing is Standing.ACCEPTED for proposal in state.proposals)


def _named_task(unit: Unit, number: int) -> tuple[TaskState, str | None]:
    task = task_of_unit(unit, number)
    return task, unit[NameRepository].of_task(task.terms.spec_digest)


def _model_view(state: RoundState, task: TaskState, task_name: str | None) -> ModelAnswer:
    assert state.aggregate_digest is not None, "a final round has its aggregate"
    return ModelAnswer(
        digest=state.aggregate_digest,
        task=state.task,
        task_name=task_name,
        round=state.round,
        parent_digest=state.parent_digest,
        finished_unix_s=max((each.started_unix_s for each in state.phases), default=0),
        is_latest=task.parent_digest == state.aggregate_digest,
    )
