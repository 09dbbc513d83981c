"""The report of a demo run, as ``report.json``, as tables for the terminal, and as a learning curve."""

import json
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path

from pydantic import BaseModel, ConfigDict, Field
from rich.console import Console
from rich.table import Table
from rich.text import Text

from contracts.api.ledger import FaultName
from contracts.api.rounds import RoundResponse, StandingName
from contracts.sanitize import sanitize_excerpt
from contracts.validation.results import Validation
from deploy.consortium.deployed.treasury import TOKEN, MoneyReport
from deploy.consortium.layout import RunLayout, write_json
from deploy.demo.evaluation import ROUND_PREFIX
from tier_local.learning.evaluation.figures import ResultFigure, style_axes
from tier_local.learning.evaluation.results import BASE, Evaluation

PHASES = ("requested", "training", "opening", "committing", "revealing", "attesting")


class _Model(BaseModel):
    model_config = ConfigDict(frozen=True)


class ProposalReport(_Model):
    """One proposal and the voters' verdict on it."""

    node: str
    network: str
    digest: str
    effect_micronats: int | None
    standing: StandingName | None
    poisoned: bool


class RoundReport(_Model):
    """One round's outcome and cost: gas by transaction type, and seconds by phase and stage."""

    round: int
    phase: str
    parent: str
    proposals: tuple[ProposalReport, ...]
    aggregate: str | None
    faults: Mapping[str, FaultName]
    """By network name."""
    gas: Mapping[str, int]
    seconds: Mapping[str, float]


class AuditReport(_Model):
    """The verified part of the hub's audit log: all rows, and those anchored on chain."""

    rows: int
    anchored_rows: int
    epochs: int
    gaps: tuple[tuple[int, int], ...] = ()


class RunReport(_Model):
    """The content of ``report.json``."""

    profile: str
    seed: int
    poisoned_network: str | None
    relaxed_rules: tuple[str, ...]
    """The terms and policy rules that were weaker than the defaults."""
    test_set: Evaluation
    """The base model, the model after each round, and any baselines."""
    validation: Validation | None = None
    """The final model on the same records, evaluated at the hospitals without pooling them."""
    rounds: tuple[RoundReport, ...]
    points: Mapping[str, int]
    """Thousandths of a point, by node address."""
    money: MoneyReport | None
    networks: Mapping[str, str]
    """Network names by node address."""
    verified: bool
    verification_error: str | None
    audit: AuditReport | None
    """None if verification failed."""
    adapter_folder: str
    seconds: Mapping[str, float]
    seconds_total: float = Field(ge=0)

    def save(self, file: Path) -> None:
        """Write the report without the sample completions, which hold the user's records."""
        fields = self.model_dump(mode="json")
        fields["test_set"]["samples"] = []
        write_json(file, fields)


def build_round_report(
    resource: RoundResponse, network_by_node: Mapping[str, str], poisoned: str | None, journal: Path
) -> RoundReport:
    """Build one round's report: outcome and gas from the hub, timing from the coordinator's log.

    Args:
        resource: The round, as the hub returns it.
        network_by_node: Network names by node address.
        poisoned: The attacking network, if there is one.
        journal: The coordinator's journal file.
    """
    stages = _read_round_journal(journal, resource.task, resource.round)
    return RoundReport(
        round=resource.round,
        phase=resource.phase.label,
        parent=resource.parent_digest,
        proposals=tuple(
            ProposalReport(
                node=proposal.node,
                network=network_by_node[proposal.node],
                digest=proposal.adapter_digest,
                effect_micronats=proposal.effect_micronats,
                standing=proposal.standing,
                poisoned=network_by_node[proposal.node] == poisoned,
            )
            for proposal in resource.proposals
        ),
        aggregate=resource.aggregate_digest,
        faults={network_by_node[each.node]: each.fault for each in resource.faults},
        gas=resource.gas,
        seconds={**resource.seconds, **stages},
    )


