"""The report of a local run: what was measured, as ``report.json`` and as tables for people."""

import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from pydantic import BaseModel, ConfigDict, Field
from rich.console import Console
from rich.table import Table
from rich.text import Text

from contracts.api.ledger import FaultName
from contracts.api.rounds import RoundResponse, StandingName
from contracts.sanitize import sanitize_excerpt
from deploy.demo.evaluation import TRAINED, Evaluation, Metric
from deploy.demo.profile import TOKEN, InnerMode

PHASES = ("requested", "training", "opening", "committing", "revealing", "attesting")


class _Model(BaseModel):
    model_config = ConfigDict(frozen=True)


class TestSetReport(_Model):
    """One figure on the test records: base model, after each round, each network alone if measured."""

    metric: Metric
    base: float
    rounds: tuple[float, ...]
    intervals: Mapping[str, tuple[float | None, float | None]]
    """``base`` or the round's number → 95 % interval."""
    test_records: int
    baselines: Mapping[str, float] | None = None


class ProposalReport(_Model):
    """One proposal and what the voters made of it."""

    node: str
    network: str
    digest: str
    effect_micronats: int | None
    standing: StandingName | None
    poisoned: bool


class RoundReport(_Model):
    """One round: its outcome and what it cost: gas by kind of transaction, seconds by phase and stage."""

    round: int
    phase: str
    parent: str
    proposals: tuple[ProposalReport, ...]
    aggregate: str | None
    faults: Mapping[str, FaultName]
    """By network."""
    gas: Mapping[str, int]
    seconds: Mapping[str, float]
    bytes: Mapping[str, int]


class AuditReport(_Model):
    """What of the hub's audit log was verified: its rows, and those whose root is on chain, in epochs."""

    rows: int
    anchored_rows: int
    epochs: int
    gaps: tuple[tuple[int, int], ...] = ()


class MoneyReport(_Model):
    """Where the money of a run went, in base units of the token; ``fined`` and ``paid`` are by node."""

    pool: int
    collateral: int
    fined: Mapping[str, int]
    paid: Mapping[str, int]
    refunded: int


class RunReport(_Model):
    """The whole run."""

    profile: str
    seed: int
    inner: InnerMode
    """Where the inner rounds ran."""
    poisoned_network: str | None
    test_set: TestSetReport
    rounds: tuple[RoundReport, ...]
    points: Mapping[str, int]
    """Node → what it earned, in thousandths of a point."""
    money: MoneyReport | None
    networks: Mapping[str, str]
    """Node → its network's name."""
    verified: bool
    fault: str | None
    """What the verifier found wrong, if anything."""
    audit: AuditReport | None
    """None where the log is not what was written."""
    adapter_folder: str
    seconds: Mapping[str, float]
    seconds_total: float = Field(ge=0)

    def to_json(self) -> dict[str, object]:
        """The report as JSON values; ``baselines`` is left out where it was not measured."""
        return self.model_dump(mode="json", exclude_none=False) | {
            "test_set": self.test_set.model_dump(
                mode="json", exclude={"alone"} if self.test_set.baselines is None else None
            )
        }


def build_round_report(
    resource: RoundResponse, network_by_node: Mapping[str, str], poisoned_node: str | None, journal: Path
) -> RoundReport:
    """One round out of the orchestrator's resource and the coordinator's journal."""
    stages, traffic = _read_round_journal(journal, resource.task, resource.round)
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
                poisoned=proposal.node == poisoned_node,
            )
            for proposal in resource.proposals
        ),
        aggregate=resource.aggregate_digest,
        faults={network_by_node[each.node]: each.fault for each in resource.faults},
        gas=resource.gas,
        seconds={**resource.seconds, **stages},
        bytes=traffic,
    )


