"""RPC health checks with two endpoints: failover, and detection of lagging or lying endpoints."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from collegium.common.chain.client import EndpointPool
from orchestrator.chain.ports import ChainError
from orchestrator.chain.reader import RpcChainReader
from orchestrator.chain.rpc_health.assessment import EndpointProbe, assess_endpoints, split_by_severity
from orchestrator.chain.rpc_health.service import CHECK_INTERVAL_S, RpcHealthCheck
from orchestrator.chain.rpc_health.tables import EndpointHealth, load_endpoint_health
from orchestrator.database import SqlDatabase
from tests.chain.consortium import ChainConsortium
from tests.chain.provider import InjectedRpcError, tampering_proxy
from tests.support.databases import Databases, open_test_database

NOWHERE = "http://127.0.0.1:1"
CONFIRMATIONS = 2

Alter = Callable[[dict[str, Any], Any], Any]


@dataclass
class Clock:
    """A clock that the test sets."""

    unix_s: int = 1_000

    def now_unix_s(self) -> int:
        return self.unix_s


@dataclass
class Watch:
    """The health check service, and the endpoints that it chose to avoid."""

    service: RpcHealthCheck
    database: SqlDatabase
    clock: Clock
    avoided: list[str] = field(default_factory=list)

    def check(self) -> tuple[EndpointHealth, ...]:
        """Advance the clock to the next check, run it, and return the results."""
        self.clock.unix_s += CHECK_INTERVAL_S
        self.service.run_once()
        with self.database.read() as unit:
            return load_endpoint_health(unit)


@pytest.fixture
def database(tmp_path: Path, databases: Databases) -> Iterator[SqlDatabase]:
    database = open_test_database(databases.new(tmp_path))
    yield database
    database.close()


@pytest.fixture(autouse=True)
def _all_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    """The consortium is shared: other tests may have made many empty blocks after its events."""
    monkeypatch.setattr("orchestrator.chain.rpc_health.service._MAX_BLOCKS", 100_000)
    monkeypatch.setattr("orchestrator.chain.rpc_health.service._TIMEOUT_S", 5)


def watch_over(database: SqlDatabase, consortium: ChainConsortium, *urls: str) -> Watch:
    clock, avoided = Clock(), list[str]()

    class Pool(EndpointPool):
        def avoid(self, names: Any) -> None:
            avoided[:] = names

    service = RpcHealthCheck(database, clock, Pool(urls), consortium.deployment, CONFIRMATIONS)
    return Watch(service, database, clock, avoided)


def other_chain(request: dict[str, Any], result: Any) -> Any:
    return "0x1" if request["method"] == "eth_chainId" else result


def lagging(request: dict[str, Any], result: Any) -> Any:
    return hex(int(result, 16) - 8) if request["method"] == "eth_blockNumber" else result


def other_hash(request: dict[str, Any], result: Any) -> Any:
    if request["method"] == "eth_getBlockByNumber" and int(result["number"], 16) % 3 == 0:
        result["hash"] = "0x" + "77" * 32
    return result


def other_amount(request: dict[str, Any], result: Any) -> Any:
    # No header and no bloom filter covers the data of a log.
    if request["method"] == "eth_getLogs" and result:
        result[0]["data"] = "0x" + "11" * 32
    return result


def silent(request: dict[str, Any], result: Any) -> Any:
    raise InjectedRpcError("out of order")


def null(request: dict[str, Any], result: Any) -> Any:
    return None


def null_logs(request: dict[str, Any], result: Any) -> Any:
    return None if request["method"] == "eth_getLogs" else result


def honest(request: dict[str, Any], result: Any) -> Any:
    return result


@pytest.mark.parametrize(
    ("alter", "fragment", "is_disputed"),
    [
        (honest, None, False),
        (other_chain, "chain 1,", False),
        (lagging, "8 blocks behind", False),
        (silent, "does not respond", False),
        (null, "does not respond", False),
        (null_logs, "contradicts another", True),
        (other_hash, "contradicts another", True),
        (other_amount, "contradicts another", True),
    ],
)
def test_lagging_or_lying_endpoint_is_reported(
    played: ChainConsortium,
    database: SqlDatabase,
    caplog: pytest.LogCaptureFixture,
    alter: Alter,
    fragment: str | None,
    is_disputed: bool,
) -> None:
    url = played.anvil.rpc_url
    with tampering_proxy(url, alter) as tampered:
        watch = watch_over(database, played, url, tampered)
        first, second = watch.check()
    assert (first.name, second.name) == ("first RPC endpoint", "second RPC endpoint")
    if fragment is None:
        assert (first.fault, second.fault) == (None, None)
        return
    assert second.fault is not None
    assert fragment in second.fault
    assert fragment in caplog.text
    assert (first.fault is not None) is is_disputed, "a dispute marks both endpoints, as either may be wrong"
    assert watch.avoided == ([] if is_disputed else ["second RPC endpoint"])
    not_ready, warnings = split_by_severity((first, second))
    assert (len(not_ready), len(warnings)) == ((2, 0) if is_disputed else (0, 1))


def test_dispute_is_rechecked_until_it_is_resolved(played: ChainConsortium, database: SqlDatabase) -> None:
    url, alters = played.anvil.rpc_url, [other_hash]
    with tampering_proxy(url, lambda request, result: alters[0](request, result)) as tampered:
        watch = watch_over(database, played, url, tampered)
        assert watch.check()[1].is_disputed
        assert watch.check()[1].is_disputed
        alters[0] = honest
        assert [verdict.fault for verdict in watch.check()] == [None, None]


def test_checks_run_only_once_per_interval(played: ChainConsortium, database: SqlDatabase) -> None:
    methods: list[str] = []

    def count(request: dict[str, Any], result: Any) -> Any:
        methods.append(request["method"])
        return result

    with tampering_proxy(played.anvil.rpc_url, count) as url:
        watch = watch_over(database, played, url, played.anvil.rpc_url)
        watch.check()
        seen = len(methods)
        watch.service.run_once()
        watch.clock.unix_s += CHECK_INTERVAL_S - 1
        watch.service.run_once()
        assert len(methods) == seen
        watch.clock.unix_s -= 10_000
        watch.service.run_once()
        assert len(methods) > seen, "a clock that was set back does not stop it"


def test_endpoint_that_returns_null_fails_over(played: ChainConsortium) -> None:
    url, head = played.anvil.rpc_url, played.reader.head().number
    with tampering_proxy(url, null_logs) as tampered:
        events = RpcChainReader(EndpointPool((tampered, url)), played.deployment).events(0, head)
        assert events == played.reader.events(0, head)
        for alone in (tampered, EndpointPool((tampered,))):
            with pytest.raises(ChainError):
                RpcChainReader(alone, played.deployment).events(0, head)


@pytest.mark.parametrize("alter", [silent, other_chain])
def test_failing_endpoint_fails_over(played: ChainConsortium, alter: Alter) -> None:
    url = played.anvil.rpc_url
    with tampering_proxy(url, alter) as tampered:
        for urls in ((NOWHERE, url), (url, NOWHERE)):
            reader = RpcChainReader(EndpointPool(urls), played.deployment)
            assert reader.head() == played.reader.head()
        if alter is other_chain:
            assert RpcChainReader(EndpointPool((tampered, url)), played.deployment).head().number > 0
        with pytest.raises(ChainError):
            RpcChainReader(EndpointPool((tampered, NOWHERE)), played.deployment).head()


def test_avoided_endpoint_is_tried_last(played: ChainConsortium) -> None:
    methods: list[str] = []

    def count(request: dict[str, Any], result: Any) -> Any:
        methods.append(request["method"])
        return result

    with tampering_proxy(played.anvil.rpc_url, count) as url:
        endpoints = EndpointPool((url, played.anvil.rpc_url))
        endpoints.avoid(["first RPC endpoint"])
        reader = RpcChainReader(endpoints, played.deployment)
        reader.head()
        assert methods == []
        endpoints.avoid([])
        reader.head()
        assert methods


def test_single_endpoint_is_assessed_without_comparison() -> None:
    (verdict,) = assess_endpoints([EndpointProbe("only", 5, 100)], 5, 1)
    assert verdict.fault is None
    (verdict,) = assess_endpoints([EndpointProbe("only", 5, error=ChainError("gone"))], 5, 1)
    assert verdict.fault is not None
    assert split_by_severity([verdict]) == ((verdict.fault,), ())
