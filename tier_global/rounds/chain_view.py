"""A node's own reading of the chain: ``contracts.protocol.views`` at its own endpoint, and its approvals' events."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Protocol, TypeVar

from collegium.chain.bindings import ContractReader, LogDecoder, encode_topics
from collegium.chain.client import Rpc
from collegium.chain.errors import ChainError, ContractRevertError
from collegium.chain.logs import Log, iter_log_ranges
from collegium.chain.values import parse_quantity
from contracts.protocol.abi import ContractName
from contracts.protocol.deployment import Deployment
from contracts.protocol.events import Approved, InvalidLogError
from contracts.protocol.views import InvalidViewError, NodeView, RoundView, TaskView
from tier_global.errors import ChainUnavailableError, NodeRefusalError

_T = TypeVar("_T")
_ALL_BLOCKS = 1 << 40
"""A node's own endpoint gives one node's approvals of all time at once."""


class ChainView(Protocol):
    """What a node asks the chain. Every method may raise ChainUnavailableError."""

    def round(self, task: int, round_number: int) -> RoundView:
        """One round; phase NONE when it was never requested."""

    def task(self, task: int) -> TaskView:
        """One task. Raises NodeRefusalError when there is none."""

    def approved_policy_digest(self, task: int, node: str) -> str:
        """The policy that the node's newest approval of a task names. Raises NodeRefusalError without one."""

    def node(self, address: str) -> NodeView:
        """One node."""

    def clock_ahead_s(self) -> float:
        """How far this machine's clock is ahead of the chain's; negative: behind it."""


class JsonRpcChainView:
    """The chain through one RPC endpoint, which is asked again for ``retry_timeout_s`` when it gives no answer."""

    def __init__(self, rpc_url: str, deployment: Deployment, retry_timeout_s: float = 0.0) -> None:
        self.rpc = Rpc(rpc_url, deployment.chain_id, retry_timeout_s=retry_timeout_s)
        self._deployment = deployment
        self._views = ContractReader(self.rpc, deployment.addresses)

    def round(self, task: int, round_number: int) -> RoundView:
        return self.read(RoundView, "Lens", "roundOf", task, round_number)

    def task(self, task: int) -> TaskView:
        with translate_chain_errors():
            try:
                return self._views.task(task)
            except ContractRevertError as error:
                # Not every endpoint says why.
                if error.reason == "TaskUnknown" or task > self._views.read(int, "Tasks", "taskCount"):
                    raise NodeRefusalError("no_task", f"there is no task {task} on chain") from error
                raise

    def approved_policy_digest(self, task: int, node: str) -> str:
        topics = encode_topics("Tasks", "Approved", task=task, node=node)
        with translate_chain_errors():
            backwards = range(self.rpc.request_int("eth_blockNumber"), self._deployment.block - 1, -1)
            for _, logs in iter_log_ranges(
                self.rpc, [self._deployment.tasks], topics, backwards, _ALL_BLOCKS
            ):
                if logs:
                    # By the order of the chain: an endpoint may give them in any.
                    event = LogDecoder({"Tasks": self._deployment.tasks}).decode(max(logs, key=_position))
                    if not isinstance(event, Approved):
                        raise ChainError("the RPC endpoint returned a log that was not requested")
                    return event.policy_digest
        raise NodeRefusalError("not_approved", f"the chain holds no approval of task {task} by {node}")

    def node(self, address: str) -> NodeView:
        return self.read(NodeView, "Registry", "nodeOf", address)

    def clock_ahead_s(self) -> float:
        with translate_chain_errors():
            return self.rpc.clock_ahead_s()

    def read(self, kind: type[_T], contract: ContractName, function: str, *arguments: object) -> _T:
        """Any view, as ``kind``. Raises ChainUnavailableError."""
        with translate_chain_errors():
            return self._views.read(kind, contract, function, *arguments)


@contextmanager
def translate_chain_errors() -> Iterator[None]:
    """In the block, what goes wrong with the chain is ChainUnavailableError."""
    try:
        yield
    except (ChainError, InvalidLogError, InvalidViewError) as error:
        raise ChainUnavailableError(str(error)) from error


def _position(log: Log) -> tuple[int, int]:
    return parse_quantity(log["blockNumber"], "block of a log"), parse_quantity(
        log.get("logIndex"), "index of a log"
    )
