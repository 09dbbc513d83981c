"""``collegium verify --watch``, among hostile endpoints and stores."""

import json
import os
import re
import shlex
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families
from typer.testing import CliRunner

from collegium.common.notifications.destinations import Destination
from collegium.verify import cache, cli
from collegium.verify.adapters import AcceptedAdapter, ArtifactChecks
from collegium.verify.artifact_source import FolderArtifactSource
from collegium.verify.comparison import Comparison, MismatchError
from collegium.verify.errors import VerificationInputError
from collegium.verify.verdict import Checkpoint
from collegium.verify.watch import folder
from collegium.verify.watch.status import WatchStatus
from collegium.verify.watch.watcher import REVERIFY_INTERVAL_S, WatchConfig, Watcher
from contracts.adapter.manifest import Buffer
from contracts.digests import ZERO_DIGEST
from contracts.protocol.events import Approved
from contracts.protocol.governance_actions import CreateTask, VoidRound
from tests.chain.anvil import running_anvil
from tests.chain.consortium import APPEAL_S, COUNCIL_LINE, ChainConsortium
from tests.chain.mutations import with_events
from tests.chain.provider import InjectedRpcError, Provider, running_provider, tampering_proxy
from tests.chain.scripted_nodes import RoundScript
from tests.chain.test_validators_document import DOCUMENT
from tests.chain.test_verify import PINNED, changed, find_wrong_fact, read_facts
from tests.chain.test_verify_endpoint import FORGED_SCORE, endpoint
from tests.chain.test_verify_gaps import load_balancer, without_logs

TASK = 1
NOW = int(time.time())
DEAD = "http://127.0.0.1:1"
SOURCES = "--task 1 --deployment deployment.json"
WATCH = f"{SOURCES} --watch --signers signers.txt --folder watch --confirmations 0"


@pytest.fixture(scope="module")
def one_round(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ChainConsortium]:
    path = tmp_path_factory.mktemp("watched")
    with running_anvil(path / "anvil.log") as anvil:
        consortium = ChainConsortium.deploy(anvil, path)
        consortium.create_task(rounds=3, proposers=2, voters=3)
        play(consortium)
        yield consortium


