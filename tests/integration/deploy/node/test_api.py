"""A node's membership endpoints. `tests/e2e/test_operator_guide.py` covers those that need hub and chain."""

import time
from pathlib import Path

import pytest

from collegium.common.system.api_settings import ApiSettings
from contracts.api.lifecycle import Offer, Party, Wait, WaitCause
from deploy.node.api import API
from deploy.node.units import render_node_units
from tests.support.node_settings import set_settings
from tests.support.operator_api import open_client
from tests.unit.tier_global.node.test_node_files import CONFIG
from tier_global.flower.supernode.supervisor import single_instance_lock
from tier_global.node.config import NodeConfig
from tier_global.node.lifecycle import TaskList, TrackedTask
from tier_global.signer.unix_socket import listen
from tier_local.common.network import Network
from tier_local.nvflare.provisioning.members import edit_members, read_members


@pytest.fixture
def file(tmp_path: Path) -> Path:
    network = {
        "name": "aurora",
        "environment": "production",
        "admin_kit": "admin",
        "sites": [{"name": "north"}],
    }
    file = set_settings(tmp_path / "node.toml", **CONFIG, server_kit="server", network=network)
    file.write_text("# The operator's comment\n" + file.read_text())
    with edit_members(tmp_path / "members") as members:
        members |= {"north": "1" * 64, "unlisted": "2" * 64}
    return file


def test_hospitals_are_added_and_removed(file: Path) -> None:
    client, digest = open_client(API, file), "0x" + "a" * 64
    client.put("/v1/hospitals/south", json={"policy_digest": digest}).raise_for_status()
    client.put("/v1/hospitals/south", json={}).raise_for_status()
    statuses = [client.delete(f"/v1/hospitals/{name}").status_code for name in ("north", "unlisted", "north")]
    assert statuses == [204, 204, 404]
    assert [(site.name, site.policy_digest) for site in Network.read(file).sites] == [("south", digest)]
    assert read_members(file.with_name("members")) == {}
    assert file.read_text().startswith("# The operator's comment")


def test_a_life_cycle_needs_no_chain(file: Path) -> None:
    wait = Wait(party="chain", cause="not_connected", since_unix_s=1)
    offer = Offer(spec_digest="0x" + "a" * 64, task=1, round=3, waits=(wait,))
    (state_folder := NodeConfig.load(file).state_folder).mkdir(exist_ok=True)
    tracked = TrackedTask(offer=offer, decision="ready", since_unix_s=1)
    TaskList(tasks=[tracked], updated_unix_s=int(time.time())).write(state_folder)
    client = open_client(API, file)

    with single_instance_lock(NodeConfig.load(file)):
        shown = client.get("/v1/tasks/1/lifecycle").json()

    assert (shown["state"], shown["round"], shown["waits"]) == ("in_round", 3, [wait.model_dump()])
    assert client.get("/v1/tasks/2/lifecycle").status_code == 404


@pytest.mark.parametrize(
    ("party", "cause", "expected"),
    [
        ("chain", "not_connected", {"chain_unreachable"}),
        ("hub", "not_connected", {"hub_unreachable"}),
        ("hub", "failed", set()),
        ("hospital", "not_connected", set()),
    ],
)
def test_a_running_node_is_not_ready_without_its_chain_or_hub(
    tmp_path: Path, party: Party, cause: WaitCause, expected: set[str]
) -> None:
    network = {"name": "aurora", "sites": [{"name": "north", "data_folder": "north"}], "model_cache": "m"}
    config = NodeConfig.load(set_settings(tmp_path / "node.toml", **CONFIG, network=network))
    config.state_folder.mkdir(exist_ok=True)
    waits = (Wait(party=party, cause=cause, since_unix_s=1),)
    offer = Offer(spec_digest="0x" + "a" * 64, task=1)
    tracked = TrackedTask(offer=offer, decision="ready", since_unix_s=1, own_waits=waits)
    TaskList(tasks=[tracked], updated_unix_s=int(time.time())).write(config.state_folder)
    client = open_client(API, config.file)

    with single_instance_lock(config):
        response = client.get("/readyz")

    assert (response.status_code, set(response.json()["problems"])) == (503 if expected else 200, expected)
    assert client.get("/readyz").json()["problems"] == ["not_running"]


def test_a_running_node_is_not_ready_without_its_signer(tmp_path):
    network = {"name": "aurora", "sites": [{"name": "north", "data_folder": "north"}], "model_cache": "m"}
    settings = CONFIG | {"signer_socket": "signer/socket", "network": network}
    config = NodeConfig.load(set_settings(tmp_path / "node.toml", **settings))
    config.state_folder.mkdir(exist_ok=True)
    client = open_client(API, config.file)
    with single_instance_lock(config):
        with listen(config.signer_socket):
            assert client.get("/readyz").status_code == 200
        assert client.get("/readyz").json()["problems"] == ["signer_not_running"]


def test_last_hospital_stays_listed_but_loses_its_key(file: Path) -> None:
    assert open_client(API, file).delete("/v1/hospitals/north").json()["code"] == "too_few_hospitals"
    assert "north" not in read_members(file.with_name("members"))
    assert len(Network.read(file).sites) == 1


@pytest.mark.parametrize(("port", "privileged"), [(443, ["collegium-server.service"]), (8102, [])])
def test_only_a_server_on_a_low_port_gets_a_capability(file: Path, port: int, privileged: list[str]) -> None:
    config = NodeConfig.load(file).model_copy(
        update={"server_kit": file.parent, "api": ApiSettings(port=8111)}
    )
    units = render_node_units(file, config, port)
    assert [name for name, text in units.items() if "AmbientCapabilities=CAP_NET_BIND" in text] == privileged


def test_only_the_signers_unit_sees_the_keys_and_the_server_has_a_memory_limit(file: Path) -> None:
    home = file.parent
    config = NodeConfig.load(file).model_copy(
        update={"server_kit": home / "kit", "signer_socket": home / "s"}
    )
    config.server_kit.mkdir()
    units = render_node_units(file, config, None)
    node, signer, server = (units[f"collegium-{name}.service"] for name in ("node", "signer", "server"))
    assert ("--only=signer" in signer, "--only=signer" in node) == (True, False)
    for hidden in (f"-{config.key_file}", f"-{home}/signing-keys", "PrivateUsers=true"):
        assert (hidden in node, hidden in signer) == (True, False)
    assert "MemoryMax=" in server
