"""A scripted chain history that contains every kind of event that the verifier reads, but an early stop."""

from dataclasses import dataclass
from pathlib import Path

from contracts.digests import sha256_digest
from contracts.protocol.codec import SolidityString
from contracts.protocol.governance_actions import (
    Admit,
    Cancel,
    Dismiss,
    NameHelper,
    Pause,
    SetMember,
    SetPayWeight,
    Unpause,
    VoidRound,
    Waive,
    WithholdPoints,
)
from contracts.protocol.messages import ZERO_ADDRESS, OwnerChange, PayeeChange
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Fault, Standing
from contracts.protocol.signatures import derive_address
from contracts.protocol.terms import MAX_IDLE_S
from tests.chain.anvil import Anvil
from tests.chain.consortium import (
    APPEAL_S,
    OUTSIDER,
    OUTSIDER_KEY,
    PHASE_S,
    RELAYER_KEY,
    TOKEN,
    ChainConsortium,
)
from tests.chain.scripted_nodes import RoundScript, derive_key

GROUPS = (1, 2, 3, 4, 5, 5, 6)


@dataclass(frozen=True)
class ChainHistory:
    """Two played tasks, and the first task's round numbers by outcome."""

    consortium: ChainConsortium
    task: int
    """The task with a treasury."""
    other_task: int
    """An unfunded task: paused by a lost seed, then by four aborts, and expired with a round open."""
    final: int
    faulty: int
    """Final and voided, with every kind of fault and a dissenting attestation."""
    refused: int
    """Rejected: nothing was accepted."""
    aborted: int
    """Nobody committed."""
    paused: int
    """Aborted by a pause, when some had revealed."""
    last: int
    """Final without waiting for one vote. The task was cancelled while it was open."""


def build_history(anvil: Anvil, folder: Path) -> ChainHistory:
    """Deploy the contracts and play the history."""
    consortium = ChainConsortium.deploy(anvil, folder, groups=GROUPS, collateral=100 * TOKEN)
    *paying, late = everybody = consortium.addresses
    task = consortium.create_task(rounds=7, is_approved=False)
    for node in everybody:
        consortium.approve(task, node)
    other_task = consortium.create_task(rounds=1, gate=ZERO_ADDRESS)
    consortium.fund(task, 9_000 * TOKEN)
    anvil.give_gas(OUTSIDER)
    consortium.send_to_token("transfer", OUTSIDER, 1_000 * TOKEN)
    consortium.fund(task, 1_000 * TOKEN, OUTSIDER_KEY)
    for node in paying:
        consortium.deposit(task, node)

    consortium.execute_action(SetPayWeight(group=5, weight_percent=250))
    final = consortium.play_round(task)
    # Whatever the later draws cost group 5, it then keeps points to claim.
    consortium.execute_action(SetPayWeight(group=5, weight_percent=25))
    consortium.execute_action(WithholdPoints(task=task, group=3, reason=SolidityString("sent only noise")))
    faulty = _faulty_round(consortium, task)
    consortium.deposit(task, late)
    consortium.execute_action(VoidRound(task=task, round=faulty))
    refused = consortium.play_round(task, RoundScript(harmful=everybody))
    _book(consortium, task)
    fined = next(
        each.node for each in consortium.views.round(task, faulty).results if each.fault is Fault.BROKEN
    )
    consortium.execute_action(Waive(task=task, round=faulty, node=fined))

    # Nodes and members come and go.
    revoking, dismissed, rotating = consortium.addresses[:3]
    consortium.revoke(task, revoking)
    consortium.send("Treasury", "withdraw", task, revoking)
    consortium.execute_action(Dismiss(node=dismissed))
    consortium.rotate(rotating)
    _replace_member(consortium)
    aborted = consortium.play_round(task, RoundScript(silent_voters=everybody))
    consortium.execute_action(Admit(node=dismissed, signer=consortium.nodes[dismissed].signer, group=2))

    paused = consortium.play_round(task, until=Phase.REVEALING)
    assert dismissed not in consortium.views.round(task, paused).seats, "it has to wait out the notice"
    consortium.submit_phase(task, RoundScript(hiding_voters=[rotating]))
    place = task, paused, Phase.REVEALING
    consortium.send("Rounds", "announceEarlyEnd", *place, key=RELAYER_KEY)
    anvil.give_gas(consortium.nodes[rotating].signer)
    consortium.send("Rounds", "keepDeadline", *place, rotating, key=consortium.nodes[rotating].key)
    consortium.execute_action(Pause(task=task))
    consortium.execute_action(Unpause(task=task))
    _lose_a_seed(consortium, other_task)
    consortium.execute_action(Unpause(task=other_task))
    _abort_four_times(consortium, other_task)

    last = consortium.play_round(task, until=Phase.COMMITTING)
    assert dismissed in consortium.views.round(task, last).seats
    consortium.execute_action(Cancel(task=task))
    absent = consortium.views.round(task, last).voters[:1]
    consortium.play_round(task, RoundScript(silent_voters=absent, ended_early=[Phase.COMMITTING]))
    _book(consortium, task)
    consortium.execute_action(Unpause(task=other_task))
    consortium.open_round(other_task)
    consortium.submit_phase(other_task)
    consortium.execute_action(NameHelper(helper=OUTSIDER))
    consortium.anvil.rpc("evm_increaseTime", MAX_IDLE_S + APPEAL_S)
    consortium.send("Tasks", "expire", other_task)
    consortium.send_as_owner("changeOwner", OwnerChange, 5, owner=consortium.addresses[5])
    consortium.send_as_owner("changePayee", PayeeChange, 5, payee=OUTSIDER)
    consortium.send("Treasury", "claim", task, 5)
    consortium.send("Treasury", "refund", task, OUTSIDER)
    return ChainHistory(consortium, task, other_task, final, faulty, refused, aborted, paused, last)


