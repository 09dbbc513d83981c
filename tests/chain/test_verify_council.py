"""A pinned council against a forger who runs the real contracts, at the real addresses, on a fake chain."""

import re
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest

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
from tests.chain.consortium import COUNCIL_KEYS, COUNCIL_LINE, MEMBERS, OUTSIDER, ChainConsortium
from tests.chain.history import ChainHistory
from tests.chain.provider import tampering_proxy
from tests.chain.scripted_nodes import NO_EXPIRY_UNIX_S, RoundScript, derive_key
from tests.chain.test_verify import PINNED, find_wrong_fact, read_facts, verify
from tests.chain.test_verify_signatures import one_round, replacing, signers_file

FORGERS = tuple(derive_key(f"forger {number}") for number in range(3))
ACCEPTING_WALLET = "0x631626ba7e60e01b5f5260205ff3"
"""The code of a wallet that accepts any signature."""


@pytest.fixture(scope="module")
def played_once(anvil: Anvil, tmp_path_factory: pytest.TempPathFactory) -> ChainConsortium:
    consortium = ChainConsortium.deploy(anvil, tmp_path_factory.mktemp("council"), collateral=0)
    task = consortium.create_task(rounds=3)
    consortium.play_round(task, RoundScript(silent_proposers=consortium.addresses[:1]))
    consortium.send("Treasury", "book", task)
    return consortium


@pytest.fixture
def consortium(played_once: ChainConsortium) -> Iterator[ChainConsortium]:
    """Task 1 has a final round, in which the first node was fined."""
    with played_once.restored():
        yield played_once


def send_as_council(consortium: ChainConsortium, call: governance_actions.GovernanceCall) -> None:
    """Impersonate the council without a signed action, as only the owner of a fake chain can."""
    anvil, at = consortium.anvil, consortium.deployment
    anvil.give_gas(at.council)
    transaction = {"from": at.council, "to": at.addresses[call.CONTRACT], "data": "0x" + call.calldata.hex()}
    anvil.rpc("anvil_impersonateAccount", at.council)
    anvil.wait_for_success(anvil.rpc("eth_sendTransaction", transaction))


def test_council_call_without_a_signed_action_is_detected(consortium: ChainConsortium) -> None:
    node = consortium.addresses[0]
    script: list[tuple[governance_actions.GovernanceCall, str]] = [
        (governance_actions.Admit(node=OUTSIDER, signer=OUTSIDER, group=9), "NodeAdmitted"),
        (governance_actions.Dismiss(node=node), "NodeDismissed"),
        (governance_actions.NameHelper(helper=OUTSIDER), "HelperNamed"),
        (governance_actions.SetPayWeight(group=1, weight_percent=900), "PayWeightSet"),
        (governance_actions.CreateTask(terms=consortium.views.task(1).terms), "TaskCreated"),
        (governance_actions.Pause(task=1), "TaskPauseChanged"),
        (governance_actions.Unpause(task=1), "TaskPauseChanged"),
        (governance_actions.Cancel(task=1), "TaskCancelled"),
        (governance_actions.VoidRound(task=1, round=1), "RoundVoided"),
        (governance_actions.WithholdPoints(task=1, group=2, reason="idle"), "PointsWithheld"),
        (governance_actions.Waive(task=1, round=1, node=node), "Waived"),
        (governance_actions.SetMember(member=OUTSIDER, is_member=True, threshold=1), "CouncilChanged"),
    ]
    assert tuple(type(call) for call, _ in script) == governance_actions.CALL_TYPES
    for call, event in script:
        with consortium.restored():
            send_as_council(consortium, call)
            wrong = verify(consortium, 1, signers=None).wrong
        assert wrong is not None
        assert (wrong.fact, wrong.suspect) == (
            f"the governance action or step that causes the event {event}",
            "endpoint",
        )
        consortium.execute_action(call)
    assert verify(consortium, 1).wrong is None


