"""A lying or broken RPC endpoint leads to a wrong fact or to no verdict, never to a pass."""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any

import pytest
from eth_abi.abi import decode, encode
from eth_utils.abi import collapse_if_tuple
from eth_utils.crypto import keccak

from collegium.common.chain.client import EndpointPool, Rpc
from collegium.common.chain.errors import ChainError, RpcRejectedError
from collegium.verify import Verdict, verify_task
from collegium.verify.artifact_source import FolderArtifactSource
from collegium.verify.errors import NO_VERDICT_ERRORS, UnknownTaskError
from collegium.verify.verdict import Suspect
from contracts.protocol import abi
from contracts.protocol.deployment import Deployment
from tests.chain.consortium import OUTSIDER, ChainConsortium
from tests.chain.history import ChainHistory
from tests.chain.provider import InjectedRpcError, tampering_proxy

OTHER_HASH = "0x" + "77" * 32
MAX_LOGS = 30
CONTRACTS: tuple[abi.ContractName, ...] = ("Council", "Registry", "Tasks", "Rounds", "Lens", "Treasury")


def verify(
    history: ChainHistory,
    *,
    task: int | None = None,
    rpc_url: str | None = None,
    deployment: Deployment | None = None,
) -> Verdict:
    consortium = history.consortium
    source = FolderArtifactSource(consortium.artifacts.folder)
    return verify_task(
        [rpc_url if rpc_url is not None else consortium.anvil.rpc_url],
        source,
        deployment or consortium.deployment,
        task or history.task,
    )


def verify_tampered(history: ChainHistory, alter: Callable[[dict[str, Any], Any], Any]) -> Verdict:
    """Verify through an endpoint that alters its responses."""
    with tampering_proxy(history.consortium.anvil.rpc_url, alter) as url:
        return verify(history, rpc_url=url)


