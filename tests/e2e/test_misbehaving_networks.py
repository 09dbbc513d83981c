"""Networks that poison, are late or send a broken file, through real training, Flower, hub and chain.

Deadlines pass in real time here. So the suite `faults` runs this file with nothing beside it.
"""

from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from collegium.common.system.processes import ProcessTree
from deploy.consortium.deployed.consortium import InnerMode, LocalDeployment
from deploy.consortium.deployed.treasury import COLLATERAL, POOL
from deploy.consortium.layout import MIN_PHASE_S, RunLayout
from deploy.consortium.poison import BREAKING_BACKEND, POISONING_BACKEND
from deploy.demo.profile import TINY
from deploy.demo.report import DemoReport
from deploy.demo.run import DemoOptions, run_demo
from tests.support.paths import REPOSITORY

pytestmark = [pytest.mark.fault, pytest.mark.timeout(1800)]

PHASE_S = 120

LATE_PROPOSER = "tests.support.late_backends:LateProposer"
LATE_PROPOSER_AND_VOTER = "tests.support.late_backends:LateProposerAndVoter"


@pytest.fixture(autouse=True)
def importable_backends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(REPOSITORY))


def one_round(folder: Path, *, money: bool = False, **unruly: str | None) -> DemoReport:
    """All these networks propose and vote; None is one that behaves."""
    seats = len(unruly)
    profile = replace(TINY, networks=tuple(unruly)).with_terms(
        **dict.fromkeys(("proposers", "voters", "min_seats"), seats),
        training_s=PHASE_S,
        committing_s=PHASE_S,
        attesting_s=PHASE_S,
        notice_s=MIN_PHASE_S,
    )
    backends = {name: backend for name, backend in unruly.items() if backend}
    layout = RunLayout(folder / "run")
    with ProcessTree(grace_seconds=5) as tree:
        tree.mark_children()
        with closing(
            LocalDeployment(layout, money, inner_backends=backends, inner=InnerMode.SIMULATOR)
        ) as deployment:
            report = run_demo(profile, DemoOptions(folder / "models"), deployment)
    assert [each.phase.label for each in report.rounds] == ["final"]
    return report


def standings(report: DemoReport) -> dict[str, str | None]:
    return {report.networks[each.node]: each.standing for each in report.rounds[0].proposals}


def faults(report: DemoReport) -> dict[str, str]:
    return {report.networks[each.node]: each.fault for each in report.rounds[0].faults}


def points(report: DemoReport) -> dict[str, int]:
    return {report.networks[node]: earned for node, earned in report.points.items()}


def test_of_five_one_poisons_and_one_is_late(tmp_path: Path) -> None:
    """Of four, the missing vote could tip each honest proposal, and the round would be aborted."""
    late = LATE_PROPOSER_AND_VOTER
    report = one_round(tmp_path, north=None, south=None, east=None, late=late, poisoner=POISONING_BACKEND)
    assert standings(report) == dict.fromkeys(("north", "south", "east"), "accepted") | {
        "poisoner": "refused"
    }
    assert faults(report) == {"late": "silent"}
    assert points(report)["poisoner"] < 0


def test_of_four_one_poisons_and_one_is_late_with_its_adapter(tmp_path: Path) -> None:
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