def _read_round_journal(journal: Path, task: int, round_number: int) -> dict[str, float]:
    """Return the slowest node's seconds for each stage.

    ``reply_STAGE`` is the time from request to reply. It includes waiting, because requests are sent ahead of
    their phase. ``work_STAGE`` is the node's own processing time.
    """
    slowest: dict[str, float] = defaultdict(float)
    for line in journal.read_text().splitlines():
        entry = json.loads(line)
        if (entry["task"], entry["round"]) != (task, round_number):
            continue
        seconds = {f"reply_{entry['stage']}": entry["seconds"]}
        seconds |= {f"work_{stage}": spent for stage, spent in entry["node_seconds"].items()}
        for stage, spent in seconds.items():
            slowest[stage] = round(max(slowest[stage], spent), 2)
    return dict(slowest)


def print_report(report: RunReport, layout: RunLayout, console: Console) -> None:
    """Print the test results, the rounds and points, some predictions, the verification, and the files."""
    console.out(report.test_set.model_copy(update={"samples": ()}), end="\n\n")
    if report.validation is not None and report.validation.overall.metrics:
        console.out(f"The final model, validated at the hospitals:\n{report.validation}", end="\n\n")
    console.print(_round_table(report), _points_table(report))
    if report.test_set.samples:
        console.print(_sample_table(report.test_set))
    if report.verified:
        console.out("Verified: every round was recomputed from the chain and the artifacts.")
    else:
        console.out(f"VERIFICATION FAILED: {report.verification_error}")
    if audit := report.audit:
        console.out(f"Audit log: {audit.rows} rows intact, {audit.anchored_rows} of them anchored on chain.")
    console.out(f"Adapter (PEFT): {report.adapter_folder}")
    console.out(f"Learning curve: {layout.learning_curve}")
    console.out(f"Report: {layout.report}")


def plot_learning_curve(evaluation: Evaluation, file: Path) -> None:
    """Save a plot of the first metric after each round, with 95% intervals and any baselines."""
    metric = evaluation.metrics[0]
    results = {name: each[metric] for name, each in evaluation.models.items()}
    curve = {name: each for name, each in results.items() if name == BASE or name.startswith(ROUND_PREFIX)}
    note = f"{evaluation.records} records that no hospital trained on; bars are 95% confidence intervals"
    figure = ResultFigure((7, 4.2), [note])
    axes = figure.add_subplot(xmargin=0.12, ymargin=0.1)
    axes.plot(list(curve), [each.value for each in curve.values()], "o-", label="federated")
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


def _round_table(report: RunReport) -> Table:
    table = Table(title="Rounds")
    for column in ("round", "phase", "proposals (effect, nats)", "gas", "seconds"):
        table.add_column(column, justify="left" if column.startswith(("ph", "prop")) else "right")
    for entry in report.rounds:
        table.add_row(
            str(entry.round),
            entry.phase,
            "\n".join(_proposal_line(proposal) for proposal in entry.proposals),
            f"{sum(entry.gas.values()):,}",
            f"{sum(entry.seconds[phase] for phase in PHASES if phase in entry.seconds):.0f}",
        )
    return table


def _sample_table(evaluation: Evaluation) -> Table:
    table = Table("test record", "correct", *evaluation.samples[0].completions, title="Predictions")
    for sample in evaluation.samples:
        texts = (sample.prompt, sample.reference, *sample.completions.values())
        table.add_row(*(Text(sanitize_excerpt(text)) for text in texts))
    return table


def _proposal_line(proposal: ProposalReport) -> str:
    effect = proposal.effect_micronats
    verdict = "not tallied" if effect is None else f"{effect / 1e6:+.3f} {proposal.standing}"
    return f"{proposal.network}: {verdict}{' (poisoned)' if proposal.poisoned else ''}"


def _points_table(report: RunReport) -> Table:
    table, money = Table("network", "faults", title="Points"), report.money
    for column in ("points", *(("collateral", "fined", "paid") if money else ())):
        table.add_column(column, justify="right")
    if money:
        table.title = "Points and payments (in tokens)"
        table.caption = f"Pool: {_tokens(money.pool)}. Refunded to the funder: {_tokens(money.refunded)}."
    for node, network in report.networks.items():
        faults = [
            f"{each.faults[network]} in round {each.round}"
            for each in report.rounds
            if network in each.faults
        ]
        amounts = (money.collateral, money.fined.get(node, 0), money.paid[node]) if money else ()
        table.add_row(
            network, "\n".join(faults), f"{report.points[node] / 1_000:,.1f}", *map(_tokens, amounts)
        )
    return table


def _tokens(base_units: int) -> str:
    return f"{base_units / TOKEN:,.1f}"
