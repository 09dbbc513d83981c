"""What an endpoint says about a task: the contracts' code, views and events, untrusted until compared."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from collegium.chain.evm_probe import BlockSemantics
from collegium.verify.verdict import Checkpoint
from contracts.protocol.abi import ContractName
from contracts.protocol.deployment import Deployment
from contracts.protocol.events import (
    Approved,
    Attested,
    Committed,
    Event,
    GroupEvent,
    Proposed,
    Revoked,
    RoundClosed,
    SignerRotated,
)
from contracts.protocol.views import RoundView, TaskView

SignedEvent = SignerRotated | GroupEvent | Approved | Revoked | Proposed | Committed | Attested
"""What the contracts say when they have taken a message that its node signed."""


class ViewCall(NamedTuple):
    """One call of a view."""

    contract: ContractName
    function: str
    arguments: tuple[object, ...] = ()

    def __str__(self) -> str:
        return f"{self.contract}.{self.function}({', '.join(map(str, self.arguments))})"


@dataclass(frozen=True)
class Block:
    """A block's hash, and when it was sealed."""

    hash: str
    time_unix_s: int


@dataclass(frozen=True)
class LoggedEvent:
    """An event and the number of its block."""

    event: Event
    block: int


@dataclass(frozen=True)
class TaskFacts:
    """A task at one block, with the council and the nodes."""

    task: int
    block: int
    deployment: Deployment
    view: TaskView
    events: tuple[LoggedEvent, ...]
    """Of all tasks, in the chain's order."""
    blocks: Mapping[int, Block]
    """The one that is read, those of the seeds, and those of all events but other tasks'."""
    rounds: Mapping[int, RoundView]
    view_results: Mapping[ViewCall, Any]
    """What the other views say: of the council, nodes, points and money."""
    wallets: frozenset[str]
    """Members, nodes and signing keys that are contracts (ERC-1271)."""
    block_semantics: BlockSemantics
    """What the endpoint claims about ``block.number`` and ``blockhash`` on this chain."""
    reported_seeds: Mapping[int, str]
    """By seed block, what the source of randomness still reports, where seeds are not the RPC's hashes."""

    @property
    def checkpoints(self) -> tuple[Checkpoint, ...]:
        """The model after each closed round, by its first close: a second may lie where no check got to."""
        found: dict[int, Checkpoint] = {}
        for logged in self.events:
            event = logged.event
            if isinstance(event, RoundClosed) and event.task == self.task and event.round not in found:
                found[event.round] = Checkpoint(
                    round=event.round,
                    block=logged.block,
                    block_hash=self.blocks[logged.block].hash,
                    model_digest=event.parent_digest,
                )
        return tuple(found.values())


def concerns(event_or_action: object, task: int) -> bool:
    """Whether it is about that task, or about the whole consortium."""
    return getattr(event_or_action, "task", task) == task
