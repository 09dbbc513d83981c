"""The study report: one HTML file, organised by TRIPOD+AI (Collins et al., BMJ 2024;385:e078378)."""

import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from itertools import islice

from jinja2 import Environment, PackageLoader, StrictUndefined, Template

from collegium.study.plots import CurvePlots, Forest
from contracts.api.statistics import MAX_FEATURES
from contracts.task import TaskSpec
from contracts.task.data import get_label_shares, predicts_risk
from contracts.validation.results import Validation
from contracts.validation.risks import MIN_EVENTS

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
    "prevalence": "Prevalence",
    "rmse": "RMSE",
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
        missing_networks: The networks that took part in the task, but have not validated the model.
        epsilon_spent: By network, the highest ε that one of its hospitals reports to have spent.
        warnings: What readers must know first, such as relaxed rules or withdrawn consent.
    """

    spec: TaskSpec
    validation: Validation
    rounds: int | None = None
    task: int | None = None
    is_simulation: bool = False
    missing_networks: Sequence[str] = ()
    epsilon_spent: Mapping[str, float] = field(default_factory=dict)
    warnings: Sequence[str] = ()

    def render(self) -> str:
        """Return the report as an HTML document without scripts or links to other files."""
        data, curves = self.spec.data, self.validation.overall.curves
        return _load_template().render(
            vars(self),
            data=data,
            has_columns=bool(data.columns),
            has_risks=predicts_risk(data),
            label_shares=get_label_shares(data),
            settings=self._list_settings(),
            characteristics=self._list_characteristics(),
            noise_floor=self._estimate_noise_floor(),
            plots=curves and CurvePlots(curves, _format_number),
            sites=Forest.from_sites(self.validation),
            subgroups=Forest.from_subgroups(self.validation),
        )

    def _list_settings(self) -> dict[str, str]:
        """Return the settings that define the training, under the spec's own keys."""
        spec = self.spec.model_dump(mode="json", exclude={"manifest"}, exclude_none=True)
        sections = {"data.options": spec["data"].get("options")} | {
            name: spec.get(name)
            for name in ("adapter", "training", "aggregation", "outer_optimiser", "compression", "privacy")
        }
        return {
            name: ", ".join(f"{key} = {json.dumps(each, ensure_ascii=False)}" for key, each in values.items())
            for name, values in sections.items()
            if values
        }

    def _estimate_noise_floor(self) -> float:
        """Return the count that noise alone rarely reaches in a cell without any patient."""
        if (privacy := self.spec.privacy) is None or (cohort := self.validation.cohort) is None:
            return 0
        # Sites report no negative count, which leaves noise with a mean of 0.4 σ and a deviation of 0.6 σ.
        std = privacy.compute_statistics_std(len(cohort.features))
        return std * (0.4 * cohort.sites + 3 * 0.6 * math.sqrt(cohort.sites))

    def _list_characteristics(self) -> list[tuple[str | None, list[tuple[str, int]]]]:
        """Return the occupied bins of the labels, whose name is None, and of each feature."""
        if (cohort := self.validation.cohort) is None:
            return []
        tables = []
        for name, counts in ((None, cohort.labels), *islice(cohort.features.items(), MAX_FEATURES)):
            bins = [each for each in counts.items() if each[1]]
            if len(bins) > _MAX_BINS:
                bins.sort(key=lambda each: -each[1])
                rest = bins[_MAX_BINS - 1 :]
                bins[_MAX_BINS - 1 :] = [(f"{len(rest)} rarer values", sum(count for _, count in rest))]
            if bins:
                tables.append((name, bins))
        return tables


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
    environment.globals.update(number=_format_number, METRICS=_METRICS, MIN_EVENTS=MIN_EVENTS)
    return environment.get_template("report.html")
