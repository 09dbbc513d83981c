"""One round through NVFlare, Flower, the hub and the chain gives the same model and votes as in process.

No rule is relaxed. The same daemons also serve the task's statistics and its model card.
"""

from contextlib import closing
from pathlib import Path

import pytest

import collegium
from contracts.protocol.phase import Phase
from deploy.consortium.consortium import Consortium
from deploy.consortium.deployed.consortium import deploy_consortium
from deploy.consortium.deployed.hub import LocalHub
from deploy.consortium.deployed.services import BIN
from deploy.consortium.in_process import InProcessConsortium
from deploy.consortium.layout import RunLayout
from deploy.consortium.partition import write_partition
from deploy.demo.cli import approve_at_all_hospitals
from tests.support.kind_data import make_table
from tier_local.site.policy.approval import DEFAULT_USES
from tier_local.site.weights import RECOMPUTED_FOLDER

PARTITION = {
    "north": {"hospital-1": range(0, 1200, 4), "hospital-2": range(1, 1200, 4)},
    "south": {"hospital-1": range(2, 1200, 4)},
    "east": {"hospital-1": range(3, 1200, 4)},
}


def create_consortium(folder: Path) -> Consortium:
    rows, layout = make_table(1200), RunLayout(folder)
    task = collegium.draft(
        rows, kind="tabular-classification", rounds=1, private=False, model_cache=folder.parent / "models"
    ).update(name="risk", purpose="Tests a tabular task.")
    # The votes then depend on how each hospital's policy groups its records.
    task = task.update(data={"max_vote_examples": 20})
    folders = write_partition(task.check(rows), PARTITION, layout.data)
    return Consortium.create(task.build(layout.task), folders, layout, task.model_cache)


@pytest.mark.timeout(1800)
@pytest.mark.usefixtures("no_memory_limit")
def test_deployed_equals_in_process(tmp_path: Path) -> None:
    with closing(InProcessConsortium(create_consortium(tmp_path / "simulated"))) as in_process:
        (expected,) = in_process.play()
        validation = in_process.validate(expected.model)
    assert expected.phase is Phase.FINAL
    assert len({score for vote in expected.votes_micronats.values() for score in vote.values()}) > 3

    with deploy_consortium(consortium := create_consortium(tmp_path / "run")) as deployed:
        (actual,) = deployed.play()
        assert actual.model.digest == expected.model.digest
        assert actual.votes_micronats == expected.votes_micronats
        assert actual.standings == expected.standings
        assert actual.improvement_micronats == expected.improvement_micronats
        assert consortium.list_relaxed_rules() == []
        recomputed = consortium.layout.folder.glob(f"networks/*/*/state/{RECOMPUTED_FOLDER}/*")
        assert len(list(recomputed)) == 4, "each site has recomputed the initial adapter in its sandbox"

        client = deployed.hub.client
        deployed.hub.supervisor.wait_for(
            lambda: (found := client.validation(1)) and found.sites == 4, "the nodes to validate unasked", 300
        )
        assert client.validation(1).overall == validation.overall
        assert validation.overall.metrics["auroc"].low > 0.8

        check_initial_model(deployed.hub, consortium.task.spec.initial_adapter_digest)
        check_statistics(deployed.hub, consortium.task.spec.digest)
        auroc = validation.overall.metrics["auroc"].value
        assert f"auroc {auroc:.3f}" in client.model_card(actual.model.digest)

        approve_at_all_hospitals(consortium.layout, digest := consortium.task.spec.digest)
        for policy in consortium.read_policies("north").values():
            assert (policy.grants[digest].uses, policy.grants[digest].outside_weights) == (DEFAULT_USES, ())


def check_initial_model(hub: LocalHub, digest: str) -> None:
    command = [BIN / "collegium", "node", "validate", "1", "--round=0"]
    hub.supervisor.run("validate", [*command, "--config", hub.layout.node_settings("north")], timeout_s=600)
    found = hub.client.validation(1, digest)
    assert (found.model_digest, found.sites) == (digest, 2)


def check_statistics(hub: LocalHub, spec_digest: str) -> None:
    hub.run_command("submit", "--template", str(hub.layout.task))
    command = [BIN / "collegium", "node", "statistics", spec_digest]
    hub.supervisor.run("statistics", [*command, "--config", hub.layout.node_settings("north")], timeout_s=600)
    (reported,) = hub.client.statistics(spec_digest)
    assert (reported.statistics.sites, reported.statistics.labels) == (2, {"no": 360, "yes": 240})
