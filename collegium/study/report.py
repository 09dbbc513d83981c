"""The study report: one HTML file, organised by TRIPOD+AI (Collins et al., BMJ 2024;385:e078378)."""

import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from itertools import islice

from jinja2 import Environment, PackageLoader, StrictUndefined, Template

from collegium.study.plots import CurvePlots, Forest
from contracts.api.models import NetworkReportResponse
from contracts.api.statistics import MAX_FEATURES
from contracts.task import TaskSpec
from contracts.task.data import get_label_shares, predicts_risk
from contracts.task.tags import MAX_Z_SCORE
from contracts.validation.estimates import Z_95
from contracts.validation.pooling import MAX_FACTOR
from contracts.validation.precision import MAX_WIDTH
from contracts.validation.ratios import describe_trivial
from contracts.validation.results import Validation
from contracts.validation.risks import MAIN_THRESHOLDS, MIN_EVENTS
from contracts.validation.statistics import MAX_PRIVATE_FACTS
from contracts.verdict import name_trivial

CONTENT_SECURITY_POLICY = (
    "default-src 'none'; style-src 'unsafe-inline'; form-action 'none'; frame-ancestors 'none'"
)
"""The header with which to serve a report."""

_MAX_BINS = 25
_METRICS = {
    "accuracy": "Accuracy",
    "auprc": "AUPRC",
    "auroc": "AUROC",
    "brier": "Brier score",
    "c_index": "C-index",
    "calibration_slope": "Calibration slope",
    "chrf": "chrF",
    "exact_match": "Exact match",
    "f1": "F1",
    "loss_nats": "Loss (nats)",
    "mae": "MAE",
    "mean_risk": "Mean predicted risk",
    "oe_ratio": "Observed ÷ expected",
    "precision": "Precision",
    "prevalence": "Prevalence",
    "recall": "Recall",
    "rmse": "RMSE",
    "rouge_l": "ROUGE-L",
    "supported_numbers": "Numbers found in the reference or the prompt",
    "truncated": "Reached the token limit",
    "valid_json": "Valid JSON",
}


