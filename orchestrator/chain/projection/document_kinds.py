"""The projection's values as documents: the name of each kind, and the labels by which it is found.

A document's body is its whole dataclass. A field is named here only if something is looked up by it.
"""

from collections.abc import Iterator
from enum import StrEnum

from contracts.protocol.settlement import Fault, Standing
from orchestrator.chain.projection import state

KINDS: dict[type, str] = {
    state.CouncilState: "council",
    state.ExecutedAction: "action",
    state.NodeState: "node",
    state.GroupState: "group",
    state.ConsentState: "consent",
    state.TaskState: "task",
    state.ApprovalState: "approval",
    state.RoundState: "round",
    # Apart from its round too: a page of one node's results would else read a whole round for each line.
    state.ResultState: "result",
}


class Label(StrEnum):
    """What documents are found by. A document keeps every label that one of its versions had."""

    TASK = "task"
    NODE = "node"
    HAS = "has"
    """Of a result: "points" or "fault"."""
    ACCEPTED = "accepted"
    """Of a final round: the nodes whose updates are in its aggregate."""
    PROPOSED = "proposed"
    """Of any round: the nodes whose proposals were opened, and so are public."""
    CLOSED = "closed"
    """The phase that a round ended in. The values of all labels below are digests."""
    POLICY = "policy"
    SPEC = "spec"
    ARTIFACT = "artifact"
    """Every artifact that the chain names; a parent is a genesis or an aggregate."""
    MODEL = "model"
    """The aggregate of a final round."""


def extract_labels(value: state.Projected) -> Iterator[tuple[Label, str]]:
    """What a value is found by beside its key."""
    match value:
        case state.TaskState():
            yield Label.SPEC, value.terms.spec_digest
            yield Label.ARTIFACT, value.terms.spec_digest
            yield Label.ARTIFACT, value.terms.initial_adapter_digest
        case state.ApprovalState():
            yield Label.TASK, str(value.task)
            yield Label.POLICY, value.policy_digest
        case state.ResultState():
            yield Label.NODE, value.node
            if value.points != 0:
                yield Label.HAS, "points"
            if value.fault is not Fault.NONE:
                yield Label.HAS, "fault"
        case state.RoundState():
            for proposal in value.proposals:
                yield Label.PROPOSED, proposal.node
                yield Label.ARTIFACT, proposal.adapter_digest
                yield Label.ARTIFACT, proposal.report_digest
            for attestation in value.attestations:
                yield Label.ARTIFACT, attestation.aggregate_digest
            if value.aggregate_digest is not None:
                yield Label.MODEL, value.aggregate_digest
                for proposal in value.proposals:
                    if proposal.standing is Standing.ACCEPTED:
                        yield Label.ACCEPTED, proposal.node
            if value.phase.closed:
                yield Label.CLOSED, value.phase.label
