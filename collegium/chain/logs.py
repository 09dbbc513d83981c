"""The logs of contracts, from providers that bound ranges, lack a filter, or add logs of their own."""

from collections.abc import Collection, Iterator, Sequence
from typing import Any

from collegium.chain.bloom import compute_bloom, may_contain_logs
from collegium.chain.client import Rpc
from collegium.chain.errors import ChainError, RpcRejectedError, RpcUnavailableError
from collegium.chain.values import parse_array, parse_bytes, parse_object, parse_quantity, parsing_response

DEFAULT_RANGE_BLOCKS = 2_000
"""What nearly every provider gives at once."""
_WIDE_RANGE_BLOCKS = 10_000
_WIDEN_AFTER_RANGES = 16
"""So many ranges in a row, and a wider one is tried: a few full blocks may have been the reason."""

Log = dict[str, Any]


def iter_log_ranges(
    rpc: Rpc,
    addresses: Collection[str],
    topics: Sequence[object],
    blocks: range,
    max_blocks: int = DEFAULT_RANGE_BLOCKS,
) -> Iterator[tuple[range, list[Log]]]:
    """The contracts' logs in ranges as wide as the endpoint gives them; ``blocks`` may count down.

    Raises:
        ChainError: it gives not even those of one block, or logs of other blocks.
    """
    ours, width, in_a_row = {address.lower() for address in addresses}, max_blocks, 0
    while part := blocks[:width]:
        first, last = sorted((part[0], part[-1]))
        query = {"address": [*addresses], "fromBlock": hex(first), "toBlock": hex(last), "topics": topics}
        if (result := _try_get_logs(rpc, query, len(part))) is None:
            width, in_a_row = min(len(part) // 2, _WIDE_RANGE_BLOCKS), 0
            continue
        logs = [parse_object(log, "log") for log in parse_array(result, "logs")]
        if any(parse_quantity(log.get("blockNumber"), "block of a log") not in part for log in logs):
            raise ChainError("the RPC endpoint gave a log of a block that was not asked for")
        yield part, [log for log in logs if _emitter(log) in ours]
        blocks, in_a_row = blocks[len(part) :], in_a_row + 1
        if in_a_row % _WIDEN_AFTER_RANGES == 0:
            width = min(2 * width, max_blocks)


def _try_get_logs(rpc: Rpc, query: dict[str, Any], block_count: int) -> Any:
    """None where fewer blocks are to be asked for."""
    try:
        return rpc.request("eth_getLogs", query, retry=block_count == 1)
    except RpcRejectedError:
        if block_count == 1:
            raise
    except RpcUnavailableError:
        # Some do not answer at all where a range is very wide.
        if block_count <= DEFAULT_RANGE_BLOCKS:
            return rpc.request("eth_getLogs", query)
    return None


def fetch_block_logs(rpc: Rpc, addresses: Collection[str], headers: Sequence[dict[str, Any]]) -> list[Log]:
    """The contracts' logs in these very blocks, in their order.

    Asked for a range, a node that lags behind answers with an empty list and no error. So all logs of a block
    are asked for, by its hash where the endpoint can, and held against the bloom filter in its header.

    Raises:
        ChainError: the endpoint does not give them, or they contradict a header.
    """
    ours = {address.lower() for address in addresses}
    with parsing_response():
        headers = [header for header in headers if may_contain_logs(ours, header)]
    failures: list[ChainError] = []
    preferred = rpc.supports_logs_by_hash.value
    for by_hash in (preferred, not preferred):
        filters = (
            {"blockHash": each.get("hash")}
            if by_hash
            else dict.fromkeys(("fromBlock", "toBlock"), each["number"])
            for each in headers
        )
        try:
            results = rpc.batch([("eth_getLogs", (each,)) for each in filters])
            with parsing_response():
                logs = [
                    log
                    for pair in zip(headers, results, strict=True)
                    for log in _verify_block_logs(*pair, ours)
                ]
        except RpcUnavailableError:
            raise
        except ChainError as error:
            failures.append(error)
        else:
            rpc.supports_logs_by_hash.learn(by_hash)
            return logs
    raise failures[0]


def _verify_block_logs(header: dict[str, Any], result: object, ours: Collection[str]) -> list[Log]:
    """Our logs among all of a block. Raises ChainError: they are not the block's, or not all of them.

    Some chains have logs of their own system that the filter lacks, at any place and with any index.
    """
    logs, bloom = parse_array(result, "logs"), int(header["logsBloom"], 16)
    own = [log for log in logs if log["address"].lower() in ours]
    known = own + [
        log for log in logs if log["address"].lower() not in ours and not compute_bloom([log]) & ~bloom
    ]
    indices, last = {_index(log) for log in logs}, max(map(_index, known), default=-1)
    if (
        compute_bloom(known) != bloom
        or sum(0 <= index <= last for index in indices) != last + 1
        or len({_index(log) for log in own}) != len(own)
        or any((log["blockHash"], log["blockNumber"]) != (header["hash"], header["number"]) for log in own)
    ):
        number = int(header["number"], 16)
        raise ChainError(f"the RPC endpoint's logs of block {number} contradict its hash or its bloom filter")
    return sorted(own, key=_index)


def parse_log(log: Log) -> tuple[list[bytes], bytes]:
    """What an event is decoded from. Raises ChainError."""
    topics = [
        parse_bytes(topic, "topic", length=32) for topic in parse_array(log.get("topics"), "topics of a log")
    ]
    return topics, parse_bytes(log.get("data"), "data of a log")


def _index(log: Log) -> int:
    return int(log["logIndex"], 16)


def _emitter(log: Log) -> str:
    return "0x" + parse_bytes(log.get("address"), "address of a log", length=20).hex()
