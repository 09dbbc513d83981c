"""One story on the chain that has a bit of everything the verifier reads."""

from dataclasses import dataclass
from pathlib import Path

from eth_utils.crypto import keccak

from contracts.digests import sha256_digest
from contracts.protocol.governance_actions import (
    Admit,
    Cancel,
    Dismiss,
    NameHelper,
    Pause,
    SetMember,
    Unpause,
    VoidRound,
    Waive,
)
from contracts.protocol.messages import OwnerChange, PayeeChange
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Fault, Standing
from contracts.protocol.signatures import derive_address
from contracts.protocol.terms import MAX_IDLE_S
from tests.chain.anvil import Anvil
from tests.chain.driver import APPEAL_S, GIVER, PHASE_S, TOKEN, Acts, Stage


@dataclass(frozen=True)
class Story:
    """What was played: two tasks, and the first one's rounds by what happened in them."""

    stage: Stage
    task: int
    """With money."""
    other_task: int
    """Without. Paused by a lost seed, then by four aborted rounds, and expired with a round open."""
    final: int
    faulty: int
    """Final and voided, with every kind of fault, and a voter that attests otherwise."""
    refused: int
    """Rejected: nothing was accepted."""
    aborted: int
    """Nobody committed."""
    paused: int
    """Aborted by a pause, when some had revealed."""
    last: int
    """Final, and the task was cancelled while it was open."""


def tell(anvil: Anvil, artifacts: Path) -> Story:
    """Play the story."""
    stage = Stage(anvil, artifacts, (1, 2, 3, 4, 5, 5, 6), collateral=100 * TOKEN)
    task = stage.create_task(rounds=7, gate=stage.deployment.treasury)
    other_task = stage.create_task(rounds=1)
    stage.send("Treasury", "fund", task, 9_000 * TOKEN)
    stage.send("Treasury", "fund", task, 1_000 * TOKEN, sender=GIVER)
    *paying, late = stage.nodes
    everybody = frozenset(stage.nodes)
    for node in paying:
        stage.send("Treasury", "deposit", task, node)

    final = stage.play(task, stage.open_round(task), Acts())
    faulty = _faulty_round(stage, task)
    # The broken adapter's group is in debt at this request, and no longer at the draw.
    stage.send("Treasury", "deposit", task, late)
    refused = stage.request_round(task)
    stage.execute_action(VoidRound(task=task, round=faulty))
    stage.rounds("advance", task)
    stage.play(task, refused, Acts(harmful=everybody))
    _book(stage, task)
    fined = next(each.node for each in stage.view(task, faulty).results if each.fault is Fault.BROKEN)
    stage.execute_action(Waive(task=task, round=faulty, node=fined))

    # Nodes and members come and go.
    revoking, dismissed, rotating = stage.nodes[:3]
    stage.revoke(task, revoking)
    stage.send("Treasury", "withdraw", task, revoking)
    stage.execute_action(Dismiss(node=dismissed))
    stage.rotate(rotating)
    _replace_member(stage)
    aborted = stage.play(task, stage.open_round(task), Acts(silent_voters=everybody))
    stage.execute_action(Admit(node=dismissed, signer=derive_address(stage.key_of[dismissed]), group=2))

    paused = stage.play(task, stage.open_round(task), Acts(), until=Phase.REVEALING)
    assert dismissed not in stage.view(task, paused).seats, "it has to wait out the notice"
    stage.submit_phase(task, paused, Acts(hiding_voters=frozenset({rotating})))
    stage.execute_action(Pause(task=task))
    stage.execute_action(Unpause(task=task))
    _lose_a_seed(stage, other_task)
    stage.execute_action(Unpause(task=other_task))
    _abort_four_times(stage, other_task)

    last = stage.play(task, stage.open_round(task), Acts(), until=Phase.COMMITTING)
    assert dismissed in stage.view(task, last).seats
    stage.execute_action(Cancel(task=task))
    stage.play(task, last, Acts())
    _book(stage, task)
    stage.execute_action(Unpause(task=other_task))
    stage.submit_phase(other_task, stage.open_round(other_task), Acts())
    stage.execute_action(NameHelper(helper=GIVER))
    stage.rpc("evm_increaseTime", MAX_IDLE_S + APPEAL_S)
    stage.send("Tasks", "expire", other_task)
    stage.send_as_owner("changeOwner", OwnerChange, 5, owner=stage.nodes[5])
    stage.send_as_owner("changePayee", PayeeChange, 5, payee=GIVER)
    stage.send("Treasury", "claim", task, 5)
    stage.send("Treasury", "refund", task, GIVER)
    return Story(stage, task, other_task, final, faulty, refused, aborted, paused, last)


def _faulty_round(stage: Stage, task: int) -> int:
    number = stage.open_round(task)
    unopened, broken, hiding, dissenting, _ = stage.view(task, number).proposers
    acts = Acts(
        unopened=frozenset({unopened}),
        broken=frozenset({broken}),
        hiding_voters=frozenset({hiding}),
        attested={dissenting: sha256_digest(b"another aggregate")},
    )
    standings = {each.standing for each in stage.view(task, stage.play(task, number, acts)).proposals}
    assert standings == {Standing.ACCEPTED, Standing.BROKEN}
    assert stage.views.read(int, "Rounds", "pointsOf", task, stage.views.node(broken).group) < 0
    return number


def _book(stage: Stage, task: int) -> None:
    for _ in range(
        stage.views.read(int, "Treasury", "roundsBooked", task), stage.views.task(task).rounds_closed
    ):
        stage.send("Treasury", "book", task)


def _replace_member(stage: Stage) -> None:
    key = keccak(text="a later member")
    stage.execute_action(SetMember(member=derive_address(key), is_member=True, threshold=3))
    leaving = next(iter(stage.council))
    stage.council[derive_address(key)] = key
    stage.execute_action(SetMember(member=leaving, is_member=False, threshold=2))
    del stage.council[leaving]


def _lose_a_seed(stage: Stage, task: int) -> None:
    stage.request_round(task)
    stage.rpc("anvil_mine", hex(257))
    stage.rounds("advance", task)
    assert stage.views.task(task).is_paused


def _abort_four_times(stage: Stage, task: int) -> None:
    """Nobody proposes, after a late draw; one proposes; nobody opens; too few attest."""
    everybody = frozenset(stage.nodes)
    late = stage.request_round(task)
    stage.rpc("evm_increaseTime", PHASE_S + 1)
    stage.rpc("evm_mine")
    stage.rounds("advance", task)
    stage.play(task, late, Acts(silent_proposers=everybody))
    number = stage.open_round(task)
    stage.play(task, number, Acts(silent_proposers=frozenset(stage.view(task, number).proposers[1:])))
    for acts in (Acts(unopened=everybody), Acts(silent_attesters=everybody)):
        stage.play(task, stage.open_round(task), acts)
