"""The keys, settings and policies that the demo writes for its networks."""

import os
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from collegium.common.system.settings_file import render_toml
from deploy.consortium.deployed.consortium import DeployedConsortium, InnerMode, build_network_table
from deploy.consortium.deployed.hosts import Host, Hosts
from deploy.consortium.layout import RunLayout
from tests.support.consortium import SPEC, create_consortium
from tests.support.local_policies import make_private, make_spec
from tier_local.common.network import Network
from tier_local.common.rules import Rule
from tier_local.messages import JOB_KIND_LABELS
from tier_local.site.policy.schema import Dataset, find_refusals, read_policy
from tier_local.site.simulated import DEFAULT_APPROVAL, approve_simulated_task, create_simulated_hospital


class CommandsDouble:
    """Records the commands."""

    def __init__(self) -> None:
        self.ran: list[list[str]] = []

    def run(self, name: str, command: list[Any], *, timeout_s: float, host: Host) -> str:
        """Pretend."""
        self.ran.append(host.command(command))
        return ""


def test_networks_sign_in_with_their_own_keys(tmp_path: Path) -> None:
    commands, layout = CommandsDouble(), RunLayout(tmp_path)
    hub = Mock(supervisor=commands, layout=layout)
    hosts = Hosts(networks={"two": Host("192.0.2.2", ("on", "two"))})
    DeployedConsortium(Mock(training_folders=["one", "two"]), hub, {}, hosts, Mock()).approve_task(1)
    configs = [ran[ran.index("--config") + 1] for ran in commands.ran]
    assert configs == [str(layout.network(name) / "node.toml") for name in ("one", "two")]
    assert [ran[:2] == ["on", "two"] for ran in commands.ran] == [False, True]
    assert not any("--token-file" in ran for ran in commands.ran), "no token of the consortium's"


def make_network(layout: RunLayout, inner: InnerMode) -> Network:
    """The network ``one`` as the demo makes it, under a umask that lets the group write."""
    old_mask = os.umask(0o002)
    try:
        consortium = create_consortium(layout, ["one"])
    finally:
        os.umask(old_mask)
    table = build_network_table(consortium, "one", inner)
    deployed = {} if inner is InnerMode.SIMULATOR else {"environment": "production", "admin_kit": "admin"}
    file = layout.node_settings("one")
    file.write_text("[network]\n" + render_toml(Network, {"name": "one", **table, **deployed}))
    return Network.read(file)


def test_hospitals_get_policies_that_permit_their_own_records(tmp_path: Path) -> None:
    network = make_network(RunLayout(tmp_path), InnerMode.SIMULATOR)
    assert network.environment == "simulator"
    assert len(network.sites) > 1
    for site in network.sites:
        assert site.policy_file is not None
        policy = read_policy(site.policy_file)
        assert (policy.site, policy.get_dataset("default").privacy_waived) == (site.name, True)
        for use in JOB_KIND_LABELS:
            assert list(find_refusals(policy, SPEC, use, 0)) == []
            assert [each.rule for each in find_refusals(policy, make_spec(), use, 0)] == [Rule.TASKS]


@pytest.mark.parametrize(
    ("privacy", "dataset"),
    [
        ({"unit": "patient"}, Dataset()),
        ({"unit": "record"}, Dataset(one_row_per_person=True)),
        ({"unit": "patient", "epsilon": 9}, Dataset(privacy_waived=True)),
    ],
)
def test_a_simulated_hospital_declares_only_what_a_private_task_needs(
    tmp_path: Path, privacy: dict[str, Any], dataset: Dataset
) -> None:
    spec = make_private(make_spec(), **privacy)
    policy = read_policy(create_simulated_hospital(tmp_path, "north", tmp_path, spec).policy_file)
    assert policy.get_dataset("default") == dataset
    assert not list(find_refusals(policy, spec, "train", 0))


@pytest.mark.parametrize(("terms", "rounds"), [({"rounds": 1}, 5), ({"rounds": 7}, 7)])
def test_hospitals_grant_more_than_the_default_only_for_the_rounds_of_the_terms(
    tmp_path: Path, terms: dict[str, int], rounds: int
) -> None:
    for policy in create_consortium(RunLayout(tmp_path), ["one"], **terms).read_policies("one").values():
        grant = policy.grants[SPEC.digest]
        assert (grant.rounds, grant.uses, grant.outside_weights) == (
            rounds,
            ("train", "evaluate", "statistics", "validate"),
            ("base-model",),
        )


def test_a_second_task_leaves_the_policies_digests_unchanged(tmp_path: Path) -> None:
    layout, second = RunLayout(tmp_path), make_spec()
    for site in make_network(layout, InnerMode.DEPLOYED).sites:
        approve_simulated_task(file := layout.policy_file("one", site.name), second, DEFAULT_APPROVAL)
        policy = read_policy(file)
        assert (tuple(policy.grants), policy.digest) == ((SPEC.digest, second.digest), site.policy_digest)


def test_a_deployed_network_knows_its_hospitals_by_name_and_policy_alone(tmp_path: Path) -> None:
    layout = RunLayout(tmp_path)
    network = make_network(layout, InnerMode.DEPLOYED)
    assert network.environment == "production"
    for site in network.sites:
        assert (site.data_folder, site.policy_file, site.state_folder) == (None, None, None)
        assert site.policy_digest == read_policy(layout.policy_file("one", site.name)).digest
