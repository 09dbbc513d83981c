"""A pruned or lagging endpoint leads to a retry or to no verdict, and never to a wrong fact."""

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from collegium.common.chain.errors import ChainError, RpcMissingDataError
from collegium.verify import Verdict, verify_task
from collegium.verify.anchors import read_anchors
from collegium.verify.verdict import Suspect
from tests.chain.anvil import Anvil
from tests.chain.consortium import RELAYER_KEY, ChainConsortium
from tests.chain.provider import Alter, InjectedRpcError, Json, running_provider, tampering_proxy
from tests.chain.scripted_nodes import RoundScript
from tests.chain.test_verify import PINNED, read_facts
from tests.chain.test_verify_endpoint import FORGED_SCORE

TASK = 1


@pytest.fixture(scope="module")
def consortium(anvil: Anvil, tmp_path_factory: pytest.TempPathFactory) -> ChainConsortium:
    """A final round, with a new signing key before it."""
    consortium = ChainConsortium.deploy(anvil, tmp_path_factory.mktemp("gaps"))
    consortium.create_task()
    consortium.rotate(consortium.addresses[0])
    consortium.play_round(TASK)
    return consortium


def verify(consortium: ChainConsortium, *urls: str) -> Verdict:
    return verify_task(urls, consortium.artifacts.folder, consortium.deployment, TASK, PINNED)


def list_event_blocks(consortium: ChainConsortium) -> list[int]:
    return sorted({each.block for each in read_facts(consortium, TASK).events})


def without_logs(blocks: Collection[int]) -> Alter:
    """Return an ``Alter`` function that drops these blocks' logs without an error."""

    def alter(request: Json, result: Any) -> Any:
        if request["method"] != "eth_getLogs":
            return result
        return [log for log in result if int(log["blockNumber"], 16) not in blocks]

    return alter


@contextmanager
def load_balancer(rpc_url: str, last: int, turn: int) -> Iterator[str]:
    """Send every second HTTP request to a node that ends at block ``last``."""

    def alter(request: Json, result: Any) -> Any:
        if provider.exchanges % 2 != turn:
            return result
        match request["method"], request["params"]:
            case "eth_getBlockByNumber", [block, _] if int(block, 16) > last:
                return None
            case (("eth_call" | "eth_getCode"), [_, block]) if block != "latest" and int(block, 16) > last:
                raise InjectedRpcError("header not found")
        return without_logs(range(last + 1, 1 << 40))(request, result)

    with running_provider(rpc_url, alter=alter) as provider:
        yield provider.url


def test_any_block_without_its_logs_gives_no_verdict(consortium: ChainConsortium) -> None:
    blocks = list_event_blocks(consortium)
    for pruned in (*([block] for block in blocks), blocks[:2], blocks[4:-4], blocks[::3], blocks):
        with (
            tampering_proxy(consortium.anvil.rpc_url, without_logs(pruned)) as url,
            pytest.raises(RpcMissingDataError, match=url.removeprefix("http://")),
        ):
            verify(consortium, url)


def test_the_pruned_one_of_two_endpoints_is_named(consortium: ChainConsortium) -> None:
    honest = consortium.anvil.rpc_url
    with tampering_proxy(honest, without_logs(list_event_blocks(consortium)[3:5])) as url:
        for urls in ((honest, url), (url, honest)):
            with pytest.raises(RpcMissingDataError, match=url.removeprefix("http://")):
                verify(consortium, *urls)


def test_logs_that_only_a_search_omits_are_recovered(
    consortium: ChainConsortium, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("collegium.verify.chain_source._RECHECKED_BLOCKS", 2)
    honest, scattered = consortium.anvil.rpc_url, without_logs(list_event_blocks(consortium)[::4])

    def alter(request: Json, result: Any) -> Any:
        is_search = request["method"] == "eth_getLogs" and "topics" in request["params"][0]
        return scattered(request, result)[:-1] if is_search else result

    with tampering_proxy(honest, alter) as url:
        for urls in ((url,), (honest, url)):
            verdict = verify(consortium, *urls)
            assert (verdict.ok, verdict.rounds) == (True, (consortium.views.round(TASK, 1),))


@pytest.mark.parametrize("turn", [0, 1])
def test_lagging_node_behind_a_load_balancer_is_retried(consortium: ChainConsortium, turn: int) -> None:
    with load_balancer(consortium.anvil.rpc_url, list_event_blocks(consortium)[-4], turn) as url:
        verdict = verify(consortium, url)
    assert (verdict.ok, verdict.rounds) == (True, (consortium.views.round(TASK, 1),))


@pytest.mark.parametrize("is_silent", [True, False])
def test_pruned_state_gives_no_verdict(consortium: ChainConsortium, is_silent: bool) -> None:
    def alter(request: Json, result: Any) -> Any:
        if request["method"] not in ("eth_call", "eth_getCode") or request["params"][1] == "latest":
            return result
        if is_silent:
            return "0x"
        raise InjectedRpcError("missing trie node")

    with (
        tampering_proxy(consortium.anvil.rpc_url, alter) as url,
        pytest.raises(ChainError, match=url.removeprefix("http://")),
    ):
        verify(consortium, url)


def test_false_positives_of_bloom_filters_do_not_hide_a_forgery(
    consortium: ChainConsortium, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("collegium.verify.gaps.may_contain_logs", lambda *_: True)
    with tampering_proxy(consortium.anvil.rpc_url, FORGED_SCORE) as url:
        wrong = verify(consortium, url).wrong
    assert wrong is not None
    assert (wrong.round, wrong.suspect) == (1, Suspect.ENDPOINT)


def test_forged_aggregate_is_wrong_behind_a_load_balancer(
    make_consortium: Callable[[], ChainConsortium],
) -> None:
    forged = make_consortium()
    forged.play_round(
        forged.create_task(), RoundScript(attested=dict.fromkeys(forged.nodes, "0x" + "ba" * 32))
    )
    for turn in (0, 1):
        with load_balancer(forged.anvil.rpc_url, list_event_blocks(forged)[-4], turn) as url:
            wrong = verify(forged, url).wrong
        assert wrong is not None
        assert (wrong.round, wrong.suspect) == (1, Suspect.NODE)


def test_omitted_anchors_give_no_verdict(consortium: ChainConsortium) -> None:
    receipts = [consortium.send("Anchors", "anchor", "0x" + "11" * 32, n, n, key=RELAYER_KEY) for n in (1, 2)]
    assert len(read_anchors(consortium.anvil.rpc_url, consortium.deployment)) == 2
    for receipt in receipts:
        with (
            tampering_proxy(consortium.anvil.rpc_url, without_logs([int(receipt["blockNumber"], 16)])) as url,
            pytest.raises(RpcMissingDataError),
        ):
            read_anchors(url, consortium.deployment)
