"""The document kind of each projected type, and the labels that serve as its secondary indexes.

A document's body is its whole dataclass as JSON. A field appears here only if queries filter by it.
"""

from collections.abc import Iterator
from enum import StrEnum

from contracts.protocol.settlement import Fault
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
    # Also stored separately, so that listing a node's results does not load a whole round per row.
    state.ResultState: "result",
}


class Label(StrEnum):
    """Secondary index keys. A document keeps every label that any of its versions had."""

    TASK = "task"
    NODE = "node"
    HAS = "has"
    """On results: "points" or "fault"."""
    ACCEPTED = "accepted"
    """On final rounds: each node whose update is in the aggregate."""
    PROPOSED = "proposed"
    """On rounds: each node whose proposal was opened and is therefore public."""
    CLOSED = "closed"
    """On closed rounds: the last phase. The values of all labels below are digests."""
    POLICY = "policy"
    SPEC = "spec"
    ARTIFACT = "artifact"
    """Each artifact that the chain references; a parent is an initial adapter or an aggregate."""
    MODEL = "model"
    """On final rounds: the aggregate."""
    VOIDED = "voided"
    """On voided rounds: the aggregate."""


def extract_labels(value: state.Projected) -> Iterator[tuple[Label, str]]:
    """Yield the secondary index entries, as (label, value), for a task, round or other projected state."""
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
                if value.is_voided:
                    yield Label.VOIDED, value.aggregate_digest
                for proposal in value.accepted:
                    yield Label.ACCEPTED, proposal.node
            if value.phase.closed:
                yield Label.CLOSED, value.phase.label
