"""The demo's ``report.json``, which collects the results of `Run` and of the hub, and its learning curve."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Literal

from pydantic import BaseModel
from rich.console import Console
from rich.table import Table

from contracts.api.rounds import RoundResponse
from contracts.validation.results import Validation
from deploy.consortium.deployed.treasury import TOKEN, MoneyReport
from deploy.consortium.layout import write_json
from tier_local.learning.evaluation.figures import ResultFigure, style_axes
from tier_local.learning.evaluation.results import BASE, FEDERATED, Evaluation

ROUND_PREFIX = "round "
"""With an earlier round's number, names its model in an evaluation."""


class DemoReport(BaseModel, frozen=True):
    """The content of ``report.json``.

    Attributes:
        profile: The profile's name.
        seed: The seed of the partition.
        test_set: The base model, the model after each round, and any baselines.
        validation: The final model on the same records, evaluated at the hospitals without pooling them.
        rounds: As the hub's API returns them.
        networks: The networks' names, by node address.
        money: The payments, if the task had a treasury.
        verified: A run whose verification fails ends with an error, and has no report.
        audit: The result of `collegium audit verify`.
        seconds_total: The run's duration.
    """

    profile: str
    seed: int
    test_set: Evaluation
    validation: Validation | None
    rounds: tuple[RoundResponse, ...]
    networks: Mapping[str, str]
    money: MoneyReport | None
    verified: Literal[True] = True
    audit: Mapping[str, Any]
    seconds_total: float

    @property
    def points(self) -> dict[str, int]:
        """Each node's points in all rounds, in thousandths."""
        earned = [points for each in self.rounds for points in each.points]
        return {node: sum(each.points for each in earned if each.node == node) for node in self.networks}

    def save(self, file: Path) -> None:
        """Write the report without the sample completions, which hold the user's records."""
        fields = self.model_dump(mode="json")
        fields["test_set"]["samples"] = []
        write_json(file, fields)

    def print(self, console: Console) -> None:
        """Print the test results, the validation, and what became of each network's work."""
        console.out(self.test_set, end="\n\n")
        if self.validation is not None and self.validation.overall.metrics:
            console.out(f"The final model, validated at the hospitals:\n{self.validation}", end="\n\n")
        rounds = (f"round {each.round}: {each.phase.label}" for each in self.rounds)
        table = Table("network", *rounds, "points", *(("fined", "paid") if self.money else ()))
        for node, name in self.networks.items():
            amounts = (self.money.fined.get(node, 0), self.money.paid[node]) if self.money else ()
            table.add_row(
                name,
                *(_describe_work(each, node) for each in self.rounds),
                f"{self.points[node] / 1_000:,.1f}",
                *(f"{each / TOKEN:,.1f}" for each in amounts),
            )
        console.print(table)
        console.out("Verified: every round was recomputed from the chain and the artifacts.")
        rows, anchored_rows = self.audit["rows"], self.audit["anchored_rows"]
        console.out(f"Audit log: {rows} rows intact, {anchored_rows} of them anchored on chain.")


def _describe_work(closed: RoundResponse, node: str) -> str:
    """Return the effect in nats and the standing of a node's proposal in a round, and any fault."""
    proposals = (
        f"{each.effect_micronats / 1e6:+.3f} {each.standing}"
        for each in closed.proposals
        if each.node == node and each.effect_micronats is not None
    )
    return "\n".join([*proposals, *(f"fault: {each.fault}" for each in closed.faults if each.node == node)])


def plot_learning_curve(evaluation: Evaluation, file: Path) -> None:
    """Save a plot of the first metric after each round, with 95% intervals and any baselines."""
    metric = evaluation.metrics[0]
    results = {name: each[metric] for name, each in evaluation.models.items()}
    curve = {
        name: each
        for name, each in results.items()
        if name in (BASE, FEDERATED) or name.startswith(ROUND_PREFIX)
    }
    note = f"{evaluation.records} records that no hospital trained on; bars are 95% confidence intervals"
    figure = ResultFigure((7, 4.2), [note])
    axes = figure.add_subplot(xmargin=0.12, ymargin=0.1)
    axes.plot(list(curve), [each.value for each in curve.values()], "o-", label=FEDERATED)
    for position, each in enumerate(curve.values()):
        axes.annotate(f"{each.value:.3f}", (position, each.value), (6, -12), textcoords="offset points")
        if each.low is not None and each.high is not None:
            axes.vlines(position, each.low, each.high, alpha=0.6)
    baselines = {name: each.value for name, each in results.items() if name not in curve}
    for number, (name, value) in enumerate(baselines.items(), 1):
        axes.axhline(value, color=f"C{number}", linestyle="--", label=f"{name} ({value:.3f})")
    if baselines:
        axes.legend(frameon=False)
    style_axes(axes, f"Test {metric} after each round")
    figure.finish(file)
