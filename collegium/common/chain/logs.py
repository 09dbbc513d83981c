"""Fetches contract logs from providers that limit block ranges, lack filters, or add system logs."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Any

from eth_utils.crypto import keccak

from collegium.common.chain.client import Rpc
from collegium.common.chain.errors import ChainError, RpcRejectedError, RpcUnavailableError
from collegium.common.chain.values import (
    parse_array,
    parse_bytes,
    parse_object,
    parse_quantity,
    parsing_response,
)

DEFAULT_RANGE_BLOCKS = 2_000
"""A block range that nearly every provider accepts."""
_WIDE_RANGE_BLOCKS = 10_000
_WIDEN_AFTER_RANGES = 16
"""Try a wider range after this many successes in a row: a few full blocks may have caused the failure."""
_BLOOM_BITS = 2048
_HASH_OFFSETS = (0, 2, 4)
"""Offsets of the byte pairs in an item's hash that select its three bits (Yellow Paper, 4.4.1)."""

Log = dict[str, Any]


def iter_log_ranges(
    rpc: Rpc,
    addresses: Collection[str],
    topics: Sequence[object],
    blocks: range,
) -> Iterator[tuple[range, list[Log]]]:
    """Yield block ranges with their logs: all at once, or narrower ranges if the endpoint rejects that.

    Args:
        rpc: The connection to the chain.
        addresses: The contracts whose logs are wanted. Other logs are dropped.
        topics: The ``topics`` filter of ``eth_getLogs``.
        blocks: The blocks to search. A descending range searches the newest first.

    Raises:
        ChainError: The endpoint rejects even a single block, or returns logs of other blocks.
    """
    ours, width, in_a_row = {address.lower() for address in addresses}, len(blocks), 0
    while part := blocks[:width]:
        first, last = sorted((part[0], part[-1]))
        query = {"address": [*addresses], "fromBlock": hex(first), "toBlock": hex(last), "topics": topics}
        if (result := _try_get_logs(rpc, query, len(part))) is None:
            width, in_a_row = min(len(part) // 2, _WIDE_RANGE_BLOCKS), 0
            continue
        logs = [parse_object(log, "log") for log in parse_array(result, "logs")]
        if any(parse_quantity(log.get("blockNumber"), "block of a log") not in part for log in logs):
            raise ChainError("the RPC endpoint returned a log from a block that was not requested")
        yield part, [log for log in logs if _emitter(log) in ours]
        blocks, in_a_row = blocks[len(part) :], in_a_row + 1
        if in_a_row % _WIDEN_AFTER_RANGES == 0:
            width *= 2


def _try_get_logs(rpc: Rpc, query: dict[str, Any], block_count: int) -> Any:
    """Return the result of ``eth_getLogs``, or None if the range must be narrowed."""
    try:
        return rpc.request("eth_getLogs", query, retry=block_count == 1)
    except RpcRejectedError:
        if block_count == 1:
            raise
    except RpcUnavailableError:
        # Some providers time out on a very wide range instead of rejecting it.
        if block_count <= DEFAULT_RANGE_BLOCKS:
            return rpc.request("eth_getLogs", query)
    return None


def fetch_block_logs(rpc: Rpc, addresses: Collection[str], headers: Sequence[dict[str, Any]]) -> list[Log]:
    """Return the contracts' logs in the given blocks, in order, checked for completeness.

    A lagging node responds to a range query with an empty list and no error. So all logs of each block are
    requested, by block hash if possible, and compared with the bloom filter in its header.

    Args:
        rpc: The connection to the chain.
        addresses: The contracts whose logs are wanted.
        headers: The JSON-RPC headers of the blocks.

    Raises:
        ChainError: The endpoint does not return the logs, or they contradict a header.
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
            rpc.supports_logs_by_hash.record(by_hash)
            return logs
    raise failures[0]


def _verify_block_logs(header: dict[str, Any], result: object, ours: Collection[str]) -> list[Log]:
    """Check that a block's logs match its header, and return those of our contracts.

    Some chains add system logs, at any position and with any index, that the bloom filter omits.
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
    """Return a log's topics and data as bytes. Raises ``ChainError`` if they are malformed."""
    topics = [
        parse_bytes(topic, "topic", length=32) for topic in parse_array(log.get("topics"), "topics of a log")
    ]
    return topics, parse_bytes(log.get("data"), "data of a log")


def parse_position(log: Log) -> tuple[int, int]:
    """Return a log's block number and its index in the block. Raises ``ChainError`` if they are malformed."""
    block = parse_quantity(log.get("blockNumber"), "block of a log")
    return block, parse_quantity(log.get("logIndex"), "index of a log")


def _index(log: Log) -> int:
    return int(log["logIndex"], 16)


def _emitter(log: Log) -> str:
    return "0x" + parse_bytes(log.get("address"), "address of a log", length=20).hex()


def compute_bloom(logs: Iterable[Mapping[str, Any]]) -> int:
    """Return the 2048-bit ``logsBloom`` of a block that has exactly these JSON-RPC logs."""
    bloom = 0
    for log in logs:
        for item in (log["address"], *log["topics"]):
            bloom |= _bloom_bits(item)
    return bloom


def may_contain_logs(addresses: Iterable[str], header: Mapping[str, Any]) -> bool:
    """Return whether a block's bloom filter matches one of the addresses. False is certain, True is not."""
    bloom = int(header["logsBloom"], 16)
    return any(bloom & bits == bits for bits in map(_bloom_bits, addresses))


@lru_cache(maxsize=4096)
def _bloom_bits(item: str) -> int:
    digest = keccak(hexstr=item)
    bits = 0
    for at in _HASH_OFFSETS:
        bits |= 1 << (int.from_bytes(digest[at : at + 2], "big") % _BLOOM_BITS)
    return bits
