"""A proxy that makes Anvil look like Arbitrum: the RPC's block numbers and hashes are not the EVM's."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from tests.chain.provider import running_provider

OFFSET_BLOCKS = 300_000_000
_NUMBER_FIELDS = ("number", "blockNumber", "fromBlock", "toBlock")
_HASH_FIELDS = ("blockHash", "parentHash")
_BLOCK_PARAMETER = {
    "eth_call": 1,
    "eth_getBalance": 1,
    "eth_getBlockByNumber": 0,
    "eth_getCode": 1,
    "eth_getTransactionCount": 1,
}


@contextmanager
def arbitrum_proxy(rpc_url: str, offset_blocks: int = OFFSET_BLOCKS) -> Iterator[str]:
    """Yield the URL of an honest endpoint with other block hashes, and numbers shifted by the offset."""

    def rewrite(request: dict[str, Any]) -> dict[str, Any]:
        parameters = _translate(request["params"], -offset_blocks)
        if (place := _BLOCK_PARAMETER.get(request["method"])) is not None:
            parameters[place] = _shift(parameters[place], -offset_blocks)
        return request | {"params": parameters}

    def alter(request: dict[str, Any], result: Any) -> Any:
        if request["method"] == "eth_blockNumber":
            return _shift(result, offset_blocks)
        return _translate(result, offset_blocks)

    with running_provider(rpc_url, alter=alter) as provider:
        provider.rewrite = rewrite
        yield provider.url


def _translate(value: Any, offset_blocks: int) -> Any:
    if isinstance(value, list):
        return [_translate(each, offset_blocks) for each in value]
    if not isinstance(value, dict):
        return value
    hashes = (*_HASH_FIELDS, "hash") if "parentHash" in value else _HASH_FIELDS
    return (
        value
        | {name: _shift(value[name], offset_blocks) for name in _NUMBER_FIELDS if value.get(name)}
        # XOR is its own inverse, so this works in both directions.
        | {name: f"0x{int(value[name], 16) ^ 0xA4B1:064x}" for name in hashes if value.get(name)}
    )


def _shift(block: str, offset_blocks: int) -> str:
    return hex(int(block, 16) + offset_blocks) if block.startswith("0x") else block
