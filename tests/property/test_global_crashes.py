"""Under any sequence of crashes, a round finishes and no node signs conflicting messages."""

import tempfile
from collections import defaultdict
from pathlib import Path

from hypothesis import HealthCheck, event, given, settings
from hypothesis import strategies as st

from contracts.protocol.phase import Phase
from tests.support.global_sim import CrashPoint, Sim
from tier_global.rounds.exchange import AttestReply, CommitReply, RevealReply, RoundReply, TrainReply

NODES = 4
POINTS: tuple[CrashPoint, ...] = (
    "before the work",
    "after the work",
    "before the record",
    "after the record",
    "before the reply",
)
crash_points = st.lists(st.sampled_from(POINTS), max_size=4)


def signed_message(reply: RoundReply) -> tuple[str, object] | None:
    """Return the reply's kind and the message in it that goes on chain."""
    match reply:
        case TrainReply():
            return "proposal", (reply.proposal, reply.signature)
        case CommitReply():
            return "commit", (reply.commit, reply.signature)
        case RevealReply():
            return "reveal", reply.reveal
        case AttestReply():
            return "attestation", (reply.attestation, reply.signature)
    return None


@settings(max_examples=15, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(
    crashes=st.lists(crash_points, min_size=NODES, max_size=NODES),
    dying_coordinators=st.sets(st.integers(min_value=1, max_value=20), max_size=4),
)
def test_crashes_never_change_a_signed_reply(
    crashes: list[list[CrashPoint]], dying_coordinators: set[int]
) -> None:
    with tempfile.TemporaryDirectory() as folder:
        sim = Sim(Path(folder), nodes=NODES)
        for node, points in zip(sim.nodes.values(), crashes, strict=True):
            node.crash.points = list(points)
        sim.kill_coordinator_at = set(dying_coordinators)

        phase = sim.coordinate()

        event(f"ended {phase.label}")
        assert phase is Phase.FINAL
        for node in sim.nodes.values():
            messages_by_kind: dict[str, list[object]] = defaultdict(list)
            for reply in node.replies:
                if (message := signed_message(reply)) is not None:
                    messages_by_kind[message[0]].append(message[1])
            for kind, messages in messages_by_kind.items():
                assert all(message == messages[0] for message in messages), kind
            # No node missed a deadline: the phases are long enough for every crash.
            assert node.address in sim.round.attestations
            assert sim.round.reveals[node.address] == node.stored_scores()
        for node in sim.proposers:
            # Training is repeated only if the node crashed before it stored the result.
            points = crashes[list(sim.nodes).index(node)]
            lost = sum(point in ("after the work", "before the record") for point in points)
            assert sim.nodes[node].inner.jobs["train"] <= 1 + lost


@settings(max_examples=5, deadline=None)
@given(points=crash_points.filter(bool))
def test_node_that_always_crashes_does_not_block_the_others(points: list[CrashPoint]) -> None:
    with tempfile.TemporaryDirectory() as folder:
        sim = Sim(Path(folder), nodes=NODES)
        doomed = next(iter(sim.nodes.values()))
        doomed.crash.points = points[:1] * 1000

        assert sim.coordinate() is Phase.FINAL
        assert sim.round.attestations.keys() >= set(sim.nodes) - {doomed.address}
