"""Markdown rendering of model cards."""

from collections.abc import Iterable

from contracts.api.models import CardLimitation, ModelCardResponse
from contracts.task.probes import NO_SCORES_NOTICE

LIMITS: dict[CardLimitation, str] = {
    "reports_unchecked": "Training and validation metrics are self-reported and cannot be verified.",
    "no_clinical_validation": "The model has not been tested in clinical use.",
    "no_differential_privacy": "The task has no differential privacy, so the model may reveal records.",
    "aggregates_unchecked": "The hub has not recomputed every round of this model. Check it with "
    "`collegium verify`.",
    "not_scored": NO_SCORES_NOTICE,
    "reports_missing": "The last report of a network that trained this model cannot be read.",
    "not_validated": "No network has validated this model on its test patients.",
}

_SOURCES = {"probes": "on the probe records", "heldout": "on the voters' held-out records"}


def render_markdown(card: ModelCardResponse) -> str:
    """Render a model card as a Markdown document."""
    model = card.model
    facts = (
        ("kind", card.kind),
        (
            "base model",
            "none" if card.base_model == "none" else f"{card.base_model}, {card.base_model_digest}",
        ),
        ("method", card.method if card.rank is None else f"{card.method}, rank {card.rank}"),
        ("size", f"{card.adapter_bytes} bytes"),
        ("task spec", card.spec_digest),
        ("strata", card.strata),
        ("aggregation", card.rule),
        *([(_SOURCES[card.voter_metric.source], card.voter_metric)] if card.voter_metric else []),
    )
    lineage = ((each.round, each.digest, each.proposed, each.accepted) for each in card.lineage)
    contributions = (
        (each.round, each.node_name or each.node, each.adapter_digest, _number(each.effect_micronats))
        for each in card.contributions
    )
    networks = (
        (each.node_name or each.node, each.rounds_proposed, each.rounds_accepted, each.effect_micronats)
        for each in card.networks
    )
    data = (
        (
            each.node_name or each.node,
            reported.sites,
            reported.records or ("withheld for privacy" if card.has_noisy_counts else "not reported"),
            _number(reported.first_loss_nats),
            _number(reported.last_loss_nats),
        )
        for each in card.networks
        if (reported := each.report) is not None
    )
    paragraphs = (
        f"# Model {model.digest}",
        f"The model that round {model.round} of task {model.task} ({model.task_name or 'unnamed'}) "
        "ended with.",
        _table(("what", "value"), facts),
        "## Validation",
        _validation(card),
        "## Lineage",
        _table(("round", "model", "proposals", "accepted"), lineage),
        "## Contributions that were accepted",
        _table(("round", "network", "proposal", "effect (micronats)"), contributions),
        "## What each network added",
        _table(("network", "rounds proposed", "rounds accepted", "sum of effects (micronats)"), networks),
        "## Data, as last reported by the networks",
        _table(("network", "hospitals", "training records", "first loss (nats)", "last loss (nats)"), data),
        "## Differential privacy",
        _privacy(card),
        "## Limits",
        "".join(f"* {LIMITS[each]}\n" for each in card.limits),
    )
    return "\n\n".join(paragraphs)


def _validation(card: ModelCardResponse) -> str:
    if (summary := card.model.validation) is None:
        return "None."
    mark, note = ("≈", ", with privacy noise") if card.has_noisy_counts else ("", "")
    cohort = f"{mark}{summary.patients} test patients at {summary.sites} hospital(s){note}"
    if (metric := summary.metric) is None:
        return f"Too few patients or events for a metric: {cohort}."
    interval = f"95 % interval {metric.low:.3f} to {metric.high:.3f}"
    verdict = f" **{summary.comparison.describe()}**" if summary.comparison else ""
    return f"{metric.name} {mark}{metric.value:.3f} ({interval}), {cohort}.{verdict}"


def _privacy(card: ModelCardResponse) -> str:
    if (limit := card.privacy) is None:
        return "None."
    names = {each.node: each.node_name for each in card.networks}
    rows = (
        (
            names.get(each.node) or each.node,
            _number(each.epsilon),
            each.unit or "unknown",
            each.sites_reporting,
        )
        for each in card.privacy_spent
    )
    table = _table(("network", "ε spent in the whole task", "per", "hospitals reporting"), rows)
    return f"At most ε = {limit.epsilon:g}, δ = {limit.delta:g} per {limit.unit} at each hospital.\n\n{table}"


def _table(head: tuple[str, ...], rows: Iterable[Iterable[object]]) -> str:
    lines = [_row(row) for row in rows]
    return "\n".join((_row(head), _row("---" for _ in head), *lines)) if lines else "None."


def _row(cells: Iterable[object]) -> str:
    # Cells may contain user input, which must not start another cell or row.
    return "| " + " | ".join(str(cell).replace("|", "\\|").replace("\n", " ") for cell in cells) + " |"


def _number(value: float | None) -> str:
    return "unknown" if value is None else f"{value:g}"
