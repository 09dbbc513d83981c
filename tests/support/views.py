"""A reader of the contracts' views that needs no web3 and works on any ``eth_call`` function."""

from collections.abc import Callable
from typing import TypeVar

from contracts.protocol import abi
from contracts.protocol.deployment import Deployment
from contracts.protocol.views import (
    InvalidViewError,
    NodeView,
    RoundView,
    TaskView,
    calldata,
    decode_result,
)

_T = TypeVar("_T")


class Views:
    """The views of one deployment. Every method raises InvalidViewError, and whatever ``eth_call`` raises."""

    def __init__(self, deployment: Deployment, eth_call: Callable[[str, bytes], bytes]) -> None:
        """``eth_call`` takes a contract's address and calldata, and returns the raw result."""
        self._addresses = deployment.addresses
        self._eth_call = eth_call

    def task(self, task: int) -> TaskView:
        """One task; the call reverts with ``TaskUnknown`` where there is none."""
        return self.read(TaskView, "Lens", "taskOf", task)

    def round(self, task: int, round_number: int) -> RoundView:
        """One round; phase NONE if it was never requested."""
        return self.read(RoundView, "Lens", "roundOf", task, round_number)

    def node(self, node: str) -> NodeView:
        """One node."""
        return self.read(NodeView, "Registry", "nodeOf", node)

    def read(self, kind: type[_T], contract: abi.ContractName, function: str, *arguments: object) -> _T:
        """Any view, as ``kind``: ``read(int, "Rounds", "pointsOf", task, group)``."""
        if contract not in self._addresses:
            raise InvalidViewError(f"this deployment has no {contract}")
        data = self._eth_call(self._addresses[contract], calldata(contract, function, *arguments))
        return decode_result(kind, contract, function, data)
