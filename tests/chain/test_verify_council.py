"""A pinned council against a forger with a chain of its own: the real contracts at the real addresses."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest
from eth_utils.crypto import keccak

from collegium.verify.facts import TaskFacts
from collegium.verify.rendering import print_verdict
from collegium.verify.signers import parse_signers
from collegium.verify.verdict import Suspect
from contracts.protocol import governance_actions
from contracts.protocol.events import ActionExecuted, SignerRotated
from contracts.protocol.messages import Rotation
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import sort_addresses
from contracts.protocol.signatures import derive_address, sign
from contracts.protocol.views import calldata
from tests.chain import mutations
from tests.chain.anvil import Anvil
from tests.chain.driver import COUNCIL_LINE, FOUNDERS, GIVER, LATER_UNIX_S, Acts, Stage
from tests.chain.history import Story
from tests.chain.provider import tampering_proxy
from tests.chain.test_verify import PINNED, facts_of, verify, wrong_in
from tests.chain.test_verify_signatures import known, one_round, replacing

FORGERS = tuple(keccak(text=f"forger {number}") for number in range(3))
SAYS_YES = "0x631626ba7e60e01b5f5260205ff3"
"""The code of a wallet that accepts any signature."""


@pytest.fixture(scope="module")
def played_once(anvil: Anvil, tmp_path_factory: pytest.TempPathFactory) -> Stage:
    stage = Stage(anvil, tmp_path_factory.mktemp("council"), collateral=0)
    task = stage.create_task(rounds=3, gate=stage.deployment.treasury)
    stage.play(task, stage.open_round(task), Acts(silent_proposers=frozenset(stage.nodes[:1])))
    stage.send("Treasury", "book", task)
    return stage


@pytest.fixture
def stage(played_once: Stage) -> Iterator[Stage]:
    """Task 1 has a final round, in which the first node was fined."""
    snapshot = played_once.rpc("evm_snapshot")
    keys = dict(played_once.key_of), dict(played_once.council)
    yield played_once
    played_once.rpc("evm_revert", snapshot)
    played_once.key_of, played_once.council = keys


def test_no_act_of_the_council_counts_without_an_order(stage: Stage) -> None:
    node = stage.nodes[0]
    acts: list[tuple[governance_actions.GovernanceCall, str]] = [
        (governance_actions.Admit(node=GIVER, signer=GIVER, group=9), "NodeAdmitted"),
        (governance_actions.Dismiss(node=node), "NodeDismissed"),
        (governance_actions.NameHelper(helper=GIVER), "HelperNamed"),
        (governance_actions.CreateTask(terms=stage.views.task(1).terms), "TaskCreated"),
        (governance_actions.Pause(task=1), "TaskPauseChanged"),
        (governance_actions.Unpause(task=1), "TaskPauseChanged"),
        (governance_actions.Cancel(task=1), "TaskCancelled"),
        (governance_actions.VoidRound(task=1, round=1), "RoundVoided"),
        (governance_actions.Waive(task=1, round=1, node=node), "Waived"),
        (governance_actions.SetMember(member=GIVER, is_member=True, threshold=1), "CouncilChanged"),
    ]
    assert tuple(type(call) for call, _ in acts) == governance_actions.CALL_TYPES
    for call, event in acts:
        snapshot = stage.rpc("evm_snapshot")
        stage.send_past_the_council(call)
        wrong = verify(stage, 1, signers=None).wrong
        assert wrong is not None
        assert (wrong.fact, wrong.suspect) == (
            f"the governance action or step that causes the event {event}",
            "endpoint",
        )
        stage.rpc("evm_revert", snapshot)
        stage.execute_action(call)
    assert verify(stage, 1).wrong is None


def test_a_forger_cannot_take_over_the_nodes_keys(stage: Stage) -> None:
    for node, key in zip(stage.nodes, FORGERS, strict=True):
        stage.rpc("anvil_setCode", node, SAYS_YES)
        stage.send("Registry", "rotate", (node, derive_address(key), 0, LATER_UNIX_S), b"")
        stage.key_of[node] = key
    assert stage.view(1, stage.play(1, stage.open_round(1), Acts())).phase is Phase.FINAL
    facts = facts_of(stage, 1)
    assert wrong_in(stage, replace(facts, wallets=frozenset())).fact == "the signature of the rotation"
    # Nor by calling their accounts wallets, which fools only who has pinned nothing.
    assert wrong_in(stage, facts).fact == "the number of proven attestations of the model"
    verdict = verify(stage, 1, signers=None)
    assert (verdict.wrong, verdict.facts_unchecked) == (None, 3 * 4)


def test_a_message_may_come_through_a_contract_that_hides_it(stage: Stage) -> None:
    node, at, wrapper = stage.nodes[0], stage.deployment, "0x" + "77" * 20
    rotation = Rotation(node=node, signer=GIVER, nonce=0, expiry_unix_s=LATER_UNIX_S)
    call = calldata(
        "Registry", "rotate", rotation, rotation.sign(at.registry_domain, stage.account_key_of[node])
    )
    # Code that calls the registry with the bytes behind its own end.
    length = f"61{len(call):04x}"
    stage.rpc(
        "anvil_setCode", wrapper, f"0x{length}60265f395f5f{length}5f5f73{at.registry[2:]}5af100{call.hex()}"
    )
    stage.transact(GIVER, wrapper, b"")
    assert stage.views.node(node).signer == GIVER
    verdict = verify(stage, 1)
    assert (verdict.wrong, verdict.notes) == (None, ())


def test_a_wallet_spoils_no_verdict_and_proves_no_model(stage: Stage) -> None:
    stage.rpc("anvil_setCode", GIVER, SAYS_YES)
    stage.rotate(stage.nodes[0], GIVER)
    stage.play(1, stage.open_round(1), Acts())
    verdict = verify(stage, 1)
    assert (verdict.wrong, verdict.facts_unchecked, verdict.rounds[-1].phase) == (None, 3, Phase.FINAL)
    stage.play(1, stage.open_round(1), Acts(attested={stage.nodes[1]: "0x" + "11" * 32}))
    wrong = wrong_in(stage, facts_of(stage, 1))
    assert (wrong.round, wrong.expected, wrong.found) == (3, "more than half of 3", "1")
    assert wrong.suspect is Suspect.SIGNERS


def test_a_wallet_that_removes_its_code_spoils_no_verdict_for_ever(stage: Stage) -> None:
    stage.rpc("anvil_setCode", GIVER, SAYS_YES)
    stage.rotate(stage.nodes[0], GIVER)
    stage.play(1, stage.open_round(1), Acts())
    stage.rpc("anvil_setCode", GIVER, "0x")
    line = f"wallet {GIVER}"
    assert line in wrong_in(stage, facts_of(stage, 1)).found
    verdict = verify(stage, 1, signers=parse_signers(f"{COUNCIL_LINE}\n{line}"))
    assert (verdict.ok, verdict.facts_unchecked) == (True, 3)


def test_no_node_is_accused_of_what_is_not_proven(stage: Stage) -> None:
    for node, key in zip(stage.nodes, FORGERS, strict=True):
        stage.rpc("anvil_setCode", derive_address(stage.key_of[node]), SAYS_YES)
        stage.key_of[node] = key
    stage.play(1, stage.open_round(1), Acts(broken=frozenset(stage.nodes)), until=Phase.COMMITTING)
    stage.play(1, 2, Acts(), until=Phase.ATTESTING)
    wrong = wrong_in(stage, facts_of(stage, 1))
    assert (wrong.fact, wrong.suspect) == ("the accepted adapter", Suspect.SIGNERS)


def test_a_members_long_signature_spoils_no_order_that_others_signed(stage: Stage) -> None:
    member, facts = derive_address(FOUNDERS[2]), facts_of(stage, 1)
    stage.rpc("anvil_setCode", member, SAYS_YES)
    expiry_unix_s = facts.blocks[facts.block].time_unix_s + 999
    action = governance_actions.GovernanceAction.draft(
        governance_actions.Pause(task=1), stage.deployment, expiry_unix_s=expiry_unix_s
    )
    honest = {each: sign(bytes.fromhex(action.digest[2:]), key) for each, key in stage.council.items()}

    def execute(size_bytes: int) -> None:
        file = governance_actions.GovernanceActionFile.model_construct(
            action=action, signatures=honest | {member: "0x" + "00" * size_bytes}
        )
        stage.transact(GIVER, stage.deployment.council, file.calldata)

    with pytest.raises(AssertionError, match="was refused"):
        execute(1025)
    execute(1024)
    verdict = verify(stage, 1)
    assert (verdict.wrong, verdict.notes) == (None, ())


def test_an_old_rotation_does_not_bring_a_stolen_key_back(stage: Stage) -> None:
    stage.rotate(stage.nodes[0], GIVER)
    stage.rotate(stage.nodes[0])
    assert verify(stage, 1).wrong is None
    facts = facts_of(stage, 1)
    wrong = wrong_in(stage, again(facts, mutations.place_of(facts, SignerRotated)))
    assert wrong.fact == "the nonce of the rotation"


def again(facts: TaskFacts, place: int) -> TaskFacts:
    """An earlier event once more, with its true signatures, in the newest block."""
    return replace(facts, events=(*facts.events, replace(facts.events[place], block=facts.block)))


def test_an_old_admission_does_not_bring_a_dismissed_node_back(stage: Stage) -> None:
    stage.execute_action(governance_actions.Dismiss(node=stage.nodes[0]))
    facts = facts_of(stage, 1)
    wrong = wrong_in(stage, again(facts, mutations.place_of(facts, ActionExecuted)))
    assert wrong.fact == "whether the governance action Admit is executed only once"


def test_an_order_needs_enough_different_members_of_its_time(story: Story) -> None:
    facts = facts_of(story.stage, story.task)
    *_, (place, action) = (
        (i, e.event) for i, e in enumerate(facts.events) if isinstance(e.event, ActionExecuted)
    )
    removed, member, _ = FOUNDERS
    for keys in ((member,), (member, member), (member, removed)):
        signatures = tuple(sign(bytes.fromhex(action.digest[2:]), key) for key in keys)
        forged = replace(action, signers=tuple(map(derive_address, keys)), signatures=signatures)
        wrong = wrong_in(story.stage, mutations.with_events(facts, place, forged))
        assert (wrong.fact, wrong.found) == ("the valid signatures of the governance action NameHelper", "1")


def test_a_wallet_counts_by_the_key_that_is_pinned_for_it(stage: Stage) -> None:
    node = stage.nodes[0]
    stage.rpc("anvil_setCode", GIVER, SAYS_YES)
    stage.execute_action(governance_actions.SetMember(member=GIVER, is_member=True, threshold=3))
    stage.council[GIVER] = stage.key_of[node]
    stage.execute_action(governance_actions.Pause(task=1))
    stage.rotate(node, GIVER)
    stage.revoke(1, node)
    verdict = verify(stage, 1, signers=None)
    assert (verdict.wrong, verdict.facts_unchecked) == (None, 2)
    owner = f"wallet {GIVER} {derive_address(stage.key_of[node])}"
    for text, more, fact in (
        (COUNCIL_LINE, owner, "the valid signatures of the governance action Pause"),
        (known(stage), f"{node} {GIVER}\n{owner}", "the signature of the revocation"),
    ):
        wrong = verify(stage, 1, signers=parse_signers(text)).wrong
        assert wrong is not None
        assert (wrong.fact, wrong.suspect) == (fact, Suspect.SIGNERS)
        verdict = verify(stage, 1, signers=parse_signers(f"{text}\n{more}"))
        assert (verdict.wrong, verdict.notes) == (None, ())


def test_a_made_up_consortium_does_not_pass_for_the_pinned_one(
    anvil: Anvil, make_stage: Callable[..., Stage]
) -> None:
    snapshot = anvil.rpc("evm_snapshot")
    real = make_stage(groups=())
    anvil.rpc("evm_revert", snapshot)
    forged = make_stage(founders=FORGERS)
    assert forged.deployment == real.deployment
    task, _ = one_round(forged)
    assert verify(forged, task, signers=None).ok
    assert wrong_in(forged, facts_of(forged, task)).fact == "the founding council"

    # It gives its members the real ones' names, and then calls these wallets.
    theirs, ours = (sort_addresses(map(derive_address, keys)) for keys in (FORGERS, FOUNDERS))
    renamed = replacing({old.lower(): new.lower() for old, new in zip(theirs, ours, strict=True)})

    def as_wallets(request: dict[str, Any], result: Any) -> Any:
        return SAYS_YES if (request["method"], result) == ("eth_getCode", "0x") else renamed(request, result)

    for alter in (renamed, as_wallets):
        with tampering_proxy(anvil.rpc_url, alter) as url:
            wrong = verify(forged, task, url).wrong
        assert wrong is not None
        assert wrong.fact == "the valid signatures of the governance action Admit"

    # It hands over to the real members, which takes no signature of theirs.
    for member in ours:
        forged.execute_action(governance_actions.SetMember(member=member, is_member=True, threshold=1))
    forged.council = {derive_address(FORGERS[-1]): FORGERS[-1]}
    for key, threshold in zip(FORGERS, (1, 1, 2), strict=True):
        forged.execute_action(
            governance_actions.SetMember(member=derive_address(key), is_member=False, threshold=threshold)
        )
    facts = facts_of(forged, task)
    assert facts.events[-1].event == PINNED.council
    assert wrong_in(forged, facts).fact == "the founding council"


def test_a_model_that_hidden_attestations_may_have_rejected_is_said_to_be_open(
    stage: Stage, capsys: pytest.CaptureFixture[str]
) -> None:
    """Two of three object. The forger's chain takes the same signed messages, all but one."""
    number = stage.play(1, stage.open_round(1), Acts(), until=Phase.ATTESTING)
    acts = Acts(objecting=frozenset(stage.nodes[:2]))
    snapshot = stage.rpc("evm_snapshot")
    stage.play(1, number, acts)
    verdict = verify(stage, 1)
    assert (verdict.wrong, verdict.notes, verdict.rounds[-1].phase) == (None, (), Phase.REJECTED)
    stage.rpc("evm_revert", snapshot)
    stage.play(1, number, replace(acts, silent_attesters=frozenset(stage.nodes[:1])))
    print_verdict(verdict := verify(stage, 1), as_json=False)
    assert "ok ONLY IF no attestation of round 2 is hidden" in capsys.readouterr().out.splitlines()[-1]
    (note,) = verdict.notes
    assert note.startswith("round 2: whether the endpoint hides attestations")
    # Where it is the true chain, nodes go on from that model. One alone may be the forger's ally.
    stage.submit_phase(1, stage.open_round(1), Acts(silent_proposers=frozenset(stage.nodes[1:])))
    assert verify(stage, 1).unconfirmed_rounds == (2,)
    stage.submit_phase(1, 3, Acts())
    verdict = verify(stage, 1)
    assert (verdict.wrong, verdict.notes) == (None, ())


def test_an_aborted_round_may_have_been_final(stage: Stage) -> None:
    stage.play(1, stage.open_round(1), Acts(silent_attesters=frozenset(stage.nodes)))
    (note,) = verify(stage, 1).notes
    assert "could have made it final" in note
