"""A hub without an external chain: rounds, crashes, hostile requests, backups and rewritten history."""

import os
import re
import runpy
import shutil
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import httpx
import psutil
import pytest
from eth_account import Account
from web3 import HTTPProvider, Web3

from collegium.common.chain.client import Rpc
from collegium.common.chain.errors import RpcRejectedError
from collegium.common.cli.output import CommandError
from collegium.common.http.ca_bundle import CA_VARIABLE
from collegium.common.machine.units import COLLEGIUM_PROGRAM
from collegium.verify.checks import verify_task
from collegium.verify.deployed import describe_wrong_contracts
from collegium.verify.discovery import find_deployment
from contracts.api.lifecycle import NetworkTask, Participation
from contracts.protocol.deployment import BUILTIN_CHAIN_ID, InvalidDeploymentError
from contracts.protocol.governance_actions import Cancel
from contracts.protocol.invite import Invite
from contracts.protocol.messages import Opening
from contracts.protocol.phase import Phase
from deploy.consortium.deployed.ports import reserve_port
from deploy.hub.builtin_chain.gateway import MAX_REQUEST_BYTES, serve_chain
from deploy.hub.builtin_chain.journal import open_chain
from deploy.hub.builtin_chain.service import ensure_chain_runs
from deploy.hub.chain import check_chain
from deploy.hub.components import Component, listen_addresses
from deploy.hub.folders import journal_file
from deploy.hub.proxy import ProxySettings
from deploy.node.setup import NodeOptions, set_up_node
from orchestrator.chain.projection.lookups import chain_time_unix_s
from orchestrator.composition import open_database
from orchestrator.worker.loop import build_worker
from tests.chain.anvil import RICH_KEYS, Anvil, connect_external
from tests.chain.consortium import (
    COUNCIL_KEYS,
    MEMBERS,
    OUTSIDER,
    OUTSIDER_KEY,
    RELAYER_KEY,
    ChainConsortium,
    write_key,
)
from tests.chain.examples.test_check_round_web3 import SCRIPT
from tests.chain.hub_folder import COUNCIL, HubFolder
from tests.chain.provider import running_provider
from tests.chain.scripted_nodes import RoundScript
from tests.chain.test_validators_document import check_recipes, find_cast
from tests.support.backup_keys import RECIPIENT, write_identity
from tests.support.node_settings import set_settings
from tests.support.orchestrator_double_rig import ClockDouble
from tests.support.paths import REPOSITORY
from tests.support.programs import require_program
from tests.support.views import calldata
from tests.support.waiting import until
from tier_global.errors import ChainRewrittenError, ChainUnavailableError
from tier_global.node.config import NodeConfig
from tier_global.node.database import StoredProposal
from tier_global.node.factory import connect_chain, open_node_database, resolve_rpc_endpoint
from tier_global.node.transaction import answer_early_end
from tier_global.rounds.chain_view import ChainCheckpoint, JsonRpcChainView


class SelfMining(Anvil):
    def mine(self, blocks: int = 1) -> None:
        until(lambda: not Rpc(self.rpc_url).head()["transactions"])


@pytest.fixture(scope="module")
def new_hub(tmp_path_factory: pytest.TempPathFactory) -> HubFolder:
    port = reserve_port()
    hub = HubFolder(tmp_path_factory.mktemp("builtin") / "hub", SelfMining(f"http://127.0.0.1:{port}", 0))
    options = [each for each in hub.options() if "rpc-url" not in each and "confirmations" not in each]
    init = ("hub", "init", *options, *COUNCIL, f"--set=chain_port={port}")
    # The commands export their settings.
    with patch.dict(os.environ):
        for wrong in ("--set=confirmations=1", f"--randomness={MEMBERS[0]}", "--rpc-url=http://elsewhere"):
            hub.run_failing(2, *init, wrong)
        for treasury in ("--token", "--test-token-holder"):
            code, response = hub.invoke(*init, treasury, MEMBERS[0])
            assert (code, response["error"]["code"]) == (2, "bad_money")
        assert not hub.config.exists()
        hub.run(*init)
        assert hub.run(*init)["created"] == []
    return hub


