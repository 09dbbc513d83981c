"""A private round through NVFlare, Flower, the hub and the chain, while four attackers are at work.

They are an unauthenticated client, a token thief, a network and a hospital. None may read others' data, stop
the round or break the hub. The attempts and their cost to the hub are printed.
"""

import sys
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, replace

import pytest

from contracts.protocol.phase import Phase
from deploy.consortium.consortium import Consortium
from deploy.consortium.deployed.consortium import DeployedConsortium, LocalDeployment
from deploy.consortium.deployed.hub import LocalHub
from deploy.consortium.deployed.report import DeploymentReport
from deploy.consortium.deployed.supervisor import contain_processes
from deploy.consortium.layout import RunLayout
from deploy.demo.profile import TINY
from deploy.demo.run import DemoOptions, run_demo
from tests.hostile.attack import ALL_ATTACKERS, attack
from tests.hostile.attempts import AttemptLog
from tests.hostile.target import ResourceUsage, Target
from tier_local.site.policy.egress import read_rows

pytestmark = pytest.mark.timeout(1_500)

TIMES = 3
MAX_MEMORY_MB, MAX_ROWS, MAX_GAS = 100, 2_000, 3_000_000
"""The hub's resource budget for the attacks, including the round that runs meanwhile."""
# So wide a tolerance that the noise of training never gets a proposal refused.
PROFILE = replace(TINY.with_privacy(), networks=("north", "south")).with_terms(
    min_seats=2, tolerance_micronats=2_000_000, training_s=600, committing_s=600
)


class AttackedDeployment(LocalDeployment):
    """A deployment that is attacked in the background, from the creation of its task on."""

    def start(
        self, consortium: Consortium, inner_backends: Mapping[str, str] | None = None
    ) -> DeployedConsortium:
        running, executor = super().start(consortium, inner_backends), ThreadPoolExecutor()
        self.attacks = executor.submit(self._attack)
        executor.shutdown(wait=False)
        return running

    def _attack(self) -> tuple[AttemptLog, ResourceUsage]:
        target = Target(self.layout, self.hub.addresses.hub_url)
        before = target.resource_usage()
        assert before.memory_mb > 0, "the hub's processes were not found"
        self.hub.supervisor.wait_for(lambda: any(self.hub.client.tasks()), "the task", 300)
        log = attack(target, ALL_ATTACKERS, TIMES)
        return log, target.resource_usage() - before


@dataclass(frozen=True)
class Outcome:
    """A finished run whose hub is still up, the attempts on it, and what they cost the hub."""

    hub: LocalHub
    report: DeploymentReport
    log: AttemptLog
    cost: ResourceUsage


@pytest.fixture(scope="module")
def outcome(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Outcome]:
    folder = tmp_path_factory.mktemp("attacked")
    # The hub and the standing jobs stay up if the round ends before the attacks do.
    with contain_processes(), closing(AttackedDeployment(RunLayout(folder / "run"), proxy=True)) as demo:
        run_demo(PROFILE, DemoOptions(folder / "models"), demo)
        report = DeploymentReport.load(demo.layout.report)
        yield Outcome(demo.hub, report, *demo.attacks.result())


def test_the_round_is_final_and_verified(outcome: Outcome) -> None:
    (closed,) = outcome.report.rounds
    assert (closed.phase, outcome.report.verified) == (Phase.FINAL, True)
    assert [each.standing for each in closed.proposals] == ["accepted"] * len(PROFILE.networks)


def test_every_attempt_is_refused_and_costs_the_hub_little(
    outcome: Outcome, capsys: pytest.CaptureFixture[str]
) -> None:
    with capsys.disabled():
        sys.stdout.write("\n".join(("", *outcome.log.lines(), str(outcome.cost), "")))
    assert outcome.log.succeeded == []
    assert outcome.cost.memory_mb < MAX_MEMORY_MB
    assert outcome.cost.rows < MAX_ROWS
    assert outcome.cost.gas < MAX_GAS


def test_only_sums_are_unmasked_and_the_epsilon_reaches_the_model_card(outcome: Outcome) -> None:
    hub = outcome.hub
    entries = [row.entry for row in read_rows(hub.layout.network("north") / "hospital-1/state")]
    sums = [each.use for each in entries if each.kind == "unmasking"]
    assert sums == ["train"] * 4, "two refits; the vote is on probe records"
    spent = max(each.task_total.epsilon for each in entries if each.kind == "privacy")
    (model,) = hub.client.models()
    assert 7 < spent < 8
    hub.supervisor.wait_for(
        lambda: f"{spent:g} | record" in hub.client.model_card(model.digest), "the ε", 120
    )
