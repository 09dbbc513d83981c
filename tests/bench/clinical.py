"""Compares the unedited drafts of risk and survival models with models of the pooled data.

`DATA` is the folder of the stroke trial and the eICU demo. Their development parts train under default terms
and hospital policies. The defaults were chosen by cross-validation within those parts.
"""

import os
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import fmean
from typing import Any
from unittest.mock import Mock, patch

import numpy as np
import pandas as pd
from lifelines import CoxPHFitter
from lifelines.utils import concordance_index
from numpy.typing import NDArray
from sklearn.compose import make_column_transformer
from sklearn.impute import MissingIndicator, SimpleImputer
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import brier_score_loss, roc_auc_score
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder, StandardScaler

import collegium
from contracts.validation.results import CohortResult
from contracts.validation.statistics import CohortStatistics
from tests.bench._rows import Row, format_relaxed_rules
from tests.bench._scenarios import SEEDS
from tests.bench._size import TINY
from tests.bench._studies import Study, has_data, read_eicu, read_stroke_trial
from tests.support.exports import run_onnx
from tests.support.kind_data import make_follow_up
from tier_local.learning.training.task_model import LOG_ODDS
from tier_local.site import handlers, mechanisms
from tier_local.site.validation import Cohort

_COX_PENALTY = 0.1
"""Of 0.01 and 0.1, the better ridge penalty in that cross-validation."""
_TARGETS = {"auroc_gap": 0.01, "risk_error": 0.15, "brier_vs_pooled": 1.03, "federated_auroc_error": 0.01}


@dataclass(frozen=True)
class _SiteValidation:
    """The records that a hospital validated on, and what it reported of them."""

    records: Cohort
    reported: CohortStatistics
    has_trained: bool


def run() -> Iterator[Row]:
    """Yield the rows of all parts."""
    for part in PARTS.values():
        yield from part()


def _measure_risks(*, private: bool) -> Iterator[Row]:
    """Yield each row's mean over the seeds, for the study in which it is worse."""
    if not has_data("clinical"):
        return
    results, notes = {}, ""
    for name, study in ({"stroke": read_stroke_trial()} | ({} if TINY else {"eICU": read_eicu()})).items():
        pooled = _predict_pooled(study)
        values, relaxed = zip(
            *(_compare(study, pooled, seed, private=private) for seed in SEEDS), strict=True
        )
        results[name], notes = pd.DataFrame(values), notes + relaxed[0]
    for metric in results["stroke"]:
        worst = float(np.max([each[metric].mean(skipna=False) for each in results.values()]))
        by_seed = (f"{name} {each[metric].round(4).tolist()}" for name, each in results.items())
        how = f"seeds {list(SEEDS)}: {', '.join(by_seed)}{notes}"
        if private or metric not in _TARGETS:
            yield Row.without_target(f"clinical.{metric}{'_eps8' if private else ''}", worst, "", how)
        else:
            yield Row.at_most(f"clinical.{metric}", worst, "", _TARGETS[metric], how)


def _predict_pooled(study: Study) -> NDArray[np.float64]:
    """Return the test patients' risks under a logistic regression on all of the cleaned development part."""
    table = pd.DataFrame(study.training + study.test).drop(columns=["patient_id", "site", "network"])
    died, size = table.pop("died") == "yes", len(study.training)
    table = table.map(lambda cell: {"": None, "-1": None, "> 89": "90"}.get(cell, cell))
    numbers = [name for name in table if pd.to_numeric(table[name], errors="coerce").notna().any()]
    table = table.astype(dict.fromkeys(numbers, float))
    columns = make_column_transformer(
        (make_pipeline(StandardScaler(), SimpleImputer()), numbers),
        (MissingIndicator(features="all"), numbers),
        remainder=OneHotEncoder(handle_unknown="ignore"),
    )
    model = make_pipeline(columns, LogisticRegression(max_iter=1000)).fit(table[:size], died[:size])
    return np.asarray(model.predict_proba(table[size:])[:, 1])


