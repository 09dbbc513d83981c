"""Risk models from the private draft of a table, under default terms and hospital policies.

`DATA` is the folder of the data sets. The defaults were chosen on the patients that the training hospitals
hold back, and never on these test sets.
"""

import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean

from sklearn.metrics import roc_auc_score

from tests.bench._rows import Row, format_relaxed_rules
from tests.bench._scenarios import SEEDS
from tests.bench._size import TINY
from tests.bench._studies import NO_REGION, Study, has_data, read_eicu, read_stroke_trial
from tier_local.learning.round_summary import RoundSummary


@dataclass(frozen=True)
class _Result:
    auroc: float
    mean_risk: float
    observed_risk: float
    rounds: Sequence[RoundSummary]
    relaxed_rules: Sequence[str]


def run() -> Iterator[Row]:
    """Yield the rows of the stroke trial, and then those of eICU."""
    if not has_data("privacy.tables"):
        return
    stroke = read_stroke_trial()
    auroc, error, refused = _summarize([_play(stroke, seed) for seed in SEEDS])
    yield Row.at_least("privacy.stroke_auroc_eps8", auroc[0], "AUC", 0.78, auroc[1])
    yield Row.at_most("privacy.stroke_risk_error_eps8", error[0], "", 0.2, error[1])
    yield Row.without_target("privacy.stroke_honest_refused_eps8", refused[0], "", refused[1])

    if not TINY:
        eicu = read_eicu()
        regions = Study([row for row in eicu.training if row["site"] != NO_REGION], eicu.test)
        auroc, error, refused = _summarize([_play(regions, seed) for seed in SEEDS])
        yield Row.without_target("privacy.eicu_auroc_eps8", auroc[0], "AUC", auroc[1])
        yield Row.without_target("privacy.eicu_risk_error_eps8", error[0], "", error[1])
        yield Row.without_target("privacy.eicu_honest_refused_eps8", refused[0], "", refused[1])


def _play(study: Study, seed: int) -> _Result:
    with tempfile.TemporaryDirectory() as folder:
        trained = study.simulate(seed, Path(folder, "run"), private=True)
        risks = [each["probability_yes"] for each in trained.predict(study.test)]
    died = [int(row["died"] == "yes") for row in study.test]
    auroc = float(roc_auc_score(died, risks))
    return _Result(auroc, fmean(risks), fmean(died), trained.rounds, trained.relaxed_rules)


def _summarize(results: Sequence[_Result]) -> list[tuple[float, str]]:
    """Return the AUROC, the relative error of the mean risk and the share of refusals, with descriptions."""
    aurocs = ", ".join(f"{each.auroc:.3f}" for each in results)
    relaxed = format_relaxed_rules(results[0].relaxed_rules)
    risks = ", ".join(f"{each.mean_risk:.1%}" for each in results)
    rounds = [played for each in results for played in each.rounds]
    refused = [standing != "accepted" for played in rounds for standing in played.proposals.values()]
    final = sum(played.outcome == "final" for played in rounds)
    return [
        (fmean(each.auroc for each in results), f"seeds {list(SEEDS)}: {aurocs}{relaxed}"),
        (
            fmean(abs(each.mean_risk / each.observed_risk - 1) for each in results),
            f"mean risks {risks}; observed {results[0].observed_risk:.1%}",
        ),
        (
            fmean(refused),
            f"{sum(refused)} of {len(refused)} proposals; {final} of {len(rounds)} rounds final",
        ),
    ]