def _faulty_round(consortium: ChainConsortium, task: int) -> int:
    number = consortium.open_round(task)
    unopened, broken, hiding, dissenting, _ = consortium.views.round(task, number).proposers
    script = RoundScript(
        unopened=[unopened],
        broken=[broken],
        hiding_voters=[hiding],
        attested={dissenting: sha256_digest(b"another aggregate")},
    )
    standings = {
        each.standing for each in consortium.views.round(task, consortium.play_round(task, script)).proposals
    }
    assert standings == {Standing.ACCEPTED, Standing.BROKEN}
    assert [each.node for each in consortium.views.round(task, number).results if each.points < 0] == [broken]
    return number


def _book(consortium: ChainConsortium, task: int) -> None:
    for _ in range(
        consortium.views.read(int, "Treasury", "roundsBooked", task),
        consortium.views.task(task).rounds_closed,
    ):
        consortium.send("Treasury", "book", task)


def _replace_member(consortium: ChainConsortium) -> None:
    key = derive_key("a later member")
    consortium.execute_action(SetMember(member=derive_address(key), is_member=True, threshold=3))
    leaving = next(iter(consortium.council))
    consortium.council[derive_address(key)] = key
    consortium.execute_action(SetMember(member=leaving, is_member=False, threshold=2))
    del consortium.council[leaving]


def _lose_a_seed(consortium: ChainConsortium, task: int) -> None:
    consortium.request_round(task)
    consortium.anvil.mine(257)
    consortium.advance(task)
    assert consortium.views.task(task).is_paused


def _abort_four_times(consortium: ChainConsortium, task: int) -> None:
    """Nobody proposes, after a late draw; one proposes; nobody opens; too few attest."""
    everybody = consortium.nodes
    consortium.request_round(task)
    consortium.anvil.pass_time(PHASE_S + 1)
    consortium.advance(task)
    consortium.play_round(task, RoundScript(silent_proposers=everybody))
    number = consortium.open_round(task)
    consortium.play_round(
        task, RoundScript(silent_proposers=consortium.views.round(task, number).proposers[1:])
    )
    for script in (RoundScript(unopened=everybody), RoundScript(silent_attesters=everybody)):
        consortium.play_round(task, script)