def _read_round_journal(
    journal: Path, task: int, round_number: int
) -> tuple[dict[str, float], dict[str, int]]:
    """The slowest node of each stage, since nodes work side by side, and the bytes of all.

    ``answer_STAGE`` is from the question to the answer, waiting included (questions go out ahead of their
    phase); ``work_STAGE`` is what the node itself took for it.
    """
    slowest: dict[str, float] = defaultdict(float)
    traffic = {"to_nodes": 0, "from_nodes": 0}
    for line in journal.read_text().splitlines():
        entry = json.loads(line)
        if (entry["task"], entry["round"]) != (task, round_number):
            continue
        seconds = {f"answer_{entry['stage']}": entry["seconds"]}
        seconds |= {f"work_{stage}": spent for stage, spent in entry["node_seconds"].items()}
        for stage, spent in seconds.items():
            slowest[stage] = round(max(slowest[stage], spent), 2)
        traffic["to_nodes"] += entry["bytes_to_nodes"]
        traffic["from_nodes"] += entry["bytes_from_nodes"]
    return dict(slowest), traffic


def build_test_set_report(
    base: Evaluation, rounds: Mapping[int, Evaluation], baselines: Mapping[str, Evaluation] | None
) -> TestSetReport:
    """The figures as the report holds them."""
    evaluations = {"base": base} | {str(number): each for number, each in rounds.items()}
    return TestSetReport(
        metric=base.metric,
        base=base.score.value,
        rounds=tuple(each.score.value for each in rounds.values()),
        intervals={name: (each.score.low, each.score.high) for name, each in evaluations.items()},
        test_records=base.records,
        baselines=None if baselines is None else {name: each.score.value for name, each in baselines.items()},
    )


def print_report(report: RunReport, console: Console) -> None:
    """Print the report for people."""
    console.print(_test_set_table(report.test_set))
    console.print(_round_table(report))
    console.print(_points_table(report))


def print_samples(samples: Sequence[Mapping[str, Any]], console: Console) -> None:
    """Print records of the test file with what base model and final model write; in no file."""
    table = Table(title="Answers", show_lines=True)
    columns = ("question", "in the file", "base model", "final model")
    for column in columns:
        table.add_column(column, ratio=1)
    for each in samples:
        texts = (each["prompt"], each["reference"], each["completions"]["base"], each["completions"][TRAINED])
        table.add_row(*(Text(sanitize_excerpt(text)) for text in texts))
    console.print(table)


def _test_set_table(report: TestSetReport) -> Table:
    what, heading = (
        ("Accuracy", "accuracy") if report.metric == "accuracy" else ("Loss", "nats per answer token")
    )
    table = Table(title=f"{what} on {report.test_records} test records nobody trained on")
    table.add_column("model")
    table.add_column(heading, justify="right")
    table.add_column("95 % interval", justify="right")
    for (key, (low, high)), score in zip(
        report.intervals.items(), (report.base, *report.rounds), strict=True
    ):
        name = "base model" if key == "base" else f"after round {key}"
        ends = "too few unlike values" if low is None or high is None else f"{low:.3f} to {high:.3f}"
        table.add_row(name, f"{score:.3f}", ends)
    for network, score in (report.baselines or {}).items():
        table.add_row(f"{network} alone", f"{score:.3f}", "")
    return table


def _round_table(report: RunReport) -> Table:
    table = Table(title=f"Rounds (inner rounds: {report.inner})")
    for column in ("round", "phase", "proposals (effect, nats)", "gas", "MB moved", "seconds"):
        table.add_column(column, justify="left" if column.startswith(("ph", "prop")) else "right")
    for entry in report.rounds:
        table.add_row(
            str(entry.round),
            entry.phase,
            "\n".join(_proposal_line(proposal) for proposal in entry.proposals),
            f"{sum(entry.gas.values()):,}",
            f"{sum(entry.bytes.values()) / 1e6:.1f}",
            f"{sum(entry.seconds[phase] for phase in PHASES if phase in entry.seconds):.0f}",
        )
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
        table.title = "Points, and money in tokens"
        table.caption = f"Of a pool of {_tokens(money.pool)}, the funder got {_tokens(money.refunded)} back."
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
