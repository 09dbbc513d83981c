"""Reads the on-chain anchors (Merkle roots) of the hub's audit log."""

from collections.abc import Sequence

from eth_abi.abi import decode
from eth_abi.exceptions import DecodingError
from eth_utils.address import to_checksum_address
from eth_utils.crypto import keccak

from collegium.common.chain.client import Rpc
from collegium.common.chain.errors import ChainError, RpcMissingDataError
from collegium.common.chain.logs import iter_log_ranges, parse_log
from collegium.common.chain.values import parse_bytes, parse_quantity
from collegium.verify.chain_source import open_rpc
from collegium.verify.gaps import REMEDY, retry_missing
from contracts.audit.integrity import AnchoredEpoch
from contracts.protocol import abi
from contracts.protocol.deployment import Deployment
from contracts.protocol.views import calldata

_MAX_EPOCH_ROWS = 1 << 20
_ANCHORED = "0x" + keccak(text="Anchored(address,uint64,bytes32,uint64,uint64)").hex()


def read_anchors(
    rpc_url: str, deployment: Deployment, senders: Sequence[str] = ()
) -> tuple[AnchoredEpoch, ...]:
    """Read from the chain the Merkle roots of audit log row ranges that trusted accounts have anchored.

    First checks that the deployment's address holds the code of the Anchors contract.

    Args:
        rpc_url: The chain's JSON-RPC endpoint.
        deployment: The contracts' addresses.
        senders: The trusted accounts. By default the hub's relayer, which the registry stores as ``helper``.

    Raises:
        ChainError: The endpoint failed, serves another chain, omits anchors or returned unusable data, or
            the deployment's address does not hold the Anchors contract.
    """
    rpc = open_rpc(rpc_url, deployment.chain_id)
    code = parse_bytes(rpc.request("eth_getCode", deployment.anchors, "latest"), "code")
    if "0x" + code.hex() != abi.load("Anchors").runtime.bytecode:
        raise ChainError(f"the code at {deployment.anchors} is not the Anchors contract")
    trusted: list[str] = [*map(to_checksum_address, senders)] or [_helper(rpc, deployment)]
    return retry_missing(lambda: _read_epochs(rpc, deployment, trusted))


def _read_epochs(rpc: Rpc, deployment: Deployment, trusted: Sequence[str]) -> tuple[AnchoredEpoch, ...]:
    # Counted before the search, which may then find newer anchors, but never fewer.
    heads = (rpc.call(deployment.anchors, calldata("Anchors", "headOf", sender)) for sender in trusted)
    counts = [int.from_bytes(head[:32]) for head in heads]
    topics = [_ANCHORED, ["0x" + sender[2:].lower().rjust(64, "0") for sender in trusted]]
    blocks = range(deployment.block, rpc.request_int("eth_blockNumber") + 1)
    ranges = iter_log_ranges(rpc, [deployment.anchors], topics, blocks)
    epochs = tuple(_epoch(log, trusted) for _, logs in ranges for log in logs)
    for sender, count in zip(trusted, counts, strict=True):
        numbers = {each.epoch for each in epochs if each.sender == sender}
        if len(numbers) < max([count, *numbers]):
            raise RpcMissingDataError(f"the RPC endpoint omits anchors of {sender}: {REMEDY}")
    return epochs


def _helper(rpc: Rpc, deployment: Deployment) -> str:
    call = {"to": deployment.registry, "data": "0x" + calldata("Registry", "helper").hex()}
    return to_checksum_address(parse_bytes(rpc.request("eth_call", call, "latest"), "helper", length=32)[12:])


def _epoch(log: dict[str, object], trusted: Sequence[str]) -> AnchoredEpoch:
    topics, data = parse_log(log)
    if len(topics) != 3 or len(data) != 96 or "0x" + topics[0].hex() != _ANCHORED or log.get("removed"):
        raise ChainError("the endpoint returned a log that was not requested")
    try:
        root, first, last = decode(["bytes32", "uint64", "uint64"], data)
        (epoch,) = decode(["uint64"], topics[2])
    except (DecodingError, OverflowError, ValueError) as error:
        raise ChainError(f"the endpoint gave an unusable log: {error}") from error
    sender = to_checksum_address(topics[1][12:])
    if sender not in trusted or not 0 < first <= last or last - first >= _MAX_EPOCH_ROWS:
        raise ChainError(
            "the endpoint returned a log that was not requested, or that the contract cannot emit"
        )
    block = parse_quantity(log.get("blockNumber"), "block of a log")
    return AnchoredEpoch(sender, epoch, "0x" + root.hex(), first, last, block)
