"""The hub's processes and the chain tests on EthereumJS, a client with its own EVM and transaction pool."""

import os
import subprocess
import sys

import pytest

from collegium.common.chain.provider_check import check_provider
from tests.chain.anvil import connect_external
from tests.compatibility.ethereumjs_node import FUNDER_KEY, running_ethereumjs
from tests.integration.orchestrator.test_anvil import play_round, running_hub, start_task
from tests.support.paths import REPOSITORY

CHAIN_TESTS = ("deploy", "gas_allowance", "gas_prices", "lane")


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with running_ethereumjs(tmp_path_factory.mktemp("ethereumjs")) as running:
        yield running


@pytest.mark.usefixtures("forks")
def test_hub_deploys_and_finishes_a_task(url, tmp_path):
    with running_hub(tmp_path, connect_external(url, FUNDER_KEY)) as hub:
        findings = check_provider(url, hub.deployment, for_hub=True)
        problems = {each.name: each.state for each in findings if each.state != "ok"}
        assert problems == {"estimates": "note", "pending block": "note"}
        task, _ = start_task(hub, tmp_path)
        rounds = [play_round(hub, task, 1), play_round(hub, task, 2, kill=True)]
        assert [each["phase"] for each in rounds] == ["final", "final"]
        assert hub.get(f"/v1/tasks/{task}")["status"] == "finished"


def test_chain_tests_pass(url):
    environment = os.environ | {"COLLEGIUM_TEST_RPC_URL": url, "COLLEGIUM_TEST_KEY": FUNDER_KEY}
    # Those that need Anvil's own methods are skipped.
    environment.pop("COLLEGIUM_NO_SKIPS", None)
    command = [sys.executable, "-m", "pytest", *(f"tests/chain/test_{each}.py" for each in CHAIN_TESTS)]
    # EthereumJS estimates a call that reverts like any other, as the provider check reports.
    command.append("--deselect=tests/chain/test_lane.py::test_a_refused_call_names_the_custom_error")
    assert subprocess.call(command, cwd=REPOSITORY, env=environment, timeout=800) == 0
