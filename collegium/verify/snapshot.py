"""Records what an RPC endpoint reports about a task, so that the verifier can read it without the chain.

A snapshot is as untrusted as an endpoint, and goes through the same parser, ``ChainSource``.
"""

import json
from collections.abc import Sequence
from typing import Any, Literal

from pydantic import BaseModel, ConfigDict, ValidationError

from collegium.common.chain.client import Rpc
from collegium.common.chain.endpoint import RpcRequest
from collegium.common.chain.errors import ChainError, ContractRevertError
from collegium.common.chain.logs import Log, parse_position
from collegium.common.chain.values import parse_array, parse_object
from collegium.verify.chain_source import ChainSource, open_rpc
from collegium.verify.errors import VerificationInputError
from collegium.verify.facts import TaskFacts
from contracts.protocol.deployment import Deployment
from contracts.sanitize import describe_validation_error, sanitize_excerpt

_HEADER_FIELDS = ("number", "hash", "timestamp")
_LOG_FIELDS = ("address", "topics", "data", "blockNumber", "logIndex")


class _Snapshot(BaseModel):
    """The contracts' logs, the results of other requests, and the requests that reverted."""

    model_config = ConfigDict(extra="forbid")

    format: Literal["collegium.chain/1"] = "collegium.chain/1"
    logs: list[Log] = []
    results: dict[str, Any] = {}
    reverted: list[str] = []


def record_snapshot(rpc_url: str, deployment: Deployment, task: int) -> tuple[bytes, TaskFacts]:
    """Read a task at the latest block, and return the snapshot's JSON with its content. Verifies nothing.

    Raises:
        ChainError: The endpoint failed or returned unusable data.
        UnknownTaskError: There is no such task.
    """
    rpc = _RecordingRpc(open_rpc(rpc_url, deployment.chain_id))
    chain = ChainSource(rpc, deployment)
    if chain.extend_history():
        chain.move_to_latest()
    facts = chain.read_task(task)
    return rpc.snapshot.model_dump_json().encode(), facts


def read_snapshot(data: bytes, deployment: Deployment, task: int) -> TaskFacts:
    """Parse a task's data from a snapshot, without network access. Verifies nothing.

    Raises:
        VerificationError: The snapshot is malformed or incomplete.
    """
    try:
        return ChainSource(_RecordedRpc(_Snapshot.model_validate_json(data)), deployment).read_task(task)
    except (ValidationError, ChainError) as error:
        cause = describe_validation_error(error) if isinstance(error, ValidationError) else error
        raise VerificationInputError(f"the bundle's chain data is unusable: {cause}") from error


class _RecordingRpc(Rpc):
    def __init__(self, live: Rpc) -> None:
        super().__init__(live.endpoints)
        self._live = live
        self.snapshot = _Snapshot()

    def request(self, method: str, *parameters: object, retry: bool = True) -> Any:
        result = self._live.request(method, *parameters, retry=retry)
        self._record((method, parameters), result)
        return result

    def batch(self, requests: Sequence[RpcRequest]) -> list[Any]:
        try:
            results = self._live.batch(requests)
        except ContractRevertError:
            self.snapshot.reverted.extend(map(_build_key, requests))
            raise
        for request, result in zip(requests, results, strict=True):
            self._record(request, result)
        return results

    def _record(self, request: RpcRequest, result: Any) -> None:
        method, parameters = request
        if method == "eth_getLogs":
            logs, first = self.snapshot.logs, int(parse_object(parameters[0], "filter")["fromBlock"], 16)
            # Ranges ascend, unless a reorganisation makes the reader start again.
            while logs and parse_position(logs[-1])[0] >= first:
                logs.pop()
            logs.extend(_select(log, _LOG_FIELDS) for log in parse_array(result, "logs"))
        elif method == "eth_getBlockByNumber":
            self.snapshot.results[_build_key(request)] = _select(result, _HEADER_FIELDS)
        else:
            self.snapshot.results[_build_key(request)] = result


class _RecordedRpc(Rpc):
    """Serves requests from a snapshot. It has no endpoints, so it cannot reach the network."""

    def __init__(self, snapshot: _Snapshot) -> None:
        self._snapshot = snapshot

    def request(self, method: str, *parameters: object, retry: bool = True) -> Any:
        if method == "eth_getLogs":
            # The reader asks for all blocks at once, and rejects a log outside them.
            return self._snapshot.logs
        if (key := _build_key((method, parameters))) in self._snapshot.results:
            return self._snapshot.results[key]
        if key in self._snapshot.reverted:
            raise ContractRevertError("as recorded")
        raise ChainError(f"it lacks the result of {sanitize_excerpt(key)}")

    def batch(self, requests: Sequence[RpcRequest]) -> list[Any]:
        return [self.request(method, *parameters) for method, parameters in requests]


def _build_key(request: RpcRequest) -> str:
    return json.dumps(request, sort_keys=True)


def _select(value: object, fields: Sequence[str]) -> dict[str, Any]:
    return {name: each for name, each in parse_object(value, "block or log").items() if name in fields}
