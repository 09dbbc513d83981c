"""Tests for decoding contract views. The differential test covers real responses."""

import pytest

from contracts.protocol.codec import abi_encode
from contracts.protocol.views import MAX_VIEW_RESULT_BYTES, InvalidViewError, NodeView
from tests.support.protocol_examples import DEPLOYMENT, address
from tests.support.views import Views

NODE = "0x5FC8d32690cc91D4c39d9d3abcBD16989F875707"
RESPONSE = abi_encode(["address", "address", "uint64", "bool", "uint64"], [NODE, address(2), 3, True, 4])


def test_view_calls_the_right_contract_and_checksums_addresses() -> None:
    views = Views(DEPLOYMENT, lambda to, _: {DEPLOYMENT.registry: RESPONSE}[to])
    assert views.node(NODE.lower()) == NodeView(NODE, address(2), 3, True, 4)


@pytest.mark.parametrize(
    "response", [b"", RESPONSE[:-1], b"\xff" * 4096, RESPONSE + bytes(MAX_VIEW_RESULT_BYTES)], ids=len
)
def test_malformed_response_is_rejected(response: bytes) -> None:
    views = Views(DEPLOYMENT, lambda *_: response)
    for read in (lambda: views.node(NODE), lambda: views.task(1), lambda: views.round(1, 1)):
        with pytest.raises(InvalidViewError, match="return data"):
            read()


def test_treasury_views_fail_without_a_treasury() -> None:
    views = Views(DEPLOYMENT.model_copy(update={"treasury": None}), lambda *_: bytes(32))
    with pytest.raises(InvalidViewError, match="no Treasury"):
        views.read(int, "Treasury", "collateral")
