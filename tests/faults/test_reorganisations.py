"""Reorganisations of depth 1 to 10 at each phase, with the phase's messages in the blocks that are lost."""

import pytest

from tests.chain.scripted_nodes import build_spec
from tests.faults.conftest import ON_SQLITE
from tests.faults.hub import (
    DEEPEST_REORGANISATION,
    PHASES,
    REBROADCAST_S,
    RESEND_AFTER_S,
    TASK,
    Hub,
    eventually,
)
from tests.faults.sampling import sample_cases
from tests.faults.snapshot import NETWORKS, Snapshot, build_terms

SECOND_TASK = TASK + 1


@ON_SQLITE
@pytest.mark.parametrize("phase", PHASES)
@pytest.mark.parametrize("depth", sample_cases(10))
def test_a_reorganisation(initial: Snapshot, depth: int, phase: str) -> None:
    # Always start from the initial snapshot: a reorganisation past a snapshot invalidates it.
    with initial.case(f"reorganisation, {phase}", resend_after_s=RESEND_AFTER_S) as hub:
        initial.chain.seal(DEEPEST_REORGANISATION)
        hub.start_worker()
        eventually(hub.is_up_to_date)
        hub.play(lambda: hub.phase() == phase)
        eventually(lambda: hub.act() or initial.chain.waiting())
        initial.chain.seal()
        initial.chain.reorganise(depth)
        hub.pass_time(REBROADCAST_S)
        hub.play_to_the_end()
        initial.assert_consistent(hub)


def approvals(hub: Hub) -> list[str] | None:
    """Who approved the second task, as the hub knows it; None while the chain has no such task."""
    found = {task["task"]: task["approved"] for task in hub.get("/v1/tasks")["items"]}
    return found.get(SECOND_TASK)


@ON_SQLITE
def test_approval_is_mined_before_its_task_after_a_reorganisation(initial: Snapshot) -> None:
    """An outsider creates the task and the hub relays the approval, so no nonce orders the two."""
    chain, consortium, spec = initial.chain, initial.consortium, build_spec("another-task")
    creation, (node, *_) = consortium.draft_task(spec, **build_terms(NETWORKS)), consortium.nodes.values()
    with initial.case("reorganisation, an approval before its task") as hub:
        chain.seal(DEEPEST_REORGANISATION)
        hub.silent_in = PHASES[0]
        hub.start_worker()
        eventually(hub.is_up_to_date)
        before = chain.head()
        hub.put(spec.canonical_bytes())
        chain.send(hub.deployment.council, consortium.sign_action(creation).calldata)
        hub.play(lambda: approvals(hub) == [])
        approval = node.sign_approval(hub.deployment, SECOND_TASK, creation.terms.digest)
        hub.post(approval.api_path, approval.api_body)
        hub.play(lambda: approvals(hub) == [node.address])
        chain.reorganise(chain.head() - before)
        hub.pass_time(REBROADCAST_S)
        eventually(chain.waiting)
        chain.seal()
        chain.send(hub.deployment.council, consortium.sign_action(creation).calldata)
        hub.pass_time(REBROADCAST_S)
        hub.play(lambda: approvals(hub) == [node.address])
        chain.seal(DEEPEST_REORGANISATION)
        hub.play(lambda: not chain.waiting() and hub.is_up_to_date() and hub.is_outbox_empty())
        hub.stop_worker()
        reverted = [
            receipt for _, receipt in chain.transactions(initial.first_block) if receipt["status"] == "0x0"
        ]
        assert len(reverted) == 1
        initial.assert_projection_rebuilds(hub)