@pytest.fixture
def hub(new_hub: HubFolder, tmp_path: Path) -> Iterator[HubFolder]:
    with patch.dict(os.environ):
        yield HubFolder(shutil.copytree(new_hub.folder, tmp_path / "hub"), new_hub.anvil)


def sign_transfer(key: str = COUNCIL_KEYS[0], **changes: Any) -> str:
    fields = {"chainId": BUILTIN_CHAIN_ID, "nonce": 0, "to": MEMBERS[1], "gas": 21_000, "gasPrice": 10**10}
    return "0x" + bytes(Account.sign_transaction(fields | changes, key).raw_transaction).hex()


def accepts_connections(address: tuple[str, int]) -> bool:
    with socket.socket() as connection:
        connection.settimeout(5)
        return connection.connect_ex(address) == 0


@contextmanager
def running(command: list[str], address: tuple[str, int]) -> Iterator[psutil.Process]:
    with subprocess.Popen(command) as process:
        try:
            until(lambda: accepts_connections(address), timeout_s=60)
            yield psutil.Process(process.pid)
        finally:
            process.terminate()


def test_round_survives_a_kill_and_deadlines_pass_without_blocks(
    hub: HubFolder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rpc, journal = Rpc(hub.anvil.rpc_url), journal_file(hub.settings)
    start = [str(COLLEGIUM_PROGRAM), "hub", "start", "--only=chain", f"--config={hub.config}"]
    with running(start, listen_addresses(hub.settings)[Component.CHAIN]) as process:
        (anvil,) = process.children()
        (listener,) = anvil.net_connections("tcp")
        host, port = tuple(listener.laddr)
        assert not any(accepts_connections((each, port)) for each in (host, "127.0.0.1"))
        connect_external(hub.anvil.rpc_url, COUNCIL_KEYS[0])
        consortium = ChainConsortium.deploy(hub.anvil, tmp_path)
        task = consortium.create_task()
        consortium.play_round(task)
        consortium.open_round(task)
        head = rpc.head()
        process.kill()
    until(lambda: not Path(f"/proc/{anvil.pid}/exe").exists())
    acknowledged = journal.read_bytes()
    journal.write_bytes(acknowledged + b'{"time_unix_s":17')

    with ensure_chain_runs(hub.settings):
        assert rpc.headers([int(head["number"], 16)]) == [head]
        assert consortium.phase(task, 1) is Phase.FINAL
        assert (
            verify_task(hub.anvil.rpc_url, consortium.artifacts.folder, consortium.deployment, task).wrong
            is None
        )
        assert not consortium.reader.is_due(task)
        later_unix_s = time.time() + 1_002
        monkeypatch.setattr(time, "time", lambda: later_unix_s)
        assert consortium.reader.is_due(task)
        assert journal.read_bytes() == acknowledged
        consortium.close_phase(task)
        assert consortium.phase(task, 2).closed


def test_validators_recipes_work_from_another_machine(hub: HubFolder, tmp_path: Path) -> None:
    with ensure_chain_runs(hub.settings), running_provider(hub.anvil.rpc_url) as proxy:
        # As nginx does. The gateway allows such a client less than the hub.
        proxy.client.headers["X-Forwarded-For"] = "192.0.2.1"
        consortium = ChainConsortium.deploy(connect_external(hub.anvil.rpc_url, COUNCIL_KEYS[0]), tmp_path)
        number = consortium.play_round(task := consortium.create_task())
        check_recipes(consortium, task, number, proxy.url)

        found = find_deployment([proxy.url], consortium.deployment.council)
        assert verify_task(proxy.url, consortium.artifacts.folder, found, task).ok

        assert Web3(HTTPProvider(proxy.url)).is_connected()
        (tmp_path / "deployment.json").write_bytes(found.to_json())
        model = consortium.artifacts.path(consortium.views.round(task, number).aggregate_digest)
        options = [f"--rpc-url={proxy.url}", f"--deployment={tmp_path}/deployment.json", f"--model={model}"]
        options += [
            f"--abi-folder={REPOSITORY}/contracts/evm/artifacts",
            f"--task={task}",
            f"--round={number}",
        ]
        with patch.object(sys, "argv", [str(SCRIPT), *options]):
            runpy.run_path(str(SCRIPT), run_name="__main__")

        send = ("send", OUTSIDER, "--value=7", f"--private-key={COUNCIL_KEYS[0]}", f"--rpc-url={proxy.url}")
        subprocess.run([find_cast(), *send], check=True, timeout=60)
        assert Rpc(proxy.url).request_int("eth_getBalance", OUTSIDER, "latest") == 7


def test_no_treasury_is_deployed(hub: HubFolder, tmp_path: Path) -> None:
    with ensure_chain_runs(hub.settings), pytest.raises(InvalidDeploymentError):
        ChainConsortium.deploy(hub.anvil, tmp_path, collateral=0)


def test_hub_keeps_time_while_the_chain_is_idle(hub: HubFolder) -> None:
    with open_chain(journal := journal_file(hub.settings)) as chain:
        chain.seal()
        before = journal.read_bytes()
        chain.seal()
    with ensure_chain_runs(hub.settings):
        assert {each.state for each in check_chain(hub.settings)} == {"ok"}
        indexer = build_worker(hub.settings.model_copy(update={"flower_home": None})).indexer
        with closing(open_database(hub.settings)) as database:
            indexer.database, indexer.clock = database, ClockDouble(int(time.time()) + 40 * 86_400)
            assert (indexer.run_once(), indexer.run_once()) == (True, False)
            with database.read() as unit:
                assert chain_time_unix_s(unit, indexer.clock) == indexer.clock.now_unix_s()
        hub.run("hub", "projection")
    assert journal.read_bytes() == before


def test_hostile_requests_change_nothing(hub: HubFolder) -> None:
    rpc, before = Rpc(hub.anvil.rpc_url), journal_file(hub.settings).read_bytes()
    endless = {"data": "0x5b5f56"}
    transactions = [
        *(sign_transfer(RICH_KEYS[0], gasPrice=price) for price in (0, 10**10)),
        *(sign_transfer(nonce=1), sign_transfer(chainId=1), sign_transfer(gas=10**9), "0x7ec0", "0x02c0"),
    ]
    requests: list[tuple[Any, ...]] = [
        ("anvil_setBalance", MEMBERS[0], "0x1"),
        *((method,) for method in ("evm_mine", "anvil_reset", "eth_accounts", "eth_call")),
        *((f"eth_send{kind}Transaction", {"from": MEMBERS[0]}) for kind in ("", "Unsigned")),
        ("eth_call", endless | {"gas": hex(1 << 60)}, "latest"),
        ("eth_call", {"to": MEMBERS[0]}, "latest", {}),
        ("eth_call", {"to": MEMBERS[0]}, "latest", []),
        ("eth_call", {"to": MEMBERS[0], "type": "0x7e", "mint": "0x1"}, "latest"),
        ("eth_feeHistory", "0x1", "latest", [50] * 11),
        ("eth_getCode", '"]}{"method":"evm_mine"}'),
        *(("eth_sendRawTransaction", each) for each in transactions),
    ]
    with ensure_chain_runs(hub.settings), httpx.Client(trust_env=False) as client:
        for request in requests:
            with pytest.raises(RpcRejectedError):
                rpc.request(*request)
        url, allowed = hub.anvil.rpc_url, {"method": "eth_chainId"}
        assert "error" in client.post(url, json={"method": "eth_call", "params": [endless]}).json()
        assert "error" in client.post(url, json=[allowed, {"method": "evm_mine"}]).json()[1]
        assert "error" in client.post(url, json=[allowed] * 101).json()
        assert "error" in client.post(url, content=b"[" * 100_000).json()
        assert journal_file(hub.settings).read_bytes() == before
        rpc.request("eth_sendRawTransaction", sign_transfer())
        assert len(rpc.head()["transactions"]) == 1


@pytest.mark.system
def test_proxy_serves_the_chain(hub: HubFolder, tmp_path: Path) -> None:
    require_program("nginx")
    settings = hub.settings
    (proxy := ProxySettings.from_settings(settings)).write()
    url, trust = f"{settings.public_url}/v1/rpc", ssl.create_default_context(cafile=settings.ca_file)
    with (
        ensure_chain_runs(settings),
        running(proxy.command(), settings.proxy_address),
        httpx.Client(verify=trust, trust_env=False) as client,
    ):
        assert client.post(url, json={"method": "eth_chainId"}).json()["result"] == hex(BUILTIN_CHAIN_ID)
        assert client.get(url).status_code == 403
        assert client.post(url, content=bytes(MAX_REQUEST_BYTES + 1)).status_code == 413
        for call in ({"data": "0x00"}, {"to": None}, {"to": f"0x{4:040x}"}, {"to": f"{4:040x}"}):
            request = {"method": "eth_call", "params": [call]}
            assert "error" in client.post(url, json=request, headers={"X-Forwarded-For": ""}).json()
            assert "result" in client.post(hub.anvil.rpc_url, json=request).json()

        # The guide's variables make a validator's tools trust the hub's CA.
        os.environ.update(dict.fromkeys(("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE"), str(settings.ca_file)))
        subprocess.run([find_cast(), "chain-id", f"--rpc-url={url}"], check=True, timeout=60)
        assert Web3(HTTPProvider(url)).is_connected()
        del os.environ["SSL_CERT_FILE"]

        # A node trusts the hub's CA for this endpoint, and for no other.
        os.environ.pop(CA_VARIABLE, None)
        invite = Invite(
            network="north",
            secret="s" * 43,
            hub_url=str(settings.public_url),
            hub_ca=Path(str(settings.ca_file)).read_text(),
            deployment=settings.deployment(),
        )
        (home := tmp_path / "node").mkdir()
        site = {"name": "one", "data_folder": "a", "policy_file": "b", "state_folder": "c"}
        network = {"sites": [site], "model_cache": "models"}
        with (
            patch("deploy.node.setup._enrol", side_effect=NotImplementedError),
            pytest.raises(NotImplementedError),
        ):
            set_up_node(home, invite, NodeOptions(rpc_url=url, network=network, server=None), None)
        config = NodeConfig.load(home / "node.toml")
        assert config.ca_file is None
        assert describe_wrong_contracts(resolve_rpc_endpoint(config), invite.deployment) is None
        with pytest.raises(ChainUnavailableError):
            connect_chain(config.model_copy(update={"hub_url": "https://elsewhere"})).node(MEMBERS[0])


@pytest.mark.system
def test_only_a_nodes_calls_in_a_round_are_free(hub: HubFolder, tmp_path: Path) -> None:
    require_program("nginx")
    settings, journal = hub.settings, journal_file(hub.settings)
    (proxy := ProxySettings.from_settings(settings)).write()
    with ensure_chain_runs(settings), running(proxy.command(), settings.proxy_address):
        consortium = ChainConsortium.deploy(connect_external(hub.anvil.rpc_url, COUNCIL_KEYS[0]), tmp_path)
        settings.deployment_file.write_bytes(consortium.deployment.to_json())
        task = consortium.create_task()
        consortium.request_round(task)
        # The chain's service would mine the seed's block.
        consortium.transact(OUTSIDER, b"")
        consortium.advance(task)
        node = (state := consortium.views.round(task, 1)).proposers[0]
        consortium.submit_phase(task, RoundScript(silent_proposers=[node]))
        consortium.send("Rounds", "announceEarlyEnd", task, 1, Phase.TRAINING, key=RELAYER_KEY)
        key, rounds = consortium.nodes[node].key, consortium.deployment.rounds
        file = set_settings(
            tmp_path / "node.toml",
            address=node,
            rpc_url=f"{settings.public_url}/v1/rpc",
            hub_url=settings.public_url,
            hub_ca_file=str(settings.ca_file),
            key_file=str(write_key(tmp_path / "node.key", key)),
            deployment_file=str(settings.deployment_file),
            allowed_bundles=[state.parent_digest],
            network={"name": "north"},
        )
        chain = connect_chain(config := NodeConfig.load(file))
        keep = calldata("Rounds", "keepDeadline", task, 1, Phase.TRAINING, node)

        def assert_refused(sender_key: str = key, **changes: Any) -> None:
            before, fields = journal.read_bytes(), {"to": rounds, "data": keep, "gas": 10**6, "gasPrice": 0}
            with pytest.raises(RpcRejectedError):
                chain.rpc.request("eth_sendRawTransaction", sign_transfer(sender_key, **fields | changes))
            assert journal.read_bytes() == before

        assert_refused(OUTSIDER_KEY)
        assert_refused(to=OUTSIDER)
        assert_refused(to=b"")
        assert_refused(data=calldata("Rounds", "relay", [calldata("Rounds", "advance", task)]))
        assert_refused(data=keep + bytes(2_048))
        assert_refused(gas=30_000)
        assert_refused(nonce=1)

        hospitals = {"north": Participation(decision="ready", since_unix_s=0)}
        report = NetworkTask(
            spec_digest=state.parent_digest, task=task, decision="ready", hospitals=hospitals
        )
        assert answer_early_end(config, chain, task, report) is not None
        assert chain.read(int, "Rounds", "earliestEndOf", task) > state.deadline_unix_s
        assert_refused(nonce=1)

        digests = dict.fromkeys(("adapter_digest", "report_digest"), consortium.artifacts.store(b"adapter"))
        opening = Opening.parse({"node": node, "task": task, "round": 1, "context": state.context} | digests)
        with open_node_database(config) as database:
            database.store(StoredProposal(opening=opening, report="", seconds={}), task, 1, state.context)
        assert answer_early_end(config, chain, task, report) is not None
        assert chain.round(task, 1).awaited == ()
        head = chain.rpc.head()
    with ensure_chain_runs(settings):
        assert Rpc(hub.anvil.rpc_url).head() == head


@pytest.mark.system
def test_busy_outsider_delays_neither_members_nor_the_hub(
    hub: HubFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    require_program("nginx")
    monkeypatch.setattr("deploy.hub.builtin_chain.gateway._MAX_QUEUE_S", 0)
    settings, outsiders, members = hub.settings, ["127.0.0.2", "127.0.0.3"], ["127.0.0.4", "127.0.0.5"]
    (proxy := ProxySettings.from_settings(settings)).write()
    (addresses := proxy.superlink_nodes / ".addresses").mkdir(parents=True)
    for address in members:
        (addresses / address).touch()

    def post(method: str, address: str | None) -> Any:
        url = f"https://127.0.0.1:{settings.proxy_address[1]}/v1/rpc" if address else hub.anvil.rpc_url
        transport = httpx.HTTPTransport(verify=False, local_address=address)
        with httpx.Client(transport=transport, timeout=60) as client:
            return client.post(url, json={"method": method}, headers={"Collegium-Member": "1"}).json()

    def read(method: str) -> dict[str, object]:
        meanwhile = (*outsiders, *members, None) if method == "eth_getLogs" else ()
        return {"result": [each for each in meanwhile if "result" not in post("eth_chainId", each)]}

    with serve_chain(Mock(read=read), settings.chain_port), running(proxy.command(), settings.proxy_address):
        assert post("eth_getLogs", outsiders[0])["result"] == outsiders
        assert post("eth_getLogs", members[0])["result"] == members[:1]


def test_outsiders_leave_the_chain_idle_for_as_long_as_they_use_it() -> None:
    port, calls = reserve_port(), []

    def read(_method: str) -> dict[str, object]:
        start_s = time.monotonic()
        time.sleep(0.05)
        calls.append((start_s, time.monotonic()))
        return {"result": []}

    def post(number: int) -> None:
        batch, headers = [{"method": "eth_getLogs"}] * 2, {"X-Forwarded-For": f"192.0.2.{number}"}
        client.post(f"http://127.0.0.1:{port}", json=batch, headers=headers)

    with (
        serve_chain(Mock(read=read), port),
        httpx.Client(trust_env=False) as client,
        ThreadPoolExecutor(3) as pool,
    ):
        list(pool.map(post, range(3)))
    assert len(calls) > 2
    assert all(later - end >= end - start for (start, end), (later, _) in pairwise(sorted(calls)))


def test_block_that_cannot_be_saved_is_never_shown(hub: HubFolder) -> None:
    with open_chain(journal_file(hub.settings)) as chain:
        with patch("os.fsync", side_effect=OSError("full")), pytest.raises(OSError, match="full"):
            chain.send(sign_transfer())
        with pytest.raises(OSError, match="full"):
            chain.read("eth_blockNumber")


def test_journal_is_refused_if_in_use_or_damaged(hub: HubFolder) -> None:
    journal = journal_file(hub.settings)
    with open_chain(journal), pytest.raises(CommandError) as in_use, open_chain(journal):
        pass
    lines = journal.read_bytes().splitlines(keepends=True)
    journal.write_bytes(b"".join(lines[:2] + lines[3:]))
    with pytest.raises(CommandError) as damaged, open_chain(journal):
        pass
    assert (in_use.value.code, damaged.value.code) == ("hub_runs", "damaged_chain")


def test_restore_names_the_open_tasks_of_a_chain_that_may_lack_blocks(hub, tmp_path):
    restore = ("hub", "restore", tmp_path / "data", "--identity", write_identity(tmp_path))
    with ensure_chain_runs(hub.settings):
        connect_external(hub.anvil.rpc_url, COUNCIL_KEYS[0])
        consortium = ChainConsortium.deploy(hub.anvil, tmp_path)
        consortium.execute_action(Cancel(task=consortium.create_task()))
        consortium.create_task()
        hub.settings.deployment_file.write_bytes(consortium.deployment.to_json())
        hub.run("hub", "backup", "--recipient", RECIPIENT, "--out", tmp_path / "data")
    assert "cancel_task" not in str(hub.run(*restore, "--replace"))
    shutil.rmtree(hub.folder)
    assert re.findall(r"cancel_task task=(\d+)", str(hub.run(*restore))) == ["2"]


def test_restore_keeps_later_blocks_and_nodes_notice_lost_ones(hub: HubFolder, tmp_path: Path) -> None:
    data, checkpoint = tmp_path / "data", ChainCheckpoint(tmp_path / "checkpoint")
    restore = ("hub", "restore", data, "--identity", write_identity(tmp_path))
    view = JsonRpcChainView(hub.anvil.rpc_url, hub.settings.deployment(), checkpoint=checkpoint)
    with ensure_chain_runs(hub.settings):
        hub.run("hub", "backup", "--recipient", RECIPIENT, "--out", data)
        saved_head = view.rpc.head()
        view.node(MEMBERS[0])
        view.rpc.request("eth_sendRawTransaction", sign_transfer())
        view.node(MEMBERS[0])
    hub.run(*restore, "--replace")
    hub.run("hub", "upgrade")
    with ensure_chain_runs(hub.settings):
        view.node(MEMBERS[0])

    shutil.rmtree(hub.folder)
    hub.run(*restore)
    with ensure_chain_runs(hub.settings):
        assert view.rpc.head() == saved_head
        # The new history is first shorter, then as long, then longer.
        for nonce in range(3):
            with pytest.raises(ChainRewrittenError):
                view.task(1)
            view.rpc.request("eth_sendRawTransaction", sign_transfer(nonce=nonce, value=1))
        checkpoint.file.unlink()
        view.node(MEMBERS[0])
