"""Hub, node and verifier read the same data through quirky providers as from the chain itself."""

import logging
import time
import traceback
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from collegium.common.chain import endpoint
from collegium.common.chain.client import EndpointPool, Rpc
from collegium.common.chain.errors import ChainError, ContractRevertError, RpcRateLimitError, RpcRejectedError
from collegium.common.chain.provider_check import check_provider
from collegium.common.chain.reverts import parse_revert_reason
from collegium.common.chain.transactions import Fees
from collegium.verify.chain_source import ChainSource
from contracts.protocol.governance_actions import CreateTask
from contracts.protocol.views import calldata
from orchestrator.chain.lane import RpcTransactionLane
from orchestrator.chain.ports import ExecuteAction
from orchestrator.chain.reader import RpcChainReader
from orchestrator.chain.rpc_health.service import digest_blocks
from tests.chain.anvil import RICH_KEYS
from tests.chain.consortium import DEFAULT_TERMS, ChainConsortium
from tests.chain.provider import KEY, MANY_QUIRKS, InjectedRpcError, Quirks, running_provider
from tests.support.lanes import sign_call
from tier_global.errors import NodeRefusalError
from tier_global.rounds.chain_view import JsonRpcChainView

QUIRKS = {
    "many at once": replace(MANY_QUIRKS, requests_per_second=10_000),
    "no batches": Quirks(max_batch_size=0, batch_rejection="status", system_log="last"),
    "as geth": Quirks(max_batch_size=10, batch_rejection="the first", reverts_as="without data"),
    "as a free plan": Quirks(
        max_batch_size=3, batch_rejection="each", block_hash_filter="ignored", system_log="first"
    ),
}


def as_read(consortium: ChainConsortium, url: str) -> dict[str, object]:
    """Return what each party reads, without log indices, which system logs can shift."""
    at, reader = consortium.deployment, RpcChainReader(url, consortium.deployment)
    head, node = reader.head().number, JsonRpcChainView(url, at)
    with pytest.raises(NodeRefusalError, match="no task 99"):
        node.task(99)
    return {
        "hub": [(each.event, each.block_hash) for each in reader.events(at.block, head)],
        "event blocks": reader.find_event_blocks(at.block, head),
        "next block": (reader.is_due(1), reader.seats(1)),
        "block digests": digest_blocks(Rpc(url, timeout_s=60), at, range(at.block, at.block + 16)),
        "node": (node.round(1, 1), node.approved_policy_digest(1, next(iter(consortium.nodes)))),
        "verifier": ChainSource(url, at).read_task(1),
    }


@pytest.mark.parametrize("quirks", QUIRKS.values(), ids=QUIRKS)
def test_all_parties_read_the_same_through_a_quirky_provider(played: ChainConsortium, quirks: Quirks) -> None:
    with running_provider(played.anvil.rpc_url, quirks) as provider:
        assert as_read(played, provider.url) == as_read(played, played.anvil.rpc_url)
        findings = check_provider(provider.url, played.deployment, for_hub=True)
    # The tests' chain has been moved ahead in time.
    assert [each for each in findings if each.state == "failed" and each.name != "clock"] == []


@pytest.mark.parametrize("form", ["geth", "besu", "nethermind", "hardhat"])
def test_revert_reason_is_parsed_in_every_client_format(played: ChainConsortium, form: Any) -> None:
    with running_provider(played.anvil.rpc_url, Quirks(reverts_as=form)) as provider:
        rpc, data = Rpc(provider.url), calldata("Lens", "taskOf", 99)
        with pytest.raises(ContractRevertError, match="TaskUnknown"):
            rpc.call(played.deployment.lens, data)
        (refusal,) = rpc.estimate_gas([{"to": played.deployment.lens, "data": "0x" + data.hex()}])
    assert isinstance(refusal, ContractRevertError)


def test_provider_error_with_data_is_not_a_revert() -> None:
    """The distinction matters because the outbox never retries a reverted call."""
    for data in ("try again later", "0x" + "ab" * 32, {"see": "https://status.example"}):
        assert (
            parse_revert_reason("eth_estimateGas", {"code": -32000, "message": "busy", "data": data}) is None
        )


@pytest.mark.parametrize(
    "quirks",
    [Quirks(base_fee="none"), Quirks(base_fee="zero"), MANY_QUIRKS, Quirks(lacks=("eth_gasPrice",))],
    ids=["none", "zero", "no tip", "no gas price"],
)
def test_transactions_are_priced_and_replaced(
    played: ChainConsortium, quirks: Quirks, tmp_path: Path
) -> None:
    key = tmp_path / "key"
    key.touch(mode=0o600)
    key.write_text(RICH_KEYS[1])
    with played.anvil.rolled_back(), running_provider(played.anvil.rpc_url, quirks) as provider:
        lane = RpcTransactionLane(provider.url, played.deployment, key)
        first = sign_call(
            lane, ExecuteAction(played.sign_action(CreateTask(terms=DEFAULT_TERMS))), lane.next_nonce()
        )
        assert lane.sign_replacement(first, first.fees) == first
        played.anvil.rpc("evm_setAutomine", False)
        lane.broadcast(first)
        second = lane.sign_replacement(first, Fees(2 * first.fees.max_wei, 2 * first.fees.tip_wei))
        lane.broadcast(second)
        played.anvil.mine()
        receipt = lane.receipt(second.hash)
        assert receipt is not None
        assert receipt.succeeded