def test_a_forger_cannot_take_over_the_nodes_keys(consortium: ChainConsortium) -> None:
    for node, key in zip(consortium.nodes, FORGERS, strict=True):
        consortium.anvil.rpc("anvil_setCode", node, ACCEPTING_WALLET)
        consortium.send("Registry", "rotate", (node, derive_address(key), 0, NO_EXPIRY_UNIX_S), b"")
        consortium.use_key(node, key)
    assert consortium.views.round(1, consortium.play_round(1)).phase is Phase.FINAL
    facts = read_facts(consortium, 1)
    assert (
        find_wrong_fact(consortium, replace(facts, wallets=frozenset())).fact
        == "the signature of the rotation"
    )
    # Nor by declaring their accounts wallets, which fools only a verifier that pins nothing.
    assert find_wrong_fact(consortium, facts).fact == "the number of proven attestations of the model"
    verdict = verify(consortium, 1, signers=None)
    assert (verdict.wrong, verdict.facts_unchecked) == (None, 3 * 4)


def test_message_sent_through_a_wrapper_contract_verifies(consortium: ChainConsortium) -> None:
    node, at, wrapper = consortium.addresses[0], consortium.deployment, "0x" + "77" * 20
    rotation = Rotation(node=node, signer=OUTSIDER, nonce=0, expiry_unix_s=NO_EXPIRY_UNIX_S)
    call = calldata(
        "Registry", "rotate", rotation, rotation.sign(at.registry_domain, consortium.nodes[node].account_key)
    )
    # Bytecode that calls the registry with the calldata appended to it.
    length = f"61{len(call):04x}"
    consortium.anvil.rpc(
        "anvil_setCode", wrapper, f"0x{length}60265f395f5f{length}5f5f73{at.registry[2:]}5af100{call.hex()}"
    )
    consortium.transact(wrapper, b"")
    assert consortium.views.node(node).signer == OUTSIDER
    verdict = verify(consortium, 1)
    assert (verdict.wrong, verdict.notes) == (None, ())


def test_wallet_signatures_are_unchecked_and_cannot_prove_a_model(consortium: ChainConsortium) -> None:
    consortium.anvil.rpc("anvil_setCode", OUTSIDER, ACCEPTING_WALLET)
    consortium.rotate(consortium.addresses[0], OUTSIDER)
    consortium.play_round(1)
    verdict = verify(consortium, 1)
    assert (verdict.wrong, verdict.facts_unchecked, verdict.rounds[-1].phase) == (None, 3, Phase.FINAL)
    consortium.play_round(1, RoundScript(attested={consortium.addresses[1]: "0x" + "11" * 32}))
    wrong = find_wrong_fact(consortium, read_facts(consortium, 1))
    assert (wrong.round, wrong.expected, wrong.found) == (3, "more than half of 3", "1")
    assert wrong.suspect is Suspect.SIGNERS


def test_wallet_without_code_verifies_once_it_is_pinned(consortium: ChainConsortium) -> None:
    consortium.anvil.rpc("anvil_setCode", OUTSIDER, ACCEPTING_WALLET)
    consortium.rotate(consortium.addresses[0], OUTSIDER)
    consortium.play_round(1)
    consortium.anvil.rpc("anvil_setCode", OUTSIDER, "0x")
    line = f"wallet {OUTSIDER}"
    assert line in find_wrong_fact(consortium, read_facts(consortium, 1)).found
    verdict = verify(consortium, 1, signers=parse_signers(f"{COUNCIL_LINE}\n{line}"))
    assert (verdict.ok, verdict.facts_unchecked) == (True, 3)


def test_node_is_not_blamed_without_a_proven_signature(consortium: ChainConsortium) -> None:
    for node, key in zip(consortium.nodes, FORGERS, strict=True):
        consortium.anvil.rpc("anvil_setCode", consortium.nodes[node].signer, ACCEPTING_WALLET)
        consortium.use_key(node, key)
    consortium.play_round(1, RoundScript(broken=consortium.nodes), until=Phase.COMMITTING)
    consortium.play_round(1, until=Phase.ATTESTING)
    wrong = find_wrong_fact(consortium, read_facts(consortium, 1))
    assert (wrong.fact, wrong.suspect) == ("the accepted adapter", Suspect.SIGNERS)


