"""The projection's values as documents: under which key each is stored, and by which labels it is found.

A document's body is its whole dataclass. A field is named here only if something is looked up by it.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum

from contracts.phase import Phase
from contracts.settlement import Standing
from orchestrator.domain.records import RewardLine
from orchestrator.domain.state import (
    ApprovalState,
    NodeState,
    Projected,
    RegistryState,
    RoundState,
    SlashState,
    TaskState,
)

KINDS: dict[type, str] = {
    RegistryState: "registry",
    NodeState: "node",
    SlashState: "slash",
    TaskState: "task",
    ApprovalState: "approval",
    RoundState: "round",
    RewardLine: "reward",
}


class Label(StrEnum):
    """What documents are found by. A document keeps every label that one of its versions had."""

    TASK = "task"
    ROUND = "round"
    """The key of a round."""
    NODE = "node"
    CLOSED = "closed"
    """The phase that a round ended in. The values of all labels below are digests."""
    POLICY = "policy"
    SPEC = "spec"
    GENESIS = "genesis"
    PROPOSED = "proposed"
    """An adapter, named while its round still took proposals."""
    REPORTED = "reported"
    """A report, likewise."""
    DISCLOSED = "disclosed"
    """An adapter, report or aggregate of a round that takes no more proposals."""
    ACCEPTED = "accepted"
    """An adapter that went into the aggregate of a final round."""
    MODEL = "model"
    """The aggregate of a final round."""


@dataclass(frozen=True)
class Document:
    """One version of a value."""

    body: Projected | RewardLine
    block: int
    key: str
    labels: tuple[tuple[Label, str], ...] = ()


def key_of(*parts: int | str) -> str:
    """Numbers and addresses as text that sorts as they do."""
    return "/".join(f"{part:010}" if isinstance(part, int) else part.lower() for part in parts)


def documents_of(state: Projected) -> Iterator[Document]:
    """What is stored of a value."""
    block = state.changed_block
    match state:
        case RegistryState():
            yield Document(state, block, key_of())
        case NodeState():
            yield Document(state, block, key_of(state.node))
        case SlashState():
            labels = (Label.TASK, str(state.task)), (Label.NODE, state.node)
            of_round = Label.ROUND, key_of(state.task, state.round)
            yield Document(state, block, key_of(state.slash), (*labels, of_round))
        case TaskState():
            labels = (Label.SPEC, state.config.spec_digest), (Label.GENESIS, state.config.genesis_digest)
            yield Document(state, block, key_of(state.task), labels)
        case ApprovalState():
            labels = (Label.TASK, str(state.task)), (Label.POLICY, state.policy_digest)
            yield Document(state, block, key_of(state.node, state.task), labels)
        case RoundState():
            yield Document(state, block, key_of(state.task, state.round), tuple(_labels_of_round(state)))
            # Apart too: a page of one node's rewards would else read a whole round for each line.
            for reward in state.rewards:
                line = RewardLine(state.task, state.round, reward.node, reward.amount)
                key = key_of(line.task, line.round, line.node)
                yield Document(line, block, key, ((Label.NODE, line.node),))


def _labels_of_round(state: RoundState) -> Iterator[tuple[Label, str]]:
    takes_proposals = state.phase <= Phase.TRAINING
    for proposal in state.proposals:
        yield Label.PROPOSED if takes_proposals else Label.DISCLOSED, proposal.adapter_digest
        yield Label.REPORTED if takes_proposals else Label.DISCLOSED, proposal.report_digest
        if state.phase is Phase.FINAL and proposal.standing is Standing.ACCEPTED:
            yield Label.ACCEPTED, proposal.adapter_digest
    for attestation in state.attestations:
        yield Label.DISCLOSED, attestation.aggregate_digest
    if state.aggregate_digest is not None:
        yield Label.DISCLOSED, state.aggregate_digest
        yield Label.MODEL, state.aggregate_digest
    if state.phase.closed:
        yield Label.CLOSED, state.phase.label
