"""Tests for governance actions: wallet-compatible hashing, complete descriptions, and file validation."""

import json

import pytest
from eth_account.messages import encode_typed_data

from collegium.common.chain.safe_web3 import Account
from contracts.protocol import governance_actions, views
from contracts.protocol.governance_actions import (
    GovernanceAction,
    GovernanceActionFile,
    GovernanceCall,
    InvalidGovernanceActionError,
    decode_call,
)
from contracts.protocol.signatures import derive_address
from tests.support.protocol_examples import DEPLOYMENT, TERMS, address, another, terms_with

KEY, OTHER_KEY = "0x" + "11" * 32, "0x" + "22" * 32
EXPIRY_UNIX_S = 1_800_000_000
EXAMPLES = (
    governance_actions.Admit(node=address(1), signer=address(2), group=(1 << 60) + 1),
    governance_actions.Dismiss(node=address(1)),
    governance_actions.NameHelper(helper=address(1)),
    governance_actions.SetPayWeight(group=2, weight_percent=250),
    governance_actions.CreateTask(terms=TERMS),
    governance_actions.Pause(task=3),
    governance_actions.Unpause(task=3),
    governance_actions.Cancel(task=3),
    governance_actions.VoidRound(task=3, round=5),
    # A reason is text, even if it looks like an address.
    governance_actions.WithholdPoints(task=3, group=2, reason="0x" + "ab" * 20),
    governance_actions.Waive(task=3, round=5, node=address(1)),
    governance_actions.SetMember(member=address(1), is_member=True, threshold=2),
)
every_action = pytest.mark.parametrize("call", EXAMPLES, ids=lambda call: call.kind)


def draft_action(call: GovernanceCall = EXAMPLES[0]) -> GovernanceAction:
    return GovernanceAction.draft(call, DEPLOYMENT, expiry_unix_s=EXPIRY_UNIX_S)


def test_every_kind_has_an_example_and_a_distinct_description() -> None:
    assert tuple(type(each) for each in EXAMPLES) == governance_actions.CALL_TYPES
    assert len({each.describe()[0] for each in EXAMPLES}) == len(EXAMPLES)


@every_action
def test_call_encoding_matches_the_abi_and_round_trips(call: GovernanceCall) -> None:
    name = type(call).__name__
    arguments = [value for field, value in call if field != "kind"]
    assert call.calldata == views.calldata(call.CONTRACT, name[0].lower() + name[1:], *arguments)
    assert decode_call(call.calldata) == call
    for data in (call.calldata[:-1], call.calldata + b"\0", b"\0" + call.calldata, b""):
        with pytest.raises(InvalidGovernanceActionError):
            decode_call(data)


@every_action
def test_wallet_with_javascript_numbers_produces_the_same_signature(call: GovernanceCall) -> None:
    file = GovernanceActionFile(action=draft_action(call)).signed(KEY)
    typed_data = json.loads(json.dumps(file.action.typed_data()), parse_int=lambda text: int(float(text)))
    signed = Account.sign_message(encode_typed_data(full_message=typed_data), KEY)
    assert file.signatures == {derive_address(KEY): "0x" + bytes(signed.signature).hex()}
    assert GovernanceActionFile.parse(file.to_json()) == file


@every_action
def test_every_field_is_signed_and_all_but_the_salt_are_described(call: GovernanceCall) -> None:
    action = draft_action(call)
    changes = [{name: another(value)} for name, value in action if name != "call"]
    for name, value in call:
        if name != "kind":
            other = terms_with(rounds=1) if name == "terms" else another(value)
            changes.append({"call": call.model_copy(update={name: other})})
    for change in changes:
        changed = action.model_copy(update=change)
        assert changed.digest != action.digest, change
        assert (changed.describe() == action.describe()) == ("salt" in change), change


def test_identical_actions_get_distinct_digests() -> None:
    assert draft_action().digest != draft_action().digest


@pytest.mark.parametrize("change", [{"chain_id": 1}, {"council": address(9)}, {"target": DEPLOYMENT.tasks}])
def test_action_for_another_deployment_is_rejected(change: dict[str, object]) -> None:
    draft_action().require_for(DEPLOYMENT)
    with pytest.raises(InvalidGovernanceActionError, match="this deployment"):
        draft_action().model_copy(update=change).require_for(DEPLOYMENT)


@pytest.mark.parametrize(
    "call", [EXAMPLES[-2], governance_actions.CreateTask(terms=terms_with(gate=DEPLOYMENT.treasury))]
)
@pytest.mark.parametrize("treasury", [None, address(9)])
def test_only_the_deployments_treasury_is_accepted(call: GovernanceCall, treasury: str | None) -> None:
    action = draft_action(call)
    with pytest.raises(InvalidGovernanceActionError, match=r"treasury|target"):
        action.require_for(DEPLOYMENT.model_copy(update={"treasury": treasury}))


def test_action_is_valid_for_thirty_days_before_its_expiry() -> None:
    earliest_unix_s = EXPIRY_UNIX_S - 30 * 86_400
    draft_action().require_current(EXPIRY_UNIX_S)
    draft_action().require_current(earliest_unix_s)
    with pytest.raises(InvalidGovernanceActionError, match="expired at 2027-01-15"):
        draft_action().require_current(EXPIRY_UNIX_S + 1)
    with pytest.raises(InvalidGovernanceActionError, match="30 days"):
        draft_action().require_current(earliest_unix_s - 1)


def test_a_member_counts_once_and_only_by_its_own_signature() -> None:
    member, other = derive_address(KEY), derive_address(OTHER_KEY)
    file = GovernanceActionFile(action=draft_action()).signed(KEY)
    assert file.with_signature(member.lower(), file.signatures[member]) == file
    assert file.is_signed_by_key(member)
    assert not file.is_signed_by_key(other)
    assert not file.with_signature(other, file.signatures[member]).is_signed_by_key(other)
    with pytest.raises(InvalidGovernanceActionError, match="signatures"):
        file.with_signature(other, "nonsense")


@pytest.mark.parametrize(
    "more", [{"words": "Harmless."}, {"action": {}}, {"signatures": {address(n): "0x" for n in range(17)}}]
)
def test_file_holds_the_action_and_signatures_but_no_description(more: dict[str, object]) -> None:
    with pytest.raises(InvalidGovernanceActionError, match=f"file: {next(iter(more))}"):
        GovernanceActionFile.parse(json.dumps({"action": draft_action().model_dump()} | more))
