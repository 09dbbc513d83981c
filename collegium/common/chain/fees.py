"""Gas prices, for chains with an EIP-1559 base fee, with a base fee of zero, and without one."""

from dataclasses import dataclass

from collegium.common.chain.client import Rpc
from collegium.common.chain.errors import RpcRejectedError
from collegium.common.chain.values import parse_object, parse_quantity


@dataclass(frozen=True)
class GasPrices:
    """Current prices per unit of gas, and the block gas limit.

    ``base_fee_wei`` is None on chains that accept only legacy transactions; ``tip_wei`` is then the gas
    price.
    """

    base_fee_wei: int | None
    tip_wei: int
    block_gas_limit: int


def fetch_gas_prices(rpc: Rpc) -> GasPrices:
    """Return the latest block's base fee and gas limit, and the endpoint's suggested priority fee.

    On chains without EIP-1559 fees, the priority fee is derived from `eth_gasPrice`.

    Raises:
        ChainError: The endpoint failed, or its response is invalid.
    """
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
        # With a base fee of zero or none, only eth_gasPrice shows the minimum price that the chain's nodes
        # set.
        tip_wei = max(0, rpc.request_int("eth_gasPrice") - (base_fee_wei or 0))
    return GasPrices(base_fee_wei, tip_wei, parse_quantity(header.get("gasLimit"), "gas limit"))
