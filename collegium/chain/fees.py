"""What the next block asks for gas, on chains with a base fee (EIP-1559), with one of zero, and with none."""

from dataclasses import dataclass

from collegium.chain.client import Rpc
from collegium.chain.errors import RpcRejectedError
from collegium.chain.values import parse_object, parse_quantity


@dataclass(frozen=True)
class GasPrices:
    """``base_fee_wei`` None: the chain has none, and takes transactions with one price only."""

    base_fee_wei: int | None
    tip_wei: int
    block_gas_limit: int


def fetch_gas_prices(rpc: Rpc) -> GasPrices:
    """The newest block's base fee, and the tip that the endpoint suggests. Raises ChainError."""
    try:
        tip, header = rpc.batch(
            [("eth_maxPriorityFeePerGas", ()), ("eth_getBlockByNumber", ("latest", False))]
        )
    except RpcRejectedError:
        tip, header = None, rpc.head()
    base_fee = parse_object(header, "newest block").get("baseFeePerGas")
    base_fee_wei = None if base_fee is None else parse_quantity(base_fee, "base fee")
    if tip is not None and base_fee_wei:
        tip_wei = parse_quantity(tip, "tip")
    else:
        # Also without a base fee: a least price that the chain's nodes have set shows only here.
        tip_wei = max(0, rpc.request_int("eth_gasPrice") - (base_fee_wei or 0))
    return GasPrices(base_fee_wei, tip_wei, parse_quantity(header.get("gasLimit"), "gas limit"))