@contextmanager
def endpoint(respond: Callable[[bytes], tuple[int, bytes]]) -> Iterator[str]:
    """Run an HTTP server that maps each POST body to a status and a response body."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            status, body = respond(self.rfile.read(int(self.headers["Content-Length"])))
            # The client may have disconnected.
            with suppress(OSError):
                self.send_response(status)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

        def log_message(self, *arguments: object) -> None:
            """Suppress request logging."""

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    thread = Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    try:
        yield f"http://127.0.0.1:{server.server_port}"
    finally:
        server.shutdown()
        thread.join()
        server.server_close()


# The contracts' code and wiring


def code_changed(address: str, change: Callable[[bytearray], object]) -> Callable[[dict[str, Any], Any], Any]:
    """Return an ``Alter`` function that changes the code at one address."""

    def alter(request: dict[str, Any], result: Any) -> Any:
        if request["method"] != "eth_getCode" or request["params"][0].lower() != address.lower():
            return result
        code = bytearray(bytes.fromhex(result[2:]))
        change(code)
        return "0x" + code.hex()

    return alter


def flip(at: int) -> Callable[[bytearray], object]:
    def change(code: bytearray) -> None:
        code[at] ^= 1

    return change


@pytest.mark.parametrize("contract", [*CONTRACTS, "Anchors", "Settlement"])
def test_changed_contract_code_is_reported(history: ChainHistory, contract: abi.ContractName) -> None:
    address: str = getattr(history.consortium.deployment, contract.lower())
    for change in (flip(0), flip(-1), bytearray.clear, lambda code: code.append(0)):
        wrong = verify_tampered(history, code_changed(address, change)).wrong
        assert wrong is not None
        assert wrong.fact == f"the code of {contract}"


def test_changed_library_or_randomness_source_is_reported(history: ChainHistory) -> None:
    offsets_bytes = abi.load("Rounds").runtime.link_references["Settlement"]
    rounds = history.consortium.deployment.rounds

    def relink(code: bytearray) -> None:
        for start in offsets_bytes:
            code[start : start + 20] = bytes.fromhex(history.consortium.deployment.anchors[2:])

    wrong = verify_tampered(history, code_changed(rounds, relink)).wrong
    assert wrong is not None
    assert wrong.fact == "the address of Settlement in the code of Rounds"
    wrong = verify_tampered(history, code_changed(rounds, flip(offsets_bytes[0]))).wrong
    assert wrong is not None
    assert (wrong.fact, wrong.expected) == ("the code of Rounds", "one value in all places of each")
    randomness = history.consortium.views.read(str, "Rounds", "randomness")
    wrong = verify_tampered(history, code_changed(randomness, flip(20))).wrong
    assert wrong is not None
    assert wrong.fact == "the code of BlockhashRandomness"


def test_changed_immutable_is_reported(history: ChainHistory) -> None:
    for contract in CONTRACTS:
        address: str = getattr(history.consortium.deployment, contract.lower())
        for offsets_bytes in abi.load(contract).runtime.immutables_bytes:

            def everywhere(code: bytearray, offsets_bytes: tuple[int, ...] = offsets_bytes) -> None:
                for start in offsets_bytes:
                    code[start + 31] ^= 1

            wrong = verify_tampered(history, code_changed(address, everywhere)).wrong
            assert wrong is not None
            assert wrong.fact == f"the immutables of {contract}"
            if len(offsets_bytes) > 1:
                wrong = verify_tampered(history, code_changed(address, flip(offsets_bytes[1]))).wrong
                assert wrong is not None
                assert (wrong.fact, wrong.found[:4]) == (f"the code of {contract}", "2 at")


def test_contracts_of_different_deployments_are_reported(
    history: ChainHistory, make_consortium: Callable[..., ChainConsortium]
) -> None:
    deployment = history.consortium.deployment
    with tampering_proxy(history.consortium.anvil.rpc_url, lambda request, result: result) as url:
        for name in map(str.lower, CONTRACTS):
            # An address without a contract of that kind.
            elsewhere = deployment.model_copy(update={name: deployment.anchors})
            wrong = verify(history, rpc_url=url, deployment=elsewhere).wrong
            assert wrong is not None
            assert wrong.fact == f"the code of {name.capitalize()}"
            assert wrong.suspect is Suspect.DEPLOYMENT
    one, other = (make_consortium(groups=(), collateral=1) for _ in range(2))
    for name, fact in (
        ("lens", "Lens.rounds()"),
        ("registry", "Rounds.registry()"),
        ("tasks", "Rounds.tasks()"),
        ("rounds", "Rounds.council()"),
        ("council", "Rounds.council()"),
        ("treasury", "Treasury.council()"),
        ("randomness", "Rounds.randomness()"),
        ("settlement", "the address of Settlement in the code of Rounds"),
    ):
        mixed = one.deployment.model_copy(update={name: getattr(other.deployment, name)})
        wrong = verify_task([one.anvil.rpc_url], FolderArtifactSource(one.artifacts.folder), mixed, 1).wrong
        assert wrong is not None
        assert wrong.fact == fact


def test_every_address_in_the_deployment_file_is_checked(history: ChainHistory) -> None:
    deployment = history.consortium.deployment
    names = [name for name, value in deployment if isinstance(value, str)]
    assert len(names) == len(deployment.committed_contracts)
    for name in names:
        wrong = verify(history, deployment=deployment.model_copy(update={name: OUTSIDER})).wrong
        assert wrong is not None, name
        assert (wrong.suspect, wrong.found) == (Suspect.DEPLOYMENT, "0 bytes")


def selector(function: str) -> str:
    return "0x" + keccak(text=f"{function}()")[:4].hex()


@pytest.mark.parametrize("getter", ["registry", "tasks", "rounds", "council"])
def test_wrong_contract_reference_is_reported(history: ChainHistory, getter: str) -> None:
    def alter(request: dict[str, Any], result: Any) -> Any:
        matches = request["method"] == "eth_call" and request["params"][0]["data"] == selector(getter)
        return "0x" + "00" * 31 + "07" if matches else result

    wrong = verify_tampered(history, alter).wrong
    assert wrong is not None
    assert wrong.fact.endswith(f".{getter}()")
    assert wrong.found == "0x0000000000000000000000000000000000000007"


# Tampering that needs consistency checks to detect


def log_changed(event: str, contract: abi.ContractName, change: Callable[[list[Any]], Any]) -> Any:
    """Return an ``Alter`` function that changes the data of an event's first log."""
    entry = next(e for e in abi.load(contract).abi if e["type"] == "event" and e["name"] == event)
    signature = f"{event}({','.join(collapse_if_tuple(each) for each in entry['inputs'])})"
    types = [collapse_if_tuple(each) for each in entry["inputs"] if not each["indexed"]]

    def alter(request: dict[str, Any], result: Any) -> Any:
        if request["method"] == "eth_getLogs":
            for log in result:
                if log["topics"][0] == "0x" + keccak(text=signature).hex():
                    values = list(decode(types, bytes.fromhex(log["data"][2:])))
                    change(values)
                    log["data"] = "0x" + encode(types, values).hex()
                    break
        return result

    return alter