@pytest.fixture
def consortium(
    one_round: ChainConsortium, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[ChainConsortium]:
    """A task with one final round; the working folder has a validator's files."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLLEGIUM_RPC_URL", one_round.anvil.rpc_url)
    monkeypatch.setenv("COLLEGIUM_ARTIFACT_FOLDER", str(one_round.artifacts.folder))
    Path("deployment.json").write_bytes(one_round.deployment.to_json())
    Path("signers.txt").write_text(COUNCIL_LINE)
    with one_round.restored():
        yield one_round


def play(consortium: ChainConsortium, **script: Any) -> None:
    consortium.play_round(TASK, RoundScript(**script))


@contextmanager
def watching(consortium: ChainConsortium, notify_url: str | None = None, **changes: Any) -> Iterator[Watcher]:
    source, at = FolderArtifactSource(consortium.artifacts.folder), consortium.deployment
    watched = WatchConfig(
        [consortium.anvil.rpc_url], source, at, TASK, PINNED, 0, 2 * REVERIFY_INTERVAL_S, 60
    )
    with folder.open_folder(Path("watch"), at, TASK) as opened:
        destination = Destination(notify_url.replace("http", "json"), 1) if notify_url else None
        yield Watcher(replace(watched, **changes), opened, destination, print)


def check(consortium: ChainConsortium, status: int = 200, **changes: Any) -> list[str]:
    """Run one check of a new watcher, and return the kinds of the alerts that it sends."""
    kinds = []

    def take(body: bytes) -> tuple[int, bytes]:
        kinds.extend(re.findall(r"^task 1, (\w+):", json.loads(body)["message"], re.M))
        return status, b""

    with endpoint(take) as url, watching(consortium, url, **changes) as watcher:
        watcher.check(NOW)
    return kinds


def verified() -> list[Checkpoint]:
    return WatchStatus.model_validate_json(Path("watch/status.json").read_bytes()).verified


def metric(name: str, suspect: str | None = None) -> float:
    (value,) = (
        sample.value
        for family in text_string_to_metric_families(Path("watch/metrics.prom").read_text())
        for sample in family.samples
        if (sample.name, sample.labels.get("suspect")) == (f"collegium_verify_{name}", suspect)
    )
    return value


def test_a_round_is_verified_when_confirmed_and_not_fetched_again_after_a_restart(
    consortium: ChainConsortium,
) -> None:
    fetched = []

    class Counting(FolderArtifactSource):
        def read(self, digest: str, *, max_bytes: int) -> Buffer | None:
            fetched.append(digest)
            return super().read(digest, max_bytes=max_bytes)

    assert check(consortium) == []
    with watching(consortium, source=Counting(consortium.artifacts.folder), confirmations=1) as watcher:
        consortium.anvil.mine()
        watcher.check(NOW)
        assert fetched == [consortium.specs[TASK].digest]
        play(consortium)
        closing = consortium.anvil.rpc("eth_getBlockByNumber", "latest", False)
        watcher.check(NOW)
        assert (len(verified()), len(fetched)) == (1, 1)
        consortium.anvil.mine()
        watcher.check(NOW)
        # The spec twice; the parent, two adapters, their reports and the aggregate.
        assert len(fetched) == 2 + 6
        watcher.check(NOW + REVERIFY_INTERVAL_S)
        assert fetched[8:] == fetched[:1]
        assert (metric("rounds"), metric("outage")) == (2, 0)
        watcher.check(NOW + 10 * REVERIFY_INTERVAL_S)
        assert "stalled" in str(watcher.status.outage)
    last = verified()[1]
    assert (last.block, last.block_hash) == (int(closing["number"], 16), closing["hash"])
    assert last.model_digest == consortium.views.round(TASK, 2).aggregate_digest


def test_a_reorganisation_and_a_wrong_round_raise_alerts(
    consortium: ChainConsortium,
) -> None:
    snapshot = consortium.anvil.rpc("evm_snapshot")
    play(consortium)
    with watching(consortium, DEAD) as watcher:
        watcher.check(NOW)
        first, _ = verified()
        consortium.anvil.rpc("evm_revert", snapshot)
        play(consortium, attested=dict.fromkeys(consortium.nodes, "0x" + "ba" * 32))
        watcher.check(NOW)
    assert verified() == [first]
    assert check(consortium, rpc_urls=[DEAD]) == ["reorganisation", "wrong", "outage"]
    assert (metric("wrong", "node"), metric("reorganisations_total"), metric("rounds")) == (1, 1, 1)
    result = CliRunner().invoke(cli.app, f"{WATCH} --exit-on-wrong")
    assert result.exit_code == 1
    assert re.search("WRONG: round 2:.*aggregate.*quorum", result.stdout)


@pytest.mark.parametrize("saw_forgery", [True, False])
def test_the_alert_clears_after_a_forged_round_is_voided(
    consortium: ChainConsortium, saw_forgery: bool
) -> None:
    play(consortium, attested=dict.fromkeys(consortium.nodes, "0x" + "ba" * 32))
    if saw_forgery:
        assert check(consortium) == ["wrong"]
    consortium.execute_action(VoidRound(task=TASK, round=2))
    play(consortium)

    assert check(consortium) == ["ok"] * saw_forgery
    assert [each.round for each in verified()] == [1, 3]


def test_forged_second_close_after_a_wrong_round_does_not_count(consortium: ChainConsortium) -> None:
    play(consortium, attested=dict.fromkeys(consortium.nodes, "0x" + "ba" * 32))

    def closes_round_1(request: dict[str, Any], result: Any) -> Any:
        if request["method"] == "eth_getLogs":
            result[-1]["topics"][2] = f"0x{1:064x}"
        return result

    with tampering_proxy(consortium.anvil.rpc_url, closes_round_1) as url:
        assert check(consortium, rpc_urls=[url]) == ["wrong"]
    assert [each.model_digest for each in verified()] == [consortium.views.round(TASK, 1).aggregate_digest]


def test_bad_store_prevents_verification_and_alerts_are_retried(consortium: ChainConsortium) -> None:
    adapter = consortium.artifacts.path(consortium.views.round(TASK, 1).proposals[0].adapter_digest)
    with changed(adapter, None):
        assert check(consortium, status=500) == ["outage"]
    assert (metric("outage"), metric("wrong", "store"), metric("unsent_alerts")) == (1, 0, 1)
    with changed(adapter, b"other bytes"):
        assert check(consortium) == ["outage", "wrong"]
        assert check(consortium) == []
    assert (verified(), metric("wrong", "store")) == ([], 1)
    assert check(consortium) == ["ok"]
    # An endpoint that is behind is no reorganisation.
    assert check(consortium, confirmations=1) == ["outage"]
    assert len(verified()) == 1


def test_watcher_survives_an_outage_with_backoff(consortium: ChainConsortium) -> None:
    waits: list[float] = []

    def busy(request: dict[str, Any], result: Any) -> Any:
        if len(waits) < 4:
            raise InjectedRpcError("busy \ud800")
        return result

    def wait(seconds: float) -> None:
        waits.append(seconds)
        if len(waits) == 5:
            raise KeyboardInterrupt

    with (
        tampering_proxy(consortium.anvil.rpc_url, busy) as url,
        watching(consortium, rpc_urls=[url]) as watcher,
        pytest.raises(KeyboardInterrupt),
    ):
        watcher.run(1, once=False, exit_on_wrong=True, wait=wait)
    assert (waits, len(verified())) == ([2, 4, 8, 8, 1], 1)


def test_lying_endpoint_cannot_undo_a_verified_round(consortium: ChainConsortium) -> None:
    check(consortium)
    (verdict,) = verified()

    def no_block(request: dict[str, Any], result: Any) -> Any:
        return None if request["params"] == [hex(verdict.block), False] else result

    def other_hash(request: dict[str, Any], result: Any) -> Any:
        return result | {"hash": ZERO_DIGEST} if no_block(request, result) is None else result

    consortium.anvil.mine()
    honest = consortium.anvil.rpc_url
    for lie, others, kind in (
        (no_block, [], "outage"),
        (FORGED_SCORE, [], "wrong"),
        (other_hash, [honest], "wrong"),
    ):
        with tampering_proxy(honest, lie) as url:
            assert check(consortium, rpc_urls=[url, *others]) == [kind], lie
        assert (verified(), metric("wrong", "endpoint")) == ([verdict], kind == "wrong")
    # A single endpoint can fake a reorganisation, but not silently.
    with tampering_proxy(honest, other_hash) as url:
        assert check(consortium, rpc_urls=[url]) == ["reorganisation", "ok"]


def test_omitted_logs_are_an_outage_and_not_a_wrong_fact(consortium: ChainConsortium) -> None:
    before = consortium.anvil.head()
    play(consortium)
    with tampering_proxy(consortium.anvil.rpc_url, without_logs([before + 4])) as url:
        assert check(consortium, rpc_urls=[url]) == ["outage"]
    with load_balancer(consortium.anvil.rpc_url, before, 0) as url:
        assert (check(consortium, rpc_urls=[url]), len(verified())) == (["ok"], 2)


def test_a_broken_spec_that_nobody_signed_accuses_no_node(consortium: ChainConsortium) -> None:
    terms = consortium.views.task(TASK).terms.model_copy(
        update={"spec_digest": consortium.artifacts.store(b"no spec")}
    )
    consortium.execute_action(CreateTask(terms=terms))
    for suspect in ("endpoint", "node"):
        wrong = find_wrong_fact(consortium, facts := read_facts(consortium, 2))
        assert (wrong.fact, wrong.suspect) == ("the task spec", suspect)
        consortium.approve(2, consortium.addresses[0])
    # An endpoint can forge an approval by declaring the node's key a wallet.
    approval = facts.events[-1].event
    assert isinstance(approval, Approved)
    forged = with_events(facts, len(facts.events) - 1, replace(approval, signature="0x"))
    wallets = frozenset({consortium.nodes[consortium.addresses[0]].signer})
    wrong = find_wrong_fact(consortium, replace(forged, wallets=wallets))
    assert (wrong.fact, wrong.suspect) == ("the task spec", "endpoint")


def test_a_model_that_hidden_attestations_could_change_does_not_pass(consortium: ChainConsortium) -> None:
    play(consortium, objecting=consortium.addresses[:2], silent_attesters=consortium.addresses[:1])
    result = CliRunner().invoke(cli.app, f"{SOURCES} --signers signers.txt --json")
    envelope = json.loads(result.stdout)
    assert (result.exit_code, envelope["ok"], envelope["error"]["code"]) == (3, False, "unconfirmed")
    # Nor does a later round that has this model and nobody's signature.
    play(consortium, silent_proposers=consortium.nodes)
    assert (check(consortium), len(verified())) == (["outage"], 1)
    with tampering_proxy(consortium.anvil.rpc_url, lambda request, result: result) as second:
        assert (check(consortium, rpc_urls=[consortium.anvil.rpc_url, second]), len(verified())) == (
            ["ok"],
            3,
        )
    assert (check(consortium), len(verified())) == (["outage"], 3)


def test_cache_hits_only_for_identical_inputs(
    consortium: ChainConsortium, monkeypatch: pytest.MonkeyPatch
) -> None:
    file, view = Path("cache"), consortium.views.round(TASK, 1)
    file.write_bytes(f"{ZERO_DIGEST}=0x12".encode() + b"\xff")
    one, two = (AcceptedAdapter(each.node, each.adapter_digest) for each in view.proposals)

    def aggregate(parent: str, *accepted: AcceptedAdapter) -> str:
        source, spec = FolderArtifactSource(consortium.artifacts.folder), consortium.specs[TASK].digest
        return ArtifactChecks(source, Comparison(), spec, cache.Cache(file)).aggregate_digest(
            1, parent, accepted
        )

    monkeypatch.setattr(cache, "MAX_ENTRIES", 1)
    digest = aggregate(view.parent_digest, one, two)
    aggregate(view.parent_digest, one)
    with changed(consortium.artifacts.path(one.digest), None):
        assert aggregate(view.parent_digest, one, two) == digest
        for inputs in (
            (view.parent_digest, one),
            (view.parent_digest, one, two._replace(digest=ZERO_DIGEST)),
            (view.aggregate_digest, one, two),
        ):
            with pytest.raises(MismatchError, match="missing"):
                aggregate(*inputs)


def test_bad_input_is_refused(consortium: ChainConsortium) -> None:
    for arguments, fragment in (
        (f"{WATCH} --rpc-url {DEAD}", "nobody is accused"),
        (f"{WATCH} --task 2", "another task"),
        (f"{WATCH} --notify secret", "Apprise URL"),
        (WATCH.replace("--signers signers.txt", ""), "--watch needs"),
        (SOURCES, "--once needs --watch"),
    ):
        result = CliRunner().invoke(cli.app, f"{arguments} --once")
        assert (result.exit_code, fragment in result.output) == (2, True), result.output
        assert "Traceback" not in result.output
    result = CliRunner().invoke(cli.app, f"{WATCH} --once", env={"COLLEGIUM_VERIFY_WEBHOOK_URL": DEAD})
    assert (result.exit_code, "COLLEGIUM_VERIFY_WEBHOOK_URL" in result.output) == (2, True)
    with (
        watching(consortium),
        pytest.raises(VerificationInputError, match="another watcher"),
        watching(consortium),
    ):
        pass


def test_the_documents_example_works(consortium: ChainConsortium, monkeypatch: pytest.MonkeyPatch) -> None:
    (watch,) = re.findall(r"^```bash\n(.*?)^```$", DOCUMENT.read_text(), re.M | re.S)
    monkeypatch.setenv("ETH_RPC_URL", consortium.anvil.rpc_url)
    monkeypatch.setenv("ARTIFACTS", str(consortium.artifacts.folder))
    consortium.anvil.mine(12)
    arguments = shlex.split(os.path.expandvars(watch.replace("\\\n", "")))[2:]
    result = CliRunner().invoke(cli.app, [*arguments, "--once"])
    assert (result.exit_code, len(verified())) == (0, 1), result.output


@contextmanager
def pruned_provider(consortium: ChainConsortium, age_blocks: int, max_log_blocks: int) -> Iterator[Provider]:
    """Show the chain after many empty blocks. Each log query takes a block, and 8 blocks have state."""
    real = consortium.anvil.head()
    head = real + age_blocks

    def rewrite(request: dict[str, Any]) -> dict[str, Any]:
        nonlocal head
        match request["method"], request["params"]:
            case (("eth_call" | "eth_getCode"), [subject, block]):
                if int(block, 16) <= head - 8:
                    raise InjectedRpcError("historical state is not available")
                return request | {"params": [subject, "latest"]}
            case "eth_getBlockByNumber", [block, _]:
                return request | {"params": [hex(min(real, int(block, 16))), False]}
            case "eth_getLogs", [query]:
                head += 1
                first, last = int(query["fromBlock"], 16), int(query["toBlock"], 16)
                if last - first >= max_log_blocks:
                    raise InjectedRpcError("the range is too wide")
                first, last = (first, min(last, real)) if first <= real else (0, 0)
                return request | {"params": [query | {"fromBlock": hex(first), "toBlock": hex(last)}]}
        return request

    def alter(request: dict[str, Any], result: Any) -> Any:
        if request["method"] == "eth_getBlockByNumber":
            return result | {"number": request["params"][0]}
        return hex(head) if request["method"] == "eth_blockNumber" else result

    with running_provider(consortium.anvil.rpc_url, alter=alter) as provider:
        provider.rewrite = rewrite
        yield provider


@pytest.mark.parametrize(
    ("age_blocks", "max_log_blocks", "max_queries"), [(16_000_000, 10**9, 2), (150_000, 10_000, 20)]
)
def test_old_chain_with_pruned_state_is_searched_once(
    consortium: ChainConsortium, age_blocks: int, max_log_blocks: int, max_queries: int
) -> None:
    with (
        pruned_provider(consortium, age_blocks, max_log_blocks) as provider,
        watching(consortium, rpc_urls=[provider.url]) as watcher,
    ):
        for now_unix_s, limit in ((NOW, max_queries), (NOW + REVERIFY_INTERVAL_S, 1)):
            provider.requests_by_method.clear()
            watcher.check(now_unix_s)
            assert watcher.status.ok
            assert len(watcher.status.verified) == 1
            assert 0 < provider.requests_by_method["eth_getLogs"] <= limit


def test_a_deleted_refused_proposal_raises_no_alert(consortium: ChainConsortium) -> None:
    number = consortium.open_round(TASK)
    consortium.play_round(TASK, RoundScript(harmful=consortium.views.round(TASK, number).proposers[:1]))
    (refused,) = (each for each in consortium.views.round(TASK, number).proposals if not each.accepted)
    consortium.anvil.pass_time(APPEAL_S)
    consortium.artifacts.path(refused.adapter_digest).unlink()
    assert check(consortium) == []
    assert len(verified()) == 2