def test_long_member_signature_does_not_break_verification(consortium: ChainConsortium) -> None:
    member, facts = MEMBERS[2], read_facts(consortium, 1)
    consortium.anvil.rpc("anvil_setCode", member, ACCEPTING_WALLET)
    expiry_unix_s = facts.blocks[facts.block].time_unix_s + 999
    action = governance_actions.GovernanceAction.draft(
        governance_actions.Pause(task=1), consortium.deployment, expiry_unix_s=expiry_unix_s
    )
    honest = {each: sign(bytes.fromhex(action.digest[2:]), key) for each, key in consortium.council.items()}

    def execute(size_bytes: int) -> None:
        file = governance_actions.GovernanceActionFile.model_construct(
            action=action, signatures=honest | {member: "0x" + "00" * size_bytes}
        )
        consortium.transact(consortium.deployment.council, file.calldata)

    with pytest.raises(AssertionError, match="was refused"):
        execute(1025)
    execute(1024)
    verdict = verify(consortium, 1)
    assert (verdict.wrong, verdict.notes) == (None, ())


def test_replayed_rotation_is_detected(consortium: ChainConsortium) -> None:
    consortium.rotate(consortium.addresses[0], OUTSIDER)
    consortium.rotate(consortium.addresses[0])
    assert verify(consortium, 1).wrong is None
    facts = read_facts(consortium, 1)
    wrong = find_wrong_fact(consortium, replay_event(facts, mutations.find_event(facts, SignerRotated)))
    assert wrong.fact == "the nonce of the rotation"


def replay_event(facts: TaskFacts, place: int) -> TaskFacts:
    """Repeat an earlier event, with its valid signatures, in the latest block."""
    return replace(facts, events=(*facts.events, replace(facts.events[place], block=facts.block)))


def test_replayed_admission_is_detected(consortium: ChainConsortium) -> None:
    consortium.execute_action(governance_actions.Dismiss(node=consortium.addresses[0]))
    facts = read_facts(consortium, 1)
    wrong = find_wrong_fact(consortium, replay_event(facts, mutations.find_event(facts, ActionExecuted)))
    assert wrong.fact == "whether the governance action Admit is executed only once"


def test_action_needs_enough_distinct_current_members(history: ChainHistory) -> None:
    facts = read_facts(history.consortium, history.task)
    *_, (place, action) = (
        (i, e.event) for i, e in enumerate(facts.events) if isinstance(e.event, ActionExecuted)
    )
    removed, member, _ = COUNCIL_KEYS
    for keys in ((member,), (member, member), (member, removed)):
        signatures = tuple(sign(bytes.fromhex(action.digest[2:]), key) for key in keys)
        forged = replace(action, signers=tuple(map(derive_address, keys)), signatures=signatures)
        wrong = find_wrong_fact(history.consortium, mutations.with_events(facts, place, forged))
        assert (wrong.fact, wrong.found) == ("the valid signatures of the governance action NameHelper", "1")


def test_wallet_signature_is_checked_against_its_pinned_owner(consortium: ChainConsortium) -> None:
    node = consortium.addresses[0]
    consortium.anvil.rpc("anvil_setCode", OUTSIDER, ACCEPTING_WALLET)
    consortium.execute_action(governance_actions.SetMember(member=OUTSIDER, is_member=True, threshold=3))
    consortium.council[OUTSIDER] = consortium.nodes[node].key
    consortium.execute_action(governance_actions.Pause(task=1))
    consortium.rotate(node, OUTSIDER)
    consortium.revoke(1, node)
    verdict = verify(consortium, 1, signers=None)
    assert (verdict.wrong, verdict.facts_unchecked) == (None, 2)
    owner = f"wallet {OUTSIDER} {consortium.nodes[node].signer}"
    for text, more, fact in (
        (COUNCIL_LINE, owner, "the valid signatures of the governance action Pause"),
        (signers_file(consortium), f"{node} {OUTSIDER}\n{owner}", "the signature of the revocation"),
    ):
        wrong = verify(consortium, 1, signers=parse_signers(text)).wrong
        assert wrong is not None
        assert (wrong.fact, wrong.suspect) == (fact, Suspect.SIGNERS)
        verdict = verify(consortium, 1, signers=parse_signers(f"{text}\n{more}"))
        assert (verdict.wrong, verdict.notes) == (None, ())