def raise_score(values: list[Any]) -> None:
    values[0] = (values[0][0] + 1, *values[0][1:])


FORGED_SCORE = log_changed("Revealed", "Rounds", raise_score)


def test_a_changed_score_in_the_logs_is_reported(history: ChainHistory) -> None:
    wrong = verify_tampered(history, FORGED_SCORE).wrong
    assert wrong is not None
    assert (wrong.round, wrong.fact) == (history.final, "the revealed scores' commitment")


def test_changed_seed_block_is_reported_and_a_missing_one_gives_no_verdict(history: ChainHistory) -> None:
    seed_block = hex(history.consortium.views.round(history.task, history.final).seed_block)

    def another(request: dict[str, Any], result: Any) -> Any:
        if request["method"] == "eth_getBlockByNumber" and request["params"][0] == seed_block:
            result["hash"] = OTHER_HASH
        return result

    def forgotten(request: dict[str, Any], result: Any) -> Any:
        matches = request["method"] == "eth_getBlockByNumber" and request["params"][0] == seed_block
        return None if matches else result

    wrong = verify_tampered(history, another).wrong
    assert wrong is not None
    assert (wrong.round, wrong.fact, wrong.expected) == (history.final, "the event Drawn.seed", OTHER_HASH)
    with pytest.raises(ChainError, match=f"know block {int(seed_block, 16)}"):
        verify_tampered(history, forgotten)


def test_endpoint_without_batch_support_works(history: ChainHistory) -> None:
    requests: list[str] = []

    def respond(body: bytes) -> tuple[int, bytes]:
        request = json.loads(body)
        if isinstance(request, list):
            requests.append("batch")
            error = {"code": -32600, "message": "no batches"}
            return 400, json.dumps({"jsonrpc": "2.0", "id": None, "error": error}).encode()
        requests.append("single")
        return 200, json.dumps({"jsonrpc": "2.0", "id": request["id"], "result": "0x1"}).encode()

    with endpoint(respond) as url:
        rpc = Rpc(url)
        assert rpc.batch([("eth_chainId", ())] * 3) == ["0x1"] * 3
        assert rpc.batch([("eth_chainId", ())]) == ["0x1"]
    assert requests == ["batch", *["single"] * 4]


# No verdict


def test_an_unknown_task_a_wrong_chain_and_a_dead_endpoint_give_no_verdict(history: ChainHistory) -> None:
    with pytest.raises(UnknownTaskError, match="no task 9"):
        verify(history, task=9)
    with pytest.raises(UnknownTaskError, match=str(1 << 64)):
        verify(history, task=1 << 64)
    elsewhere = history.consortium.deployment.model_copy(update={"chain_id": 5})
    with pytest.raises(ChainError, match="chain 31337"):
        verify(history, deployment=elsewhere)
    for url in ("http://127.0.0.1:1", "http://[", "ftp://127.0.0.1", "nonsense", ""):
        with pytest.raises(ChainError):
            verify(history, rpc_url=url)


