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

    The priority fee is at least `eth_gasPrice` minus the base fee, because only that method shows the minimum
    price that the chain's nodes set.

    Raises:
        ChainError: The endpoint failed, or its response is invalid.
    """
    try:
        tip, price, header = rpc.batch(
            [
                ("eth_maxPriorityFeePerGas", ()),
                ("eth_gasPrice", ()),
                ("eth_getBlockByNumber", ("latest", False)),
            ]
        )
    except RpcRejectedError:
        # One of the two suggestions suffices.
        tip, price, header = None, None, rpc.head()
        try:
            price = rpc.request("eth_gasPrice")
        except RpcRejectedError:
            tip = rpc.request("eth_maxPriorityFeePerGas")
    base_fee = parse_object(header, "newest block").get("baseFeePerGas")
    base_fee_wei = None if base_fee is None else parse_quantity(base_fee, "base fee")
    tip_wei = 0 if tip is None else parse_quantity(tip, "tip")
    if price is not None:
        min_tip_wei = parse_quantity(price, "gas price") - (base_fee_wei or 0)
        tip_wei = max(tip_wei, min_tip_wei) if base_fee_wei else min_tip_wei
    return GasPrices(base_fee_wei, tip_wei, parse_quantity(header.get("gasLimit"), "gas limit"))
