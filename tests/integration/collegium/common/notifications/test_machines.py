"""A hospital's and a node's API send notices and export waits."""

import json
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families
from typer.testing import CliRunner

from collegium.common.machine.api.app import MachineApi
from collegium.common.notifications.notices import list_task_notices
from collegium.common.system.api_settings import build_api_command
from contracts.api.lifecycle import Offer, Wait
from deploy.consortium.deployed.ports import reserve_port
from deploy.node import api as node_api
from deploy.node import cli as node_cli
from tests.support.flower_rig import until
from tests.support.node_settings import set_settings
from tests.support.notification_receivers import SECRET, Receivers, receive_notifications
from tests.support.operator_api import open_client
from tests.unit.tier_global.node.test_node_files import CONFIG
from tests.unit.tier_local.site.test_offers import SPEC, Network
from tier_global.errors import SetupError
from tier_global.node.config import NodeConfig
from tier_global.node.lifecycle import TaskList, TrackedTask
from tier_local.hospital import api as hospital_api
from tier_local.hospital import cli as hospital_cli
from tier_local.site.final_models import FINAL_MODELS_FOLDER


@pytest.fixture
def receivers() -> Iterator[Receivers]:
    with receive_notifications() as running:
        yield running


def list_notice_keys(api: MachineApi, file: Path, after_s: int) -> list[str]:
    return [each.key for each in list_task_notices(api.read_tasks(file), time.time() + after_s, 300)]


def scrape_waits(api: MachineApi, file: Path) -> dict[str, float]:
    families = text_string_to_metric_families(open_client(api, file).get("/metrics").text)
    (waits,) = (each for each in families if each.name == "collegium_task_wait_seconds")
    return {"{task} {party} {name} {cause}".format(**each.labels): each.value for each in waits.samples}


def test_a_hospital_hears_of_an_offer_its_obstacle_and_the_model(tmp_path: Path) -> None:
    network, file, api = Network(tmp_path), tmp_path / "hospital.toml", hospital_api.API
    network.offer()
    (offer,) = list_notice_keys(api, file, 0)
    assert list_notice_keys(api, file, 301) == [offer], "no reminder of its own decision"
    assert scrape_waits(api, file).keys() == {"1 hospital one decision"}
    network.approve()
    assert list_notice_keys(api, file, 0) == [], "its staff are still at work"
    (obstacle,) = list_notice_keys(api, file, 301)
    assert "no_records" in obstacle
    network.offer(is_over=True)
    assert list_notice_keys(api, file, 301) == []
    (folder := network.hospital.settings.state_folder / FINAL_MODELS_FOLDER).mkdir()
    (folder / f"{SPEC.digest}.safetensors").touch()
    (model,) = list_notice_keys(api, file, 0)
    assert model != offer


@pytest.mark.usefixtures("forks")
def test_the_sandboxed_api_sends_each_notice_once_across_restarts(
    tmp_path: Path, receivers: Receivers
) -> None:
    network, file = Network(tmp_path), tmp_path / "hospital.toml"
    network.offer()
    set_settings(file, api={"port": reserve_port()}, notify=[receivers.webhook_url])
    command = build_api_command("tier_local.hospital.api", file)
    with subprocess.Popen(command) as process:
        try:
            until(lambda: receivers.webhooks, 120, "the webhook")
            # Its supervisor restarts it with the new settings.
            set_settings(file, notify=[receivers.webhook_url, receivers.mail_url])
            process.wait(60)
        finally:
            process.kill()
    with subprocess.Popen(command) as process:
        try:
            until(lambda: receivers.mails, 120, "the e-mail")
        finally:
            process.kill()
    (line,) = receivers.lines
    assert SPEC.name in line
    assert line in receivers.mails[0]["Subject"]
    receivers.status = 500
    done = CliRunner().invoke(hospital_cli.app, ["doctor", "--notify", "--config", str(file), "--json"])
    checks = json.loads(done.stdout)["data"]["checks"]
    assert [each["state"] for each in checks if each["name"] == "notify"] == ["failed", "ok"]
    assert (done.exit_code, SECRET in done.output) == (1, False)


def test_a_node_hears_of_a_task_to_decide_and_of_waits(tmp_path: Path, receivers: Receivers) -> None:
    network = {"name": "aurora", "environment": "production", "admin_kit": "a", "sites": [{"name": "north"}]}
    file = set_settings(tmp_path / "node.toml", **CONFIG, network=network, notify=[receivers.webhook_url])
    with pytest.raises(SetupError, match="api"):
        NodeConfig.load(file)
    config, now_unix_s = NodeConfig.load(set_settings(file, api={"port": 8111})), int(time.time())
    assert SECRET not in repr(config)
    waits = tuple(
        Wait(party="network", name=name, cause="decision", since_unix_s=now_unix_s - 100)
        for name in ("aurora", "borealis", "borealis")
    )
    offer = Offer(spec_digest=SPEC.digest, task=7, waits=waits)
    config.state_folder.mkdir()
    task = TrackedTask(offer=offer, decision="offered", since_unix_s=now_unix_s)
    TaskList(tasks=[task], updated_unix_s=now_unix_s).write(config.state_folder)
    (turn,) = list_notice_keys(node_api.API, file, 0)
    (stuck,) = set(list_notice_keys(node_api.API, file, 200)) - {turn}
    assert "borealis" in stuck
    ages_s = scrape_waits(node_api.API, file)
    assert ages_s.keys() == {"7 network aurora decision", "7 network borealis decision"}
    assert min(ages_s.values()) >= 100
    CliRunner().invoke(node_cli.app, ["doctor", "--notify", "--config", str(file)], catch_exceptions=False)
    assert len(receivers.webhooks) == 1