def is_not_ok(history: ChainHistory, alter: Callable[[dict[str, Any], Any], Any]) -> bool:
    """Return whether verification finds a wrong fact, or fails with a printable error."""
    try:
        return not verify_tampered(history, alter).ok
    except NO_VERDICT_ERRORS as error:
        return str(error).isprintable()


METHODS = ("eth_chainId", "eth_blockNumber", "eth_getBlockByNumber", "eth_getCode", "eth_call", "eth_getLogs")
HOSTILE_RESULTS: tuple[Any, ...] = (
    *(None, 7, -1.5, True, "", "0x", "0xzz", "0x1", "words \x1b[31m", "0x" + "ff" * 64, "0x" + "00" * 640),
    *([], {}, [None], [[]], [{}], {"number": None}, [{"topics": 7}], [{"address": "0xzz", "topics": []}]),
)


@pytest.mark.parametrize("method", METHODS)
def test_hostile_responses_give_no_verdict_or_a_wrong_fact(history: ChainHistory, method: str) -> None:
    for hostile in HOSTILE_RESULTS:

        def alter(request: dict[str, Any], result: Any, hostile: Any = hostile) -> Any:
            return hostile if request["method"] == method else result

        assert is_not_ok(history, alter), hostile


@pytest.mark.parametrize("function", ["taskOf", "roundOf", "nodeOf", "members", "totalOwed"])
def test_hostile_views_give_no_verdict_or_a_wrong_fact(history: ChainHistory, function: str) -> None:
    entries = [e for name in CONTRACTS for e in abi.load(name).abi if e.get("name") == function]
    signature = f"{function}({','.join(collapse_if_tuple(each) for each in entries[0]['inputs'])})"
    prefix = "0x" + keccak(text=signature)[:4].hex()
    for change in (
        lambda data: "0x",
        lambda data: data[:-64],
        lambda data: "0x" + "ff" * 32 + data[66:],
        lambda data: "0x" + "ff" * (len(data) // 2 - 1),
        lambda data: "0x" + "00" * (300 << 10),
        lambda data: None,
    ):

        def alter(request: dict[str, Any], result: Any, change: Any = change) -> Any:
            matches = request["method"] == "eth_call" and request["params"][0]["data"].startswith(prefix)
            return change(result) if matches else result

        assert is_not_ok(history, alter)


def test_doubled_foreign_and_removed_logs_give_no_verdict(history: ChainHistory) -> None:
    def doubled(logs: list[Any]) -> list[Any]:
        return [*logs, logs[-1]]

    def foreign(logs: list[Any]) -> list[Any]:
        return [*logs, {**logs[-1], "blockNumber": hex(1 << 40)}]

    def removed(logs: list[Any]) -> list[Any]:
        return [{**logs[0], "removed": True}, *logs[1:]]

    def fat(logs: list[Any]) -> list[Any]:
        return [{**logs[0], "data": "0x" + "00" * (65 << 10)}, *logs[1:]]

    def without_topics(logs: list[Any]) -> list[Any]:
        return [*logs[:-1], {**logs[-1], "topics": logs[-1]["topics"][:1]}]

    for change in (doubled, foreign, removed, fat, without_topics):

        def alter(request: dict[str, Any], result: Any, change: Any = change) -> Any:
            return change(result) if request["method"] == "eth_getLogs" and result else result

        with pytest.raises(ChainError, match="log"):
            verify_tampered(history, alter)


def test_counts_claimed_by_the_endpoint_do_not_drive_requests(history: ChainHistory) -> None:
    """Rounds and blocks are fetched according to the logs, not to counts that a view claims."""
    requests = 0

    def many_blocks(request: dict[str, Any], result: Any) -> Any:
        return hex(1 << 62) if request["method"] == "eth_blockNumber" else result

    with pytest.raises(ChainError, match="implausible"):
        verify_tampered(history, many_blocks)

    task_selector = "0x" + keccak(text="taskOf(uint64)")[:4].hex()

    def many(request: dict[str, Any], result: Any) -> Any:
        nonlocal requests
        requests += 1
        if request["method"] == "eth_call":
            data = request["params"][0]["data"]
            if data.startswith(task_selector):
                # roundsRequested follows the 18 words of the terms, two times and the head's offset.
                return result[: 2 + 64 * 21] + "00" * 28 + "ffffffff" + result[2 + 64 * 22 :]
        return result

    wrong = verify_tampered(history, many).wrong
    assert wrong is not None
    assert (wrong.fact, wrong.expected) == ("Lens.taskOf.rounds_requested", str(history.last))
    # The search for omitted logs reads each block's header.
    assert requests < 500 + history.consortium.anvil.head()


def test_a_chain_that_is_replaced_while_it_is_read_gives_no_verdict(history: ChainHistory) -> None:
    head = hex(history.consortium.anvil.head())
    times = 0

    def alter(request: dict[str, Any], result: Any) -> Any:
        nonlocal times
        if request["method"] == "eth_getBlockByNumber" and request["params"][0] == head:
            times += 1
            if times > 1:
                result["hash"] = OTHER_HASH
        return result

    with pytest.raises(ChainError, match=r"block \d+ .*replaced"):
        verify_tampered(history, alter)


def test_endpoint_with_a_log_limit_works(history: ChainHistory) -> None:
    def alter(request: dict[str, Any], result: Any) -> Any:
        if request["method"] == "eth_getLogs" and len(result) > MAX_LOGS:
            raise InjectedRpcError(f"query returned more than {MAX_LOGS} results")
        return result

    assert verify_tampered(history, alter).ok


def test_rpc_errors_give_no_verdict(history: ChainHistory) -> None:
    def alter(request: dict[str, Any], result: Any) -> Any:
        if request["method"] == "eth_getLogs":
            raise InjectedRpcError("query returned more than 10000 results\x1b[2J")
        return result

    with pytest.raises(RpcRejectedError, match="more than 10000 results·"):
        verify_tampered(history, alter)


@pytest.mark.parametrize(
    "body",
    [
        *(b"", b"null", b"[]", b"7", b"{}", b"<html>", b"\xff\xfe", b'{"result": 1}', b'{"id": 1}'),
        *(b'{"id": 1, "error": {}}', b'{"id": 1, "error": 5}', b'{"id": true, "result": "0x1"}'),
        b"[" * 200_000,
        b'{"id": 1, "result": ' + b"[" * 200_000 + b"]" * 200_000 + b"}",
        b'{"id": 1, "result": ' + b"9" * 100_000 + b"}",
    ],
    ids=lambda body: str(body[:24]),
)
def test_malformed_response_raises_a_printable_chain_error(body: bytes) -> None:
    with endpoint(lambda request: (200, body)) as url:
        rpc = Rpc(url)
        with pytest.raises(ChainError) as refusal:
            rpc.request("eth_chainId")
        assert str(refusal.value).isprintable()
        with pytest.raises(ChainError):
            rpc.batch([("eth_chainId", ())] * 2)


def test_responses_are_limited_in_size_and_time() -> None:
    with endpoint(lambda request: (200, b" " * 5_000 + b"{}")) as url:
        with pytest.raises(ChainError, match="4999 bytes"):
            Rpc(EndpointPool([url], max_bytes=4_999)).request("eth_chainId")
        with pytest.raises(ChainError, match="timed out"):
            Rpc(url, timeout_s=1e-9).request("eth_chainId")
