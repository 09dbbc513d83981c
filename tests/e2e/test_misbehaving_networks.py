"""Networks that poison, are late or send a broken file, through real training, Flower, hub and chain.

When a phase waits only for the late network, the test moves the chain's clock past its deadline.
"""

from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from collegium.common.chain.client import Rpc
from contracts.protocol.phase import Phase
from deploy.consortium.deployed.consortium import DeployedConsortium, InnerMode, LocalDeployment
from deploy.consortium.deployed.report import DeploymentReport
from deploy.consortium.deployed.supervisor import contain_processes
from deploy.consortium.deployed.treasury import COLLATERAL, POOL
from deploy.consortium.layout import MIN_PHASE_S, RunLayout
from deploy.consortium.poison import BREAKING_BACKEND, POISONING_BACKEND
from deploy.demo.profile import TINY
from deploy.demo.run import DemoOptions, run_demo
from tests.support.late_backends import OVERDUE_FILE
from tests.support.paths import REPOSITORY

pytestmark = pytest.mark.fault

LATE = "late"
LATE_PROPOSER = "tests.support.late_backends:LateProposer"
LATE_PROPOSER_AND_VOTER = "tests.support.late_backends:LateProposerAndVoter"
PHASE_TIMEOUT_S = 280
"""Less than a phase of the task, so that no deadline passes by itself."""


@pytest.fixture(autouse=True)
def importable_backends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(REPOSITORY))


def one_round(folder: Path, *, money: bool = False, **unruly: str | None) -> DeploymentReport:
    """All these networks propose and vote; None is one that behaves."""
    seats = len(unruly)
    profile = replace(TINY, networks=tuple(unruly)).with_terms(
        **dict.fromkeys(("proposers", "voters", "min_seats"), seats),
        notice_s=MIN_PHASE_S,
    )
    backends = {name: backend for name, backend in unruly.items() if backend}
    layout = RunLayout(folder / "run")
    with (
        contain_processes(),
        closing(LocalDeployment(layout, money, inner_backends=backends, inner=InnerMode.SIMULATOR)) as run,
    ):
        run_demo(profile, DemoOptions(folder / "models"), run)
    report = DeploymentReport.load(layout.report)
    assert [each.phase.label for each in report.rounds] == ["final"]
    return report


def pass_deadlines(monkeypatch: pytest.MonkeyPatch, *phases: Phase) -> None:
    """Make the demo skip the wait for the late network in these phases."""
    create_task = DeployedConsortium.create_task

    def create_and_hurry(running: DeployedConsortium) -> int:
        task = create_task(running)
        for phase in phases:
            pass_deadline(running, task, phase)
        return task

    monkeypatch.setattr(DeployedConsortium, "create_task", create_and_hurry)


def pass_deadline(running: DeployedConsortium, task: int, phase: Phase) -> None:
    """Wait until a phase waits only for the late network, and mine a block after its deadline."""
    hub = running.hub

    def awaits_only_late() -> bool:
        now = hub.client.round(task, 1)
        return bool(now and now.phase is phase and list(map(running.nodes.get, now.waiting_for)) == [LATE])

    hub.supervisor.wait_for(awaits_only_late, f"the others in {phase.label}", PHASE_TIMEOUT_S)
    overdue = hub.client.round(task, 1)
    assert overdue is not None
    Rpc(hub.addresses.rpc_url).request("evm_mine", overdue.deadline_unix_s + 1)
    (hub.layout.network(LATE) / "state" / OVERDUE_FILE).touch()


def standings(report: DeploymentReport) -> dict[str, str | None]:
    return {report.networks[each.node]: each.standing for each in report.rounds[0].proposals}


def faults(report: DeploymentReport) -> dict[str, str]:
    return {report.networks[each.node]: each.fault for each in report.rounds[0].faults}


def points(report: DeploymentReport) -> dict[str, int]:
    return {report.networks[node]: earned for node, earned in report.points.items()}


def test_of_five_one_poisons_and_one_is_late(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Of four, the missing vote could tip each honest proposal, and the round would be aborted."""
    pass_deadlines(monkeypatch, Phase.TRAINING, Phase.COMMITTING, Phase.ATTESTING)
    late = LATE_PROPOSER_AND_VOTER
    report = one_round(tmp_path, north=None, south=None, east=None, late=late, poisoner=POISONING_BACKEND)
    assert standings(report) == dict.fromkeys(("north", "south", "east"), "accepted") | {
        "poisoner": "refused"
    }
    assert faults(report) == {"late": "silent"}
    assert points(report)["poisoner"] < 0


def test_of_four_one_poisons_and_one_is_late_with_its_adapter(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pass_deadlines(monkeypatch, Phase.TRAINING)
    report = one_round(tmp_path, north=None, south=None, late=LATE_PROPOSER, poisoner=POISONING_BACKEND)
    assert standings(report) == {"north": "accepted", "south": "accepted", "poisoner": "refused"}
    assert faults(report) == {"late": "silent"}
    assert points(report)["poisoner"] < 0


def test_a_broken_file_is_fined_and_points_are_paid(tmp_path: Path) -> None:
    report = one_round(tmp_path, money=True, north=None, south=None, careless=BREAKING_BACKEND)
    assert standings(report)["careless"] == "broken"
    assert report.money is not None
    fined = {report.networks[node]: amount for node, amount in report.money.fined.items()}
    assert fined == {"careless": COLLATERAL // 5}
    worth = {node: POOL * max(0, earned) // 1_000_000 for node, earned in report.points.items()}
    assert report.money.paid == worth
    assert 0 < sum(worth.values()) == POOL - report.money.refunded
