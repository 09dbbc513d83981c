"""A scripted chain history that contains every kind of event that the verifier reads, but an early stop."""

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
from tests.chain.driver import APPEAL_S, FUNDER, PHASE_S, TOKEN, ChainDriver, RoundScript


@dataclass(frozen=True)
class ChainHistory:
    """Two played tasks, and the first task's round numbers by outcome."""

    driver: ChainDriver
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


def build_history(anvil: Anvil, artifacts: Path) -> ChainHistory:
    """Deploy the contracts and play the history."""
    driver = ChainDriver(anvil, artifacts, (1, 2, 3, 4, 5, 5, 6), collateral=100 * TOKEN)
    task = driver.create_task(rounds=7, gate=driver.deployment.treasury)
    other_task = driver.create_task(rounds=1)
    driver.send("Treasury", "fund", task, 9_000 * TOKEN)
    driver.send("Treasury", "fund", task, 1_000 * TOKEN, sender=FUNDER)
    *paying, late = driver.nodes
    everybody = frozenset(driver.nodes)
    for node in paying:
        driver.send("Treasury", "deposit", task, node)

    final = driver.play(task, driver.open_round(task), RoundScript())
    faulty = _faulty_round(driver, task)
    driver.send("Treasury", "deposit", task, late)
    driver.execute_action(VoidRound(task=task, round=faulty))
    refused = driver.play(task, driver.open_round(task), RoundScript(harmful=everybody))
    _book(driver, task)
    fined = next(each.node for each in driver.view(task, faulty).results if each.fault is Fault.BROKEN)
    driver.execute_action(Waive(task=task, round=faulty, node=fined))

    # Nodes and members come and go.
    revoking, dismissed, rotating = driver.nodes[:3]
    driver.revoke(task, revoking)
    driver.send("Treasury", "withdraw", task, revoking)
    driver.execute_action(Dismiss(node=dismissed))
    driver.rotate(rotating)
    _replace_member(driver)
    aborted = driver.play(task, driver.open_round(task), RoundScript(silent_voters=everybody))
    driver.execute_action(
        Admit(node=dismissed, signer=derive_address(driver.signing_keys[dismissed]), group=2)
    )

    paused = driver.play(task, driver.open_round(task), RoundScript(), until=Phase.REVEALING)
    assert dismissed not in driver.view(task, paused).seats, "it has to wait out the notice"
    driver.submit_phase(task, paused, RoundScript(hiding_voters=frozenset({rotating})))
    driver.execute_action(Pause(task=task))
    driver.execute_action(Unpause(task=task))
    _lose_a_seed(driver, other_task)
    driver.execute_action(Unpause(task=other_task))
    _abort_four_times(driver, other_task)

    last = driver.play(task, driver.open_round(task), RoundScript(), until=Phase.COMMITTING)
    assert dismissed in driver.view(task, last).seats
    driver.execute_action(Cancel(task=task))
    absent = frozenset(driver.view(task, last).voters[:1])
    driver.play(task, last, RoundScript(silent_voters=absent, ended_early=frozenset({Phase.COMMITTING})))
    _book(driver, task)
    driver.execute_action(Unpause(task=other_task))
    driver.submit_phase(other_task, driver.open_round(other_task), RoundScript())
    driver.execute_action(NameHelper(helper=FUNDER))
    driver.rpc("evm_increaseTime", MAX_IDLE_S + APPEAL_S)
    driver.send("Tasks", "expire", other_task)
    driver.send_as_owner("changeOwner", OwnerChange, 5, owner=driver.nodes[5])
    driver.send_as_owner("changePayee", PayeeChange, 5, payee=FUNDER)
    driver.send("Treasury", "claim", task, 5)
    driver.send("Treasury", "refund", task, FUNDER)
    return ChainHistory(driver, task, other_task, final, faulty, refused, aborted, paused, last)


def _faulty_round(driver: ChainDriver, task: int) -> int:
    number = driver.open_round(task)
    unopened, broken, hiding, dissenting, _ = driver.view(task, number).proposers
    script = RoundScript(
        unopened=frozenset({unopened}),
        broken=frozenset({broken}),
        hiding_voters=frozenset({hiding}),
        attested={dissenting: sha256_digest(b"another aggregate")},
    )
    standings = {each.standing for each in driver.view(task, driver.play(task, number, script)).proposals}
    assert standings == {Standing.ACCEPTED, Standing.BROKEN}
    assert [each.node for each in driver.view(task, number).results if each.points < 0] == [broken]
    return number


def _book(driver: ChainDriver, task: int) -> None:
    for _ in range(
        driver.views.read(int, "Treasury", "roundsBooked", task), driver.views.task(task).rounds_closed
    ):
        driver.send("Treasury", "book", task)


def _replace_member(driver: ChainDriver) -> None:
    key = keccak(text="a later member")
    driver.execute_action(SetMember(member=derive_address(key), is_member=True, threshold=3))
    leaving = next(iter(driver.council))
    driver.council[derive_address(key)] = key
    driver.execute_action(SetMember(member=leaving, is_member=False, threshold=2))
    del driver.council[leaving]


def _lose_a_seed(driver: ChainDriver, task: int) -> None:
    driver.request_round(task)
    driver.rpc("anvil_mine", hex(257))
    driver.rounds("advance", task)
    assert driver.views.task(task).is_paused


def _abort_four_times(driver: ChainDriver, task: int) -> None:
    """Nobody proposes, after a late draw; one proposes; nobody opens; too few attest."""
    everybody = frozenset(driver.nodes)
    late = driver.request_round(task)
    driver.rpc("evm_increaseTime", PHASE_S + 1)
    driver.rpc("evm_mine")
    driver.rounds("advance", task)
    driver.play(task, late, RoundScript(silent_proposers=everybody))
    number = driver.open_round(task)
    driver.play(
        task, number, RoundScript(silent_proposers=frozenset(driver.view(task, number).proposers[1:]))
    )
    for script in (RoundScript(unopened=everybody), RoundScript(silent_attesters=everybody)):
        driver.play(task, driver.open_round(task), script)
