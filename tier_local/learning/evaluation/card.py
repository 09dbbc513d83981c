"""The results on an export's model card, always beside those of the trivial answer."""

from collections.abc import Iterable
from pathlib import Path

from collegium.common.system.files import atomic_write
from contracts.api.models import TrivialComparison
from contracts.api.rounds import VoterMetric
from contracts.validation.results import Validation
from tier_local.learning.evaluation.results import Evaluation
from tier_local.learning.kinds.model_card import escape_markdown

_NEXT_HEADING = "\n## Use\n"
_NO_RESULTS = (
    "**This model has not been validated**, so nothing shows that it is better than a constant answer. "
    "`collegium evaluate` compares the two."
)


def describe_validation(validation: Validation) -> str | None:
    """Return the consortium's results in Markdown; None if it has none."""
    if not (overall := validation.overall).metrics:
        return None
    mark, note = ("≈", ", with privacy noise") if validation.has_noise else ("", "")
    rows = ((name, f"{each:.3f}", overall.baselines.get(name)) for name, each in overall.metrics.items())
    source = (
        f"{mark}{overall.patients:,} test patients at {validation.count_tested_sites()} hospital(s){note}"
    )
    dispute = " The networks' reports contradict each other." if overall.dispute else ""
    verdict = overall.comparison.describe() if overall.comparison else None
    return _render(verdict, f"Validated before any recalibration, on {source}.{dispute}", rows)


def describe_comparison(comparison: Evaluation, model: str) -> str | None:
    """Return the results of a hospital's own model in Markdown; None if they lack it or a trivial answer."""
    if (trivial := comparison.trivial) is None or model not in trivial.verdicts:
        return None
    results = comparison.models[model].items()
    rows = ((name, f"{each:.3f}", trivial.metrics.get(name)) for name, each in results)
    source = f"Evaluated on {comparison.records:,} test records of this hospital."
    return _render(f"The model {trivial.describe([model])}.", source, rows)


def describe_voter_metric(metric: VoterMetric | None) -> str | None:
    """Return a round's metric in Markdown; None without a verdict."""
    if metric is None or metric.trivial is None or metric.verdict is None:
        return None
    verdict = TrivialComparison(metric=metric.name, trivial=metric.trivial, verdict=metric.verdict)
    records = "probe" if metric.source == "probes" else "held-out"
    source = f"Not validated. Voters measured this on {records} records in training"
    row = metric.name, f"{metric.value:.3f} [{metric.low:.3f}, {metric.high:.3f}]", metric.trivial
    return _render(verdict.describe(), source + (", with privacy noise." if metric.has_noise else "."), [row])


def add_results(folder: Path, results: str | None) -> None:
    """Add results to an export's card, before its instructions. A plugin's export may have no card."""
    if (file := folder / "README.md").is_file():
        start, heading, rest = file.read_bytes().partition(_NEXT_HEADING.encode())
        atomic_write(file, start + f"\n## Results\n\n{results or _NO_RESULTS}\n".encode() + heading + rest)


def _render(verdict: str | None, source: str, rows: Iterable[tuple[str, str, float | None]]) -> str:
    lines = (
        f"| {escape_markdown(name)} | {text} | {'' if trivial is None else f'{trivial:.3f}'} |"
        for name, text, trivial in rows
    )
    start = f"**{escape_markdown(verdict)}** {source}" if verdict else source
    return "\n".join([start, "", "| metric | model, with 95% interval | baseline |", "|---|---|---|", *lines])
