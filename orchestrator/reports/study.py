"""Collects what the hub knows about a validated model, for its study report."""

from collegium.study.report import Study
from contracts.api.models import ModelCardResponse
from orchestrator.artifacts.checks import load_spec
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.governance.members.withdrawals import list_related_withdrawals
from orchestrator.models.service import build_model_card
from orchestrator.models.validation import require_validation
from orchestrator.reports.consortium import ConsortiumView


def build_study(consortium: ConsortiumView, artifacts: ArtifactStore, task: int, model: str | None) -> Study:
    """Return the study of a task's model, by default of the latest.

    Raises:
        NotFoundError: The task has no such model, or no network has validated it.
        ConflictError: The model is voided or forged.
    """
    validation = require_validation(consortium.unit, task, model)
    card = build_model_card(consortium.unit, artifacts, validation.model_digest, task)
    withdrawals = list_related_withdrawals(consortium.unit, digest=card.model.digest)
    is_final = card.model.is_latest and consortium.task(task).ended_unix_s is not None
    warnings = {
        f"This is an interim result: the model of round {card.model.round}.": not is_final,
        "The model derives from records for which consent was withdrawn.": bool(withdrawals),
        "The hub has not recomputed every round of this model.": "aggregates_unchecked" in card.limits,
    }
    return Study(
        load_spec(artifacts, card.spec_digest),
        validation,
        rounds=len(card.lineage) - 1,
        task=task,
        trainers=[each.report for each in card.networks if each.rounds_accepted],
        missing_networks=list(map(consortium.name, list_missing_networks(consortium, card))),
        epsilon_spent={
            consortium.name(each.node): each.epsilon
            for each in card.privacy_spent
            if each.epsilon is not None
        },
        warnings=[text for text, applies in warnings.items() if applies],
    )


def list_missing_networks(consortium: ConsortiumView, card: ModelCardResponse) -> list[str]:
    """Return the nodes that approve a model's task or proposed in it, but have not validated the model."""
    expected = {*consortium.task(card.model.task).approved, *(each.node for each in card.networks)}
    reported = card.model.validation.nodes if card.model.validation else ()
    return sorted(expected.difference(reported), key=consortium.name)
