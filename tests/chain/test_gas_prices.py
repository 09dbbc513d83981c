"""Prices, costs and limits come from the endpoint."""

import pytest

from collegium.common.chain.client import Rpc
from collegium.common.chain.provider_check import check_provider
from collegium.common.chain.safe_web3 import reprice_transaction
from collegium.common.chain.sender import TransactionSender
from collegium.common.chain.transactions import CallData, Fees
from collegium.common.cli.output import CommandError
from deploy.hub.chain import _wait_for_gas, estimate_deployment_gas
from deploy.hub.expiry_checks import ROUND_GAS, estimate_round_gas, gas_price_wei
from tests.chain.anvil import RICH_KEYS
from tests.chain.provider import tampering_proxy

GWEI = 10**9


def set_market(base_fee_wei=7, tip_wei=0, price_wei=1000, gas_limit=60_000_000):
    def alter(request, result):
        if request["method"] == "eth_getBlockByNumber":
            return result | {"baseFeePerGas": hex(base_fee_wei), "gasLimit": hex(gas_limit)}
        prices = {"eth_maxPriorityFeePerGas": hex(tip_wei), "eth_gasPrice": hex(price_wei)}
        return prices.get(request["method"], result)

    return alter


def sign(url, gas):
    sender = TransactionSender(Rpc(url), 1, RICH_KEYS[0])
    return sender._sign_fields(*sender._build_fields(CallData("0x" + "22" * 20, "0x"), gas, 0))


@pytest.mark.parametrize(
    ("market", "expected"),
    [
        (set_market(), Fees(1007, 993)),
        (set_market(45 * GWEI, GWEI, 46 * GWEI), Fees(10**18 // 12_000_000, GWEI)),
        (set_market(100 * GWEI, GWEI, 101 * GWEI), Fees(201 * GWEI, GWEI)),
    ],
    ids=["Besu's minimum price", "Geth's limit on the total", "beyond that limit anyway"],
)
def test_fees_of_a_full_batch(anvil, market, expected):
    with tampering_proxy(anvil.rpc_url, market) as url:
        assert sign(url, 8_000_000).fees == expected


def test_small_blocks_fail_the_check_and_shrink_a_replacement(anvil):
    signed = sign(anvil.rpc_url, 8_000_000)
    with tampering_proxy(anvil.rpc_url, set_market(gas_limit=4_700_000)) as url:
        states = {each.name: each.state for each in check_provider(url, None, for_hub=True)}
        again = TransactionSender(Rpc(url), 1, RICH_KEYS[0]).sign_replacement(signed, signed.fees)
    assert (states["gas limit"], reprice_transaction(again.raw, 0, 0)["gas"]) == ("failed", 4_700_000)


def test_deployment_estimate_is_close_to_its_cost(anvil, make_consortium):
    rpc, at = Rpc(anvil.rpc_url), make_consortium(collateral=1).deployment
    blocks = [
        anvil.rpc("eth_getBlockByNumber", hex(each), True) for each in range(at.block, anvil.head() + 1)
    ]
    creations = [each["hash"] for block in blocks for each in block["transactions"] if not each.get("to")]
    spent = sum(int(anvil.wait_for_success(each)["gasUsed"], 16) for each in creations)
    assert estimate_deployment_gas(rpc) == pytest.approx(spent, rel=0.15)
    assert estimate_round_gas(rpc) == pytest.approx(ROUND_GAS, rel=0.05)


def test_estimates_follow_a_higher_cost_of_state(anvil):
    def charge_1530_per_byte(request, result):
        """Price a probe's new state as EIP-8037 does: its code, or 64 bytes per slot."""
        if request["method"] != "eth_estimateGas":
            return result
        code = bytes.fromhex(request["params"][0]["data"][2:])
        code_bytes = int.from_bytes(code[1:3]) if code.endswith(b"\xf3") else 0
        return hex(int(result, 16) + code_bytes * (1530 - 200) + code.count(0x55) * (64 * 1530 - 17_100))

    with tampering_proxy(anvil.rpc_url, charge_1530_per_byte) as url:
        assert estimate_deployment_gas(Rpc(url)) == pytest.approx(135_000_000, rel=0.15)
        assert estimate_round_gas(Rpc(url)) == pytest.approx(2.6 * ROUND_GAS, rel=0.1)
        # `hub init` would accept this balance at today's cost of state.
        relayer = "0x" + "37" * 20
        anvil.rpc("anvil_setBalance", relayer, hex(135_000_000 * gas_price_wei(Rpc(url))))
        _wait_for_gas(Rpc(anvil.rpc_url), relayer, 0)
        with pytest.raises(CommandError) as refusal:
            _wait_for_gas(Rpc(url), relayer, 0)
    assert refusal.value.code == "no_gas"
