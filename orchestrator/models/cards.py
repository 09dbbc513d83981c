"""A model's card as a document for people (Markdown)."""

from collections.abc import Iterable

from contracts.api.models import EvaluationAnswer, ModelCardAnswer


def as_markdown(card: ModelCardAnswer) -> str:
    """The card."""
    model = card.model
    facts = (
        ("base model", f"{card.base_model}, {card.base_model_digest}"),
        ("method", card.method if card.rank is None else f"{card.method}, rank {card.rank}"),
        ("size", f"{card.adapter_bytes} bytes"),
        ("task spec", card.spec_digest),
        ("strata", card.strata),
        ("aggregation", f"{card.rule}, outer optimiser {card.outer_optimiser}"),
    )
    lineage = ((each.round, each.digest, each.proposed, each.accepted) for each in card.lineage)
    contributions = (
        (each.round, each.node_name or each.node, each.adapter_digest, _number(each.effect_micronats))
        for each in card.contributions
    )
    data = (
        (
            each.node_name or each.node,
            said.sites,
            said.records,
            _number(said.first_loss_nats),
            _number(said.last_loss_nats),
        )
        for each in card.reports
        if (said := each.report) is not None
    )
    evaluations = map(_evaluation, card.evaluations)
    paragraphs = (
        f"# Model {model.digest}",
        f"The adapter that round {model.round} of task {model.task} ({model.task_name or 'unnamed'}) "
        "ended with.",
        _table(("what", "value"), facts),
        "## Lineage",
        _table(("round", "model", "proposals", "accepted"), lineage),
        "## Contributions that were accepted",
        _table(("round", "network", "adapter", "effect (micronats)"), contributions),
        "## Data, as the networks declared it",
        _table(("network", "hospitals", "training records", "first loss (nats)", "last loss (nats)"), data),
        "## Evaluations",
        _table(("round", "test set", "accuracy", "95 % interval", "records", "loss (nats)"), evaluations),
        "## Limits",
        "".join(f"* {each}\n" for each in card.limits),
    )
    return "\n\n".join(paragraphs)


def _evaluation(each: EvaluationAnswer) -> tuple[object, ...]:
    interval = f"{each.interval_low:.4f} to {each.interval_high:.4f}"
    return each.round, each.name, f"{each.accuracy:.4f}", interval, each.records, f"{each.loss_nats:.4f}"


def _table(head: tuple[str, ...], rows: Iterable[Iterable[object]]) -> str:
    lines = [_row(row) for row in rows]
    return "\n".join((_row(head), _row("---" for _ in head), *lines)) if lines else "None."


def _row(cells: Iterable[object]) -> str:
    # Some of it was typed by people: it shall not become another cell or line.
    return "| " + " | ".join(str(cell).replace("|", "\\|").replace("\n", " ") for cell in cells) + " |"


def _number(value: float | None) -> str:
    return "unknown" if value is None else f"{value:g}"
