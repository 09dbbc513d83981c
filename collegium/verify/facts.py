"""The data that an endpoint reports about a task: views, events and blocks. Untrusted until verified."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from collegium.common.chain.evm_probe import BlockSemantics
from collegium.verify.verdict import Checkpoint
from contracts.protocol.abi import ContractName
from contracts.protocol.deployment import Deployment
from contracts.protocol.events import (
    Approved,
    Attested,
    Committed,
    ContractEvent,
    GroupEvent,
    Proposed,
    Revoked,
    RoundClosed,
    SignerRotated,
)
from contracts.protocol.views import RoundView, TaskView

SignedEvent = SignerRotated | GroupEvent | Approved | Revoked | Proposed | Committed | Attested
"""The events that the contracts emit when they accept a node's signed message."""


class ViewCall(NamedTuple):
    """A call of a contract's view function."""

    contract: ContractName
    function: str
    arguments: tuple[object, ...] = ()

    def __str__(self) -> str:
        return f"{self.contract}.{self.function}({', '.join(map(str, self.arguments))})"


@dataclass(frozen=True)
class BlockStamp:
    """A block's hash and timestamp."""

    hash: str
    time_unix_s: int


@dataclass(frozen=True)
class LoggedEvent:
    """An event and the number of its block."""

    event: ContractEvent
    block: int


@dataclass(frozen=True)
class TaskFacts:
    """The on-chain data of one task at one block, including the council and the nodes."""

    task: int
    block: int
    deployment: Deployment
    view: TaskView
    events: tuple[LoggedEvent, ...]
    """The events of all tasks, in chain order."""
    blocks: Mapping[int, BlockStamp]
    """The block that was read, the seed blocks, and the blocks of all events except those of other tasks."""
    rounds: Mapping[int, RoundView]
    view_results: Mapping[ViewCall, Any]
    """The results of the other view functions: council, nodes, points and treasury."""
    wallets: frozenset[str]
    """Members, nodes and signing keys that are contracts (ERC-1271)."""
    block_semantics: BlockSemantics
    """What the endpoint claims about ``block.number`` and ``blockhash`` on this chain."""
    reported_seeds: Mapping[int, str]
    """By seed block, what the source of randomness still reports, where seeds are not the RPC's hashes."""

    @property
    def discarded_rounds(self) -> tuple[int, ...]:
        """The closed rounds that are voided, or that ended with a voided round's model."""
        voided = {each.aggregate_digest for each in self.rounds.values() if each.is_voided}
        # A forged digest can be that of a model which is still in force.
        voided -= {each.aggregate_digest for each in self.rounds.values() if not each.is_voided}
        voided -= {self.view.terms.initial_adapter_digest}
        numbers = {number for number, each in self.rounds.items() if each.is_voided}
        return tuple(
            sorted(numbers | {each.round for each in self.checkpoints if each.model_digest in voided})
        )

    @property
    def checkpoints(self) -> tuple[Checkpoint, ...]:
        """For each closed round of the task: the block that closed it, and the resulting adapter's digest.

        If the events close a round twice, only the first counts, because the second may be unverified.
        """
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


def applies_to_task(event_or_action: object, task: int) -> bool:
    """Return whether an event or governance call belongs to this task or to the whole consortium."""
    return getattr(event_or_action, "task", task) == task
