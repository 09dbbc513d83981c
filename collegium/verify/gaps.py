"""Tells an endpoint that lacks data from one whose data is wrong.

A pruned node, or a lagging one behind a load balancer, may omit a block's logs without an error. The bloom
filter in the block's header still shows that they exist.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from typing import Any, TypeVar

from collegium.common.chain.client import Rpc
from collegium.common.chain.errors import RpcMissingDataError, RpcRejectedError
from collegium.common.chain.logs import Log, compute_bloom, may_contain_logs, parse_position
from collegium.common.chain.values import parse_array, parsing_response
from collegium.common.system.retry import build_retrying
from collegium.verify.facts import LoggedEvent

REMEDY = "it is pruned or lags behind; try again, or use another endpoint"
_MAX_ATTEMPTS = 10
_INITIAL_BACKOFF_S = 0.02
"""All attempts together wait for about ten seconds."""

_T = TypeVar("_T")


def retry_missing(read: Callable[[], _T]) -> _T:
    """Call ``read`` until the endpoint has the data: the next request may reach another of its nodes.

    Clients share no error code for an unknown block, so every rejection is retried.
    """
    retrying = build_retrying(
        lambda error: isinstance(error, RpcMissingDataError | RpcRejectedError),
        max_attempts=_MAX_ATTEMPTS,
        initial_s=_INITIAL_BACKOFF_S,
    )
    return retrying(read)


def find_last_gap(*readings: Iterable[LoggedEvent]) -> int:
    """Return the last block in which one reading has fewer events than another, or -1 if there is none."""
    first, *others = (Counter(each.block for each in events) for events in readings)
    return max((block for other in others for block in (first - other) + (other - first)), default=-1)


def fetch_complete_logs(rpc: Rpc, addresses: Collection[str], blocks: Sequence[int]) -> list[Log]:
    """Return the contracts' logs in chain order, after checking that no block's bloom filter shows more.

    Only omissions are detected. Altered logs are returned, so that the replay can name them as wrong.

    Raises:
        RpcMissingDataError: The endpoint lacks a block or its logs.
        ChainError: It failed or returned unusable data.
    """
    ours = [address.lower() for address in addresses]
    found: list[Log] = []
    with parsing_response():
        headers = [
            each for each in retry_missing(lambda: rpc.headers(blocks)) if may_contain_logs(ours, each)
        ]
        requests = [("eth_getLogs", (_select_block(each) | {"address": ours},)) for each in headers]
        for header, result in zip(headers, retry_missing(lambda: rpc.batch(requests)), strict=True):
            logs = parse_array(result, "logs")
            # A bloom filter has false positives. Only all of the block's logs can show that this is one.
            if may_contain_logs({*ours} - {log["address"].lower() for log in logs}, header):
                logs = retry_missing(partial(_fetch_all_logs, rpc, header))
            number = int(header["number"], 16)
            found += (
                log for log in logs if log["address"].lower() in ours and parse_position(log)[0] == number
            )
    return sorted(found, key=parse_position)


def _fetch_all_logs(rpc: Rpc, header: dict[str, Any]) -> list[Log]:
    logs = parse_array(rpc.request("eth_getLogs", _select_block(header)), "logs")
    if int(header["logsBloom"], 16) & ~compute_bloom(logs):
        number = int(header["number"], 16)
        raise RpcMissingDataError(f"the RPC endpoint omits logs that block {number} has: {REMEDY}")
    return logs


def _select_block(header: dict[str, Any]) -> dict[str, Any]:
    return dict.fromkeys(("fromBlock", "toBlock"), header["number"])