def test_forged_consortium_does_not_pass_as_the_pinned_one(
    anvil: Anvil, make_consortium: Callable[..., ChainConsortium]
) -> None:
    snapshot = anvil.rpc("evm_snapshot")
    real = make_consortium(groups=())
    anvil.rpc("evm_revert", snapshot)
    forged = make_consortium(founders=FORGERS)
    assert forged.deployment == real.deployment
    task, _ = one_round(forged)
    assert verify(forged, task, signers=None).ok
    assert find_wrong_fact(forged, read_facts(forged, task)).fact == "the founding council"

    # The forger reports the real members' addresses as its own, then declares them wallets.
    theirs, ours = (sort_addresses(map(derive_address, keys)) for keys in (FORGERS, COUNCIL_KEYS))
    renamed = replacing({old.lower(): new.lower() for old, new in zip(theirs, ours, strict=True)})

    def as_wallets(request: dict[str, Any], result: Any) -> Any:
        return (
            ACCEPTING_WALLET
            if (request["method"], result) == ("eth_getCode", "0x")
            else renamed(request, result)
        )

    for alter in (renamed, as_wallets):
        with tampering_proxy(anvil.rpc_url, alter) as url:
            wrong = verify(forged, task, url).wrong
        assert wrong is not None
        assert wrong.fact == "the valid signatures of the governance action Admit"

    # The forger hands the council over to the real members, which needs no signature from them.
    for member in ours:
        forged.execute_action(governance_actions.SetMember(member=member, is_member=True, threshold=1))
    forged.council = {derive_address(FORGERS[-1]): FORGERS[-1]}
    for key, threshold in zip(FORGERS, (1, 1, 2), strict=True):
        forged.execute_action(
            governance_actions.SetMember(member=derive_address(key), is_member=False, threshold=threshold)
        )
    facts = read_facts(forged, task)
    assert facts.events[-1].event == PINNED.council
    assert find_wrong_fact(forged, facts).fact == "the founding council"


def test_round_that_hidden_attestations_could_reject_is_unconfirmed(
    consortium: ChainConsortium, capsys: pytest.CaptureFixture[str]
) -> None:
    """Two of three object. The forger's chain takes the same signed messages, all but one."""
    consortium.play_round(1, until=Phase.ATTESTING)
    script = RoundScript(objecting=consortium.addresses[:2])
    with consortium.restored():
        consortium.play_round(1, script)
        verdict = verify(consortium, 1)
    assert (verdict.wrong, verdict.notes, verdict.rounds[-1].phase) == (None, (), Phase.REJECTED)
    consortium.play_round(1, replace(script, silent_attesters=consortium.addresses[:1]))
    print_verdict(verdict := verify(consortium, 1), as_json=False)
    assert re.search(r"ONLY IF.*attestation.*round 2\b", capsys.readouterr().out.splitlines()[-1])
    (note,) = verdict.notes
    assert re.match("round 2:.*hides attestations", note)
    # On the true chain, nodes continue from that model. A single one may be the forger's ally.
    consortium.open_round(1)
    consortium.submit_phase(1, RoundScript(silent_proposers=consortium.addresses[1:]))
    assert verify(consortium, 1).unconfirmed_rounds == (2,)
    consortium.submit_phase(1, RoundScript(silent_proposers=consortium.addresses[:1]))
    verdict = verify(consortium, 1)
    assert (verdict.wrong, verdict.notes) == (None, ())


def test_an_aborted_round_may_have_been_final(consortium: ChainConsortium) -> None:
    consortium.play_round(1, RoundScript(silent_attesters=consortium.nodes))
    (note,) = verify(consortium, 1).notes
    assert "made it final" in note
