"""The ``report.json`` of a deployed simulation: what its hub recorded, with the results of its `Run`."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Literal, Self

from pydantic import BaseModel
from rich.console import Console
from rich.table import Table

from contracts.api.rounds import RoundResponse
from contracts.validation.results import Validation
from deploy.consortium.deployed.treasury import TOKEN, MoneyReport
from tier_local.learning.evaluation.results import Evaluation


class DeploymentReport(BaseModel, frozen=True):
    """The content of ``report.json``.

    Attributes:
        test_set: `Run.learning_curve`.
        validation: `Run.validation`.
        rounds: As the hub's API returns them.
        networks: The networks' names, by node address.
        money: The payments, if the task had a treasury.
        verified: A run whose verification fails ends with an error, and has no report.
        audit: The result of `collegium audit verify`.
    """

    test_set: Evaluation | None = None
    validation: Validation | None = None
    rounds: tuple[RoundResponse, ...]
    networks: Mapping[str, str]
    money: MoneyReport | None
    verified: Literal[True] = True
    audit: Mapping[str, Any]

    @property
    def points(self) -> dict[str, int]:
        """Each node's points in all rounds, in thousandths."""
        earned = [points for each in self.rounds for points in each.points]
        return {node: sum(each.points for each in earned if each.node == node) for node in self.networks}

    @classmethod
    def load(cls, file: Path) -> Self:
        """Read a report."""
        return cls.model_validate_json(file.read_bytes())

    def __str__(self) -> str:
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
        with (console := Console(color_system=None)).capture() as drawn:
            console.print(table)
        rows, anchored_rows = self.audit["rows"], self.audit["anchored_rows"]
        return (
            f"{drawn.get()}Verified: every round was recomputed from the chain and the artifacts.\n"
            f"Audit log: {rows} rows intact, {anchored_rows} of them anchored on chain."
        )


def _describe_work(closed: RoundResponse, node: str) -> str:
    """Return the effect in nats and the standing of a node's proposal in a round, and any fault."""
    proposals = (
        f"{each.effect_micronats / 1e6:+.3f} {each.standing}"
        for each in closed.proposals
        if each.node == node and each.effect_micronats is not None
    )
    return "\n".join([*proposals, *(f"fault: {each.fault}" for each in closed.faults if each.node == node)])
