"""Tests for the web3 bindings against an untrusted RPC endpoint."""

from typing import Any

import pytest
from eth_abi.abi import encode

from collegium.common.chain.bindings import ContractReader, encode_function
from collegium.common.chain.client import Rpc
from collegium.common.chain.errors import ChainError, ContractRevertError
from contracts.protocol.views import MAX_VIEW_RESULT_BYTES, InvalidViewError, NodeView

ADDRESS = "0x5FbDB2315678afecb367f032d93F642f64180aa3"


class FixedRpc(Rpc):
    """Returns or raises the same result for every request, and records the methods."""

    def __init__(self, result: object) -> None:
        super().__init__("http://chain")
        self.result = result
        self.methods: list[str] = []

    def request(self, method: str, *parameters: object, retry: bool = True) -> Any:
        self.methods.append(method)
        if isinstance(self.result, Exception):
            raise self.result
        return self.result


def make_reader(rpc: Rpc) -> ContractReader:
    return ContractReader(rpc, {"Registry": ADDRESS, "Lens": ADDRESS})


def abi_words(*numbers: int) -> bytes:
    return b"".join(number.to_bytes(32) for number in numbers)


def test_a_view_takes_one_request_and_is_typed() -> None:
    data = encode(["address", "address", "uint64", "bool", "uint64"], [ADDRESS, ADDRESS, 3, True, 4])
    rpc = FixedRpc("0x" + data.hex())
    assert make_reader(rpc).node(ADDRESS.lower()) == NodeView(ADDRESS, ADDRESS, 3, True, 4)
    assert rpc.methods == ["eth_call"]


def test_revert_keeps_its_error_name() -> None:
    with pytest.raises(ContractRevertError) as raised:
        make_reader(FixedRpc(ContractRevertError("TaskUnknown"))).task(1)
    assert raised.value.reason == "TaskUnknown"


@pytest.mark.parametrize("result", [7, {}, "0x1", "text"])
def test_a_result_that_is_not_hex_data_is_a_chain_error(result: object) -> None:
    with pytest.raises(ChainError):
        make_reader(FixedRpc(result)).node(ADDRESS)


@pytest.mark.parametrize("data", [b"", bytes(31), b"\xff" * 160, bytes(MAX_VIEW_RESULT_BYTES + 32)], ids=len)
def test_undecodable_or_oversized_data_is_rejected(data: bytes) -> None:
    with pytest.raises(InvalidViewError):
        make_reader(FixedRpc("0x" + data.hex())).node(ADDRESS)


def test_data_that_points_to_one_array_many_times_is_rejected() -> None:
    # A round's 9 static fields, then 8 arrays. The first three share one array of 100 addresses.
    head_bytes = 17 * 32
    offsets = [head_bytes + 32] * 3 + [head_bytes] * 5
    data = abi_words(32, *[0] * 9, *offsets, 0, 100, *[1] * 100)
    with pytest.raises(InvalidViewError, match="more than once"):
        make_reader(FixedRpc("0x" + data.hex())).round(1, 1)


def test_undeployed_contract_is_named_in_the_error() -> None:
    with pytest.raises(InvalidViewError, match="Treasury"):
        make_reader(FixedRpc("0x")).read(int, "Treasury", "collateral")


@pytest.mark.parametrize("task", [-1, 1 << 64])
def test_arguments_out_of_range_are_a_value_error(task: int) -> None:
    with pytest.raises(ValueError, match="advance"):
        encode_function("Rounds", "advance", task)