def test_learned_batch_limit_is_cached_until_its_ttl(
    played: ChainConsortium, monkeypatch: pytest.MonkeyPatch
) -> None:
    with running_provider(played.anvil.rpc_url, Quirks(max_batch_size=2)) as provider:
        for kept_s, exchanges in ((600, 2), (0, 3)):
            monkeypatch.setattr(endpoint, "CAPABILITY_TTL_S", kept_s)
            rpc = Rpc(provider.url)
            rpc.headers(range(4))
            before = provider.exchanges
            rpc.headers(range(4))
            assert provider.exchanges - before == exchanges


def test_single_failure_does_not_disable_the_pending_block(played: ChainConsortium) -> None:
    blocks: list[str] = []

    def fail_once(request: dict[str, Any], result: Any) -> Any:
        blocks.append(request["params"][1])
        if len(blocks) == 1:
            raise InjectedRpcError("internal error")
        return result

    with running_provider(played.anvil.rpc_url, alter=fail_once) as provider:
        Rpc(provider.url).call(played.deployment.tasks, calldata("Tasks", "taskCount"), "pending")
    assert blocks == ["pending", "pending"]


def test_short_rate_limit_is_waited_out_without_duplicate_requests(played: ChainConsortium) -> None:
    with running_provider(played.anvil.rpc_url, Quirks(requests_per_second=5, retry_after=None)) as provider:
        assert len(Rpc(provider.url).headers(range(10))) == 10
    assert provider.requests_by_method == {"eth_getBlockByNumber": 10}


def test_long_rate_limit_fails_fast_and_blocks_the_provider(played: ChainConsortium) -> None:
    with running_provider(
        played.anvil.rpc_url, Quirks(requests_per_second=0, retry_after="3600")
    ) as provider:
        rpc, began_s = Rpc(provider.url, timeout_s=600, retry_timeout_s=600), time.monotonic()
        for _ in range(2):
            with pytest.raises(RpcRateLimitError, match=r"quota.*127\.0\.0\.1.* 3\d\d\d s"):
                rpc.head()
        assert provider.exchanges == 1
        assert Rpc(EndpointPool([provider.url, played.anvil.rpc_url]), timeout_s=7_200).head()
        assert time.monotonic() - began_s < 300


@pytest.mark.parametrize(
    "address",
    [
        *("http://{host}/v3/{key}", "http://{host}/?apikey={key}", "http://me:{key}@{host}/"),
        *("http://127.0.0.1:1/v3/{key}", "https://{host}/{key}", "{host}/{key}", "http://{key}:1/x@{host}"),
    ],
)
def test_api_key_in_the_url_is_never_shown(
    played: ChainConsortium, address: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    with running_provider(
        played.anvil.rpc_url, Quirks(requires_key=True, lacks=("eth_chainId",))
    ) as provider:
        url = address.format(host=provider.url.split("/")[2], key=KEY)
        with pytest.raises(ChainError) as failure:
            Rpc(EndpointPool([url, url]), played.deployment.chain_id).head()
        (finding,) = check_provider(url, played.deployment)
    assert finding.state == "failed"
    assert KEY not in "".join([*traceback.format_exception(failure.value), finding.detail, caplog.text])


def test_wrong_api_key_is_reported(played: ChainConsortium) -> None:
    with (
        running_provider(played.anvil.rpc_url, Quirks(requires_key=True)) as provider,
        pytest.raises(RpcRejectedError, match="API key"),
    ):
        Rpc(provider.url.replace(KEY, "another")).head()


def test_provider_check_reports_missing_capabilities(played: ChainConsortium) -> None:
    def without_bloom(request: dict[str, Any], result: Any) -> Any:
        return result | {"logsBloom": "0x00"} if request["method"] == "eth_getBlockByNumber" else result

    def without_logs(request: dict[str, Any], result: Any) -> Any:
        return [] if request["method"] == "eth_getLogs" else result

    def not_ok(url: str, for_hub: bool = True, **changes: object) -> dict[str, str]:
        found = check_provider(url, played.deployment.model_copy(update=changes), for_hub=for_hub)
        # These two depend on what other tests have done to the chain.
        found = [each for each in found if each.name not in ("clock", "empty blocks")]
        return {each.name: each.state for each in found if each.state != "ok"}

    url = played.anvil.rpc_url
    assert not_ok(url) == {}
    assert not_ok(url, chain_id=1) == {"endpoint": "failed"}
    assert not_ok(url, lens="0x" + "12" * 20) == {"contracts": "failed"}
    with running_provider(url, QUIRKS["many at once"]) as provider:
        assert not_ok(provider.url) == {"logs": "note", "pending block": "note"}
    with running_provider(url, Quirks(ignores_pending=True)) as provider:
        assert not_ok(provider.url) == {"pending block": "note"}
    with running_provider(url, Quirks(logs_require_address=True)) as provider:
        assert (not_ok(provider.url), not_ok(provider.url, for_hub=False)) == ({"logs": "failed"}, {})
    for alter in (without_bloom, without_logs):
        with running_provider(url, alter=alter) as provider:
            assert not_ok(provider.url) == {"logs": "failed"}


def test_contract_creation_is_estimated_without_a_recipient(played: ChainConsortium) -> None:
    with running_provider(played.anvil.rpc_url) as provider:
        (gas,) = Rpc(provider.url).estimate_gas([{"to": None, "data": "0x00"}])
    assert isinstance(gas, int)


def test_log_search_finds_the_same_blocks_as_reading_all(played: ChainConsortium) -> None:
    span = played.deployment.block, played.reader.head().number
    assert played.reader.find_event_blocks(*span) == {
        each.block_number for each in played.reader.events(*span)
    }