@dataclass(frozen=True)
class Study:
    """A validated model, with what is known about its training.

    Attributes:
        spec: The task.
        validation: The model's results.
        rounds: The number of rounds that changed the model, if known.
        task: The task's number on chain, if known.
        is_simulation: Whether all hospitals ran on one machine.
        omits_noise: Whether a simulation trained a private task without its noise.
        missing_networks: The networks that took part in the task, but have not validated the model.
        epsilon_spent: By network, the highest ε that one of its hospitals reports to have spent.
        warnings: What readers must know first, such as relaxed rules or withdrawn consent.
        coefficients: The rows of a linear model's `coefficients.csv`, if they are known.
        trainers: For each network with an accepted update in the model, its last training report, or None.
            None if the networks are unknown.
    """

    spec: TaskSpec
    validation: Validation
    rounds: int | None = None
    task: int | None = None
    is_simulation: bool = False
    omits_noise: bool = False
    missing_networks: Sequence[str] = ()
    epsilon_spent: Mapping[str, float] = field(default_factory=dict)
    warnings: Sequence[str] = ()
    coefficients: Sequence[Mapping[str, object]] = ()
    trainers: Sequence[NetworkReportResponse | None] | None = None

    def render(self) -> str:
        """Return the report as an HTML document without scripts or links to other files."""
        data, curves = self.spec.data, self.validation.overall.curves
        excess, shortfall = self._estimate_count_errors()
        recalibrated = self.validation.recalibrated
        return _load_template().render(
            vars(self),
            data=data,
            has_columns=bool(data.columns),
            trivial_answer=self._describe_trivial(),
            has_risks=predicts_risk(data),
            label_shares=get_label_shares(data),
            settings=self._list_settings(),
            characteristics=self._list_characteristics(),
            parts=self._list_parts(),
            noise_floor=excess,
            shortfall=shortfall,
            plots=curves and CurvePlots(curves, _format_number),
            build_plots=partial(CurvePlots, number=_format_number),
            thresholds=MAIN_THRESHOLDS,
            sites=Forest.from_sites(self.validation),
            subgroups=Forest.from_subgroups(self.validation),
            recalibrated_sites=recalibrated and Forest.from_sites(recalibrated),
            recalibrated_subgroups=recalibrated and Forest.from_subgroups(recalibrated),
        )

    def _describe_trivial(self) -> str | None:
        """Say what the baselines are the results of."""
        if (comparison := (overall := self.validation.overall).comparison) is None:
            return None
        if comparison.metric == "f1" and not overall.is_micro_f1:
            return "finding nothing"
        is_loss = comparison.metric == "loss_nats"
        return name_trivial(comparison.metric) if is_loss else describe_trivial(self.spec.data)

    def _list_settings(self) -> dict[str, str]:
        """Return the settings that define the training, under the spec's own keys."""
        spec = self.spec.model_dump(mode="json", exclude={"manifest"}, exclude_none=True)
        sections = {"data.options": spec["data"].get("options")} | {
            name: spec.get(name) for name in ("adapter", "training", "aggregation", "compression", "privacy")
        }
        if self.spec.outer_optimiser.name != "none":
            sections["outer_optimiser"] = spec["outer_optimiser"]
        return {
            name: ", ".join(f"{key} = {json.dumps(each, ensure_ascii=False)}" for key, each in values.items())
            for name, values in sections.items()
            if values
        }

    def _estimate_count_errors(self, feature: str | None = None) -> tuple[int, int]:
        """Return by how much a count of the cohort can be too high, and too low. Noise rarely exceeds it."""
        if (cohort := self.validation.cohort) is None:
            return 0, 0
        if (privacy := self.spec.privacy) is None:
            return 0, cohort.max_rounding_error
        main_std, feature_std = privacy.compute_statistics_stds(len(cohort.features))
        std = main_std if feature in (None, self.spec.data.event) else feature_std
        margin = Z_95 * std * math.sqrt(cohort.sites)
        # Sites report no negative count, which adds up to 0.4 σ to the mean of each.
        return math.ceil(0.4 * std * cohort.sites + margin), math.ceil(margin)

    def _list_parts(self) -> dict[str, str]:
        """Return the sizes of the cohort's parts, and any known `events` outside the test part."""
        if (cohort := self.validation.cohort) is None:
            return {}
        data, overall = self.spec.data, self.validation.overall
        excess, shortfall = self._estimate_count_errors()
        is_complete = cohort.sites == self.validation.sites

        def format_size(count: int, terms: int = 1) -> str:
            margin = shortfall * math.sqrt(terms) if self.spec.has_noisy_counts else 0
            return _format_range(max(0, count - margin), max(0, count + margin))

        # A validation counts the test patients with much less noise.
        is_tested = self.spec.has_noisy_counts and is_complete
        test = overall.patients if is_tested else cohort.test_records
        parts = {
            "training": format_size(cohort.records - cohort.heldout_records - test, 2 if is_tested else 3),
            "heldout": format_size(cohort.heldout_records),
            "test": f"≈{_format_number(test)}" if is_tested else format_size(test),
        }
        if is_complete and data.labels and overall.events is not None and data.labels[-1] in cohort.labels:
            events = cohort.labels[data.labels[-1]] - overall.events
            parts["events"] = _format_range(max(0, events - excess), max(0, events + shortfall))
        return parts

    def _list_characteristics(self) -> list[tuple[str | None, list[tuple[str, str, str]]]]:
        """Return the occupied bins of the labels, whose name is None, and of each feature.

        Counts and percentages are ranges, because any single number would be biased for rare values. A table
        has no rows if noise makes those ranges wider than its average count.
        """
        if (cohort := self.validation.cohort) is None:
            return []
        excess, shortfall = self._estimate_count_errors()
        min_total, max_total = max(1, cohort.records - excess), max(1, cohort.records + shortfall)

        def build_row(feature: str | None, text: str, *counts: int) -> tuple[str, str, str]:
            excess, shortfall = self._estimate_count_errors(feature)
            low, high = max(0, sum(counts) - excess * len(counts)), sum(counts) + shortfall * len(counts)
            shares = min(100, 100 * low / max_total), min(100, 100 * high / min_total)
            return text, _format_range(low, high), _format_range(*shares, decimals=1)

        tables: list[tuple[str | None, list[tuple[str, str, str]]]] = []
        has_noise = self.spec.has_noisy_counts
        for name, counts in ((None, cohort.labels), *islice(cohort.features.items(), MAX_FEATURES)):
            if has_noise and sum(self._estimate_count_errors(name)) * len(counts) > cohort.records:
                tables.append((name, []))
                continue
            # A noisy 0 says no more than another noisy count.
            bins, rest = [each for each in counts.items() if each[1] or has_noise], []
            if len(bins) > _MAX_BINS:
                bins.sort(key=lambda each: -each[1])
                bins, rare = bins[: _MAX_BINS - 1], [count for _, count in bins[_MAX_BINS - 1 :]]
                rest = [build_row(name, f"{len(rare)} rarer values", *rare)]
            if bins:
                tables.append((name, [build_row(name, *each) for each in bins] + rest))
        return tables


def _format_range(low: float, high: float, decimals: int = 0) -> str:
    return "–".join(dict.fromkeys(_format_number(each, decimals) for each in (low, high)))


def _format_number(number: float, decimals: int = 0) -> str:
    return f"{number:z,.{decimals}f}".replace("-", "−")


@cache
def _load_template() -> Template:
    environment = Environment(
        loader=PackageLoader("collegium.study", "."),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.globals.update(
        number=_format_number,
        METRICS=_METRICS,
        MIN_EVENTS=MIN_EVENTS,
        MAX_FACTOR=MAX_FACTOR,
        MAX_PRIVATE_FACTS=MAX_PRIVATE_FACTS,
        MAX_WIDTH=MAX_WIDTH,
        MAX_Z_SCORE=MAX_Z_SCORE,
    )
    return environment.get_template("report.html")
