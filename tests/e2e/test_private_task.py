"""Differential privacy and secure aggregation through NVFlare, Flower, the hub and the chain."""

from dataclasses import replace
from pathlib import Path

import pytest

from collegium.common.system.processes import MARK_VARIABLE, ProcessTree
from deploy.consortium.deployed.consortium import LocalDeployment
from deploy.consortium.layout import RunLayout
from deploy.demo.profile import TINY
from deploy.demo.run import DemoOptions, run_demo
from tier_local.site.policy.egress import read_rows


@pytest.mark.slow
def test_a_private_round_is_verified_and_its_epsilon_reaches_the_model_card(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (layout := RunLayout(tmp_path / "run")).make()
    # So wide a tolerance that the votes' noise never refuses a proposal.
    profile = replace(TINY.with_privacy(), networks=("north", "south")).with_terms(
        min_seats=2, tolerance_micronats=2_000_000, training_s=600, committing_s=600
    )
    with ProcessTree(grace_seconds=5) as tree:
        monkeypatch.setenv(MARK_VARIABLE, tree.environment()[MARK_VARIABLE])
        demo = LocalDeployment(layout)
        try:
            run_demo(profile, DemoOptions(tmp_path / "models"), demo)
            entries = [row.entry for row in read_rows(layout.network("north") / "hospital-1/state")]
            sums = [each.use for each in entries if each.kind == "unmasking"]
            assert (sums.count("train"), "evaluate" in sums) == (4, True), "two refits, and the vote"
            spent = max(each.task_total.epsilon for each in entries if each.kind == "privacy")
            (model,) = demo.hub.client.models()
            assert 7 < spent < 8
            demo.hub.supervisor.wait_for(
                lambda: f"{spent:g} | record" in demo.hub.client.model_card(model.digest), "the ε", 120
            )
        finally:
            demo.hub.close()
