"""The report of a leakage audit, written for a data protection officer."""

from datetime import date

from jinja2 import Environment, PackageLoader, StrictUndefined

from contracts.task import TaskSpec
from tier_local.evaluation.leakage_audit import AuditResult


def summarize_report(result: AuditResult) -> str:
    """Return the findings in a few plain sentences."""
    verdict = "better than" if _beats_chance(result) else "no better than"
    text = (
        f"The attack did {verdict} guessing at telling which {result.unit}s were trained on "
        f"(AUC {result.auc:.2f}; guessing reaches up to {0.5 + result.chance_margin:.2f})."
    )
    if result.epsilon_lower_bound > 0:
        text += " Its most confident guesses were right more often than chance explains."
    if result.canaries:
        text += f" The model repeated {result.extracted_canaries} of {result.canaries} planted secrets."
    if result.heldout_loss_nats >= result.base_loss_nats:
        text += " Training did not improve the model on other records."
    return text


def render_report(spec: TaskSpec, result: AuditResult, source: str) -> str:
    """Return a self-contained HTML page with the ROC plot. `source` says whose records were audited."""
    templates = Environment(
        loader=PackageLoader("tier_local", "evaluation"), autoescape=True, undefined=StrictUndefined
    )
    return templates.get_template("leakage_report.html").render(
        spec=spec,
        source=source,
        result=result,
        summary=summarize_report(result),
        has_leaked=_beats_chance(result) or result.epsilon_lower_bound > 0 or result.extracted_canaries > 0,
        today=date.today(),
    )


def _beats_chance(result: AuditResult) -> bool:
    return result.auc > 0.5 + result.chance_margin
