"""A node's own reading of the chain: ``contracts.views`` at its own endpoint, and its approvals' events."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol, TypeVar

from eth_abi.abi import encode
from eth_utils.crypto import keccak

from contracts.abi import ContractName
from contracts.deployment import Deployment
from contracts.digests import is_digest
from contracts.views import InvalidView, NodeView, RoundView, TaskView, Views
from tier_global.errors import ChainUnavailable, NodeRefusal
from tier_global.rpc import JsonRpc, NoAnswer, Reverted

_T = TypeVar("_T")
_APPROVED = "0x" + keccak(text="Approved(uint64,address,bytes32,uint256,uint64,bytes)").hex()
_BLOCKS_AT_A_TIME = (10_000, 2_000)
"""How many blocks' events endpoints give that do not give all."""


class ChainView(Protocol):
    """What a node asks the chain. Every method may raise ChainUnavailable."""

    def round(self, task: int, round_number: int) -> RoundView:
        """One round; phase NONE when it was never requested."""

    def task(self, task: int) -> TaskView:
        """One task. Raises NodeRefusal when there is none."""

    def approved_policy_digest(self, task: int, node: str) -> str:
        """The policy that the node's newest approval of a task names. Raises NodeRefusal without one."""

    def node(self, address: str) -> NodeView:
        """One node."""


class JsonRpcChainView:
    """The chain through one RPC endpoint, which is asked again for ``patience_s`` when it gives no answer."""

    def __init__(self, rpc_url: str, deployment: Deployment, patience_s: float = 0.0) -> None:
        self.rpc = JsonRpc(rpc_url, patience_s)
        self._deployment = deployment
        self._views = Views(deployment, self.rpc.call)

    def round(self, task: int, round_number: int) -> RoundView:
        return self.read(RoundView, "Lens", "roundOf", task, round_number)

    def task(self, task: int) -> TaskView:
        try:
            return self.read(TaskView, "Lens", "taskOf", task)
        except Reverted as error:
            if error.name == "TaskUnknown":
                raise NodeRefusal("no_task", f"there is no task {task} on chain") from error
            raise

    def approved_policy_digest(self, task: int, node: str) -> str:
        topics = [
            _APPROVED,
            "0x" + encode(["uint64"], [task]).hex(),
            "0x" + encode(["address"], [node]).hex(),
        ]
        approvals = self._newest_logs(self._deployment.tasks, topics)
        if not approvals:
            raise NodeRefusal("not_approved", f"the chain holds no approval of task {task} by {node}")
        # By the order of the chain: an endpoint may give them in any.
        return max(approvals, key=lambda log: (log.block, log.index)).data

    def node(self, address: str) -> NodeView:
        return self.read(NodeView, "Registry", "nodeOf", address)

    def read(self, kind: type[_T], contract: ContractName, function: str, *arguments: object) -> _T:
        """Any view, as ``kind``. Raises ChainUnavailable."""
        try:
            return self._views.read(kind, contract, function, *arguments)
        except InvalidView as error:
            raise ChainUnavailable(str(error)) from error

    def _newest_logs(self, contract: str, topics: Sequence[str]) -> list["_Log"]:
        """Events of a contract, the newest among them.

        Many endpoints give events of some thousand blocks at a time; then they are looked for backwards.
        """
        first, last = self._deployment.block, "latest"
        found = self._logs(contract, topics, first, last, is_last_try=False)
        if found is not None:
            return found
        head = self.rpc.number("eth_blockNumber")
        sizes = [*_BLOCKS_AT_A_TIME]
        while head >= first:
            begin = max(first, head - sizes[0] + 1)
            found = self._logs(contract, topics, begin, hex(head), is_last_try=len(sizes) == 1)
            if found is None:
                sizes.pop(0)
            elif found:
                return found
            else:
                head = begin - 1
        return []

    def _logs(
        self, contract: str, topics: Sequence[str], first: int, last: str, *, is_last_try: bool
    ) -> list["_Log"] | None:
        """Events of some blocks; None when the endpoint does not give them, and fewer may be asked for."""
        wanted = {"address": contract, "fromBlock": hex(first), "toBlock": last, "topics": topics}
        try:
            logs = (self.rpc.ask if is_last_try else self.rpc.ask_once)("eth_getLogs", wanted)
        except NoAnswer:
            if is_last_try:
                raise
            return None
        try:
            return [
                _Log(int(log["blockNumber"], 16), int(log["logIndex"], 16), _digest_text(log["data"][:66]))
                for log in logs
            ]
        except (TypeError, KeyError, ValueError) as error:
            raise ChainUnavailable("the chain's answer to eth_getLogs cannot be read") from error


@dataclass(frozen=True)
class _Log:
    """One event: where it is on chain, and the first 32 bytes of its data as digest text."""

    block: int
    index: int
    data: str


def _digest_text(data: str) -> str:
    if not is_digest(data):
        raise ValueError("not 32 bytes")
    return data