def _compare(
    study: Study, pooled: NDArray[np.float64], seed: int, *, private: bool
) -> tuple[dict[str, float], str]:
    """Train, validate also at the test patients' hospitals, and export. Also return the relaxed rules."""
    name, sites = "summarize_privately" if private else "summarize_in_groups", []
    summarize, validate = Mock(wraps=getattr(mechanisms, name)), handlers._Handlers._validate

    def observe(*arguments: Any) -> Any:
        result = validate(*arguments)
        if (statistics := result.statistics).test.risks:
            _, test, _ = summarize.call_args.args
            sites.append(_SiteValidation(test, statistics.test, has_trained=not statistics.external_sites))
        return result

    with (
        tempfile.TemporaryDirectory() as folder,
        patch.object(mechanisms, name, summarize),
        patch.object(handlers._Handlers, "_validate", observe),
    ):
        trained = study.simulate(seed, Path(folder, "run"), private=private, external=study.test)
        # The file takes numbers as floats. Missing codes and categories stay as published.
        rows = [
            {key: {"": None, "> 89": 89}.get(cell, cell) for key, cell in row.items()} for row in study.test
        ]
        risks = run_onnx(trained.export(Path(folder, "model")), rows)[
            :, trained.spec.data.labels.index("yes")
        ]
        validation = trained.validation
    died, own = [row["died"] == "yes" for row in study.test], [each for each in sites if each.has_trained]
    tenths = CohortResult.compute(CohortStatistics.total([each.reported for each in own]))
    assert private or validation.overall.records == sum(len(each.records) for each in sites)
    sys.stderr.write(
        f"seed {seed}: AUROC {roc_auc_score(died, risks):.3f}, pooled {roc_auc_score(died, pooled):.3f}; "
        f"risk {risks.mean():.3f}, pooled {pooled.mean():.3f}, observed {fmean(died):.3f}; "
        f"{len(sites)} sites validated {validation.overall.records} records\n"
    )
    return {
        "auroc_gap": roc_auc_score(died, pooled) - roc_auc_score(died, risks),
        "risk_error": abs(float(risks.mean()) / fmean(died) - 1),
        "brier_vs_pooled": brier_score_loss(died, risks) / brier_score_loss(died, pooled),
        "federated_auroc_error": _measure_auroc_error(validation.overall, sites),
        "federated_auroc_error_tenths": _measure_auroc_error(tenths, own),
    }, format_relaxed_rules(trained.relaxed_rules)


def _measure_auroc_error(result: CohortResult, sites: list[_SiteValidation]) -> float:
    """Return the distance from the records' exact AUROC; NaN if too few events are left for a result."""
    records = [record for each in sites for record in each.records]
    exact = roc_auc_score([each.has_event for each in records], [each.scores[LOG_ODDS] for each in records])
    return abs(result.metrics["auroc"].value - exact) if "auroc" in result.metrics else np.nan


def _measure_survival() -> Iterator[Row]:
    """Yield the gap in the C-index, without noise and at ε = 8."""
    if not has_data("clinical.survival"):
        return
    table = _make_tiny_study() if TINY else _read_stroke_trial()
    is_test = table.pop("is_test")
    training, test = table[~is_test], table[is_test]
    columns = pd.get_dummies(table.drop(columns=["patient_id", "site", "network"]), dtype=float)
    cox = CoxPHFitter(penalizer=_COX_PENALTY).fit(columns[~is_test], "duration", "event")
    pooled = float(cox.score(columns[is_test], "concordance_index"))

    def compare(*, private: bool) -> tuple[float, str]:
        values, relaxed = zip(*(_play(training, test, seed, private=private) for seed in SEEDS), strict=True)
        found = ", ".join(f"{each:.3f}" for each in values)
        return pooled - fmean(values), f"pooled Cox {pooled:.3f}; seeds {list(SEEDS)}: {found}{relaxed[0]}"

    gap, how = compare(private=False)
    yield Row.at_most("clinical.cindex_gap", gap, "", 0.01, how)
    gap, how = compare(private=True)
    yield Row.without_target("clinical.cindex_gap_eps8", gap, "", how)


def _play(training: pd.DataFrame, test: pd.DataFrame, seed: int, *, private: bool) -> tuple[float, str]:
    """Return the C-index over the test patients' whole follow-up, and the rules that the run relaxed."""
    # This varies the batches, but not who is held out: a patient's identifier decides that.
    rows = training.sample(frac=1, random_state=seed)
    sample = rows.drop(columns="network")
    task = collegium.draft(sample, kind="tabular-survival", site_column="site", private=private)
    with tempfile.TemporaryDirectory() as folder:
        rounds, out = 1 if TINY else None, Path(folder, "run")
        trained = collegium.simulate(
            task, rows, network_column="network", rounds=rounds, seed=seed, out=out, threads=1
        )
        survival = [1 - each["prediction"] for each in trained.predict(test)]
    return concordance_index(test.duration, survival, test.event), format_relaxed_rules(trained.relaxed_rules)


def _read_stroke_trial() -> pd.DataFrame:
    published = pd.read_csv(Path(os.environ["DATA"], "stroke_trial.csv.gz")).dropna(subset="TD")
    return published.loc[:, "RDELAY":"STYPE"].assign(
        patient_id=published.patient_id,
        duration=published.TD,
        event=published.DIED,
        site="site-" + published.HOSPNUM.astype(str),
        network=published.COUNTRY.str.lower(),
        is_test=published.part == "external",
    )


def _make_tiny_study() -> pd.DataFrame:
    table = pd.DataFrame(make_follow_up(600))
    sites = [f"site-{at % 4}" for at in table.index]
    return table.assign(site=sites, network=sites, is_test=table.index >= 500)


PARTS = {
    "risks": partial(_measure_risks, private=False),
    "private_risks": partial(_measure_risks, private=True),
    "survival": _measure_survival,
}
