"""Governance actions at the hub, against the real contracts."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from contracts.api.council import GovernanceActionResponse
from contracts.protocol.governance_actions import (
    Admit,
    Cancel,
    CreateTask,
    Dismiss,
    GovernanceActionFile,
    Pause,
    SetMember,
    Unpause,
    VoidRound,
)
from contracts.protocol.messages import GroupConsent
from contracts.protocol.terms import DAY_S
from orchestrator.governance.council import service as actions
from orchestrator.governance.council.queries import GovernanceActionRepository
from orchestrator.worker.housekeeping import delete_expired_rows
from tests.chain.anvil import running_anvil
from tests.chain.consortium import COUNCIL_KEYS, DEFAULT_TERMS, MEMBERS, RELAYER_KEY, ChainConsortium
from tests.chain.hub_on_anvil import Hub, hub_on
from tests.chain.scripted_nodes import create_nodes

NODE = "0x" + "11" * 20
ADMIT = Admit(node=NODE, signer=NODE, group=9)
REQUEST = {"node": NODE, "signer": NODE, "group": 9, "name": "aurora"}
WALLET = "0x" + "77" * 20
ACCEPTING_WALLET, REJECTING_WALLET = "0x631626ba7e60e01b60005260206000f3", "0x00"
"""The bytecode of an ERC-1271 wallet that accepts every signature, and of one that accepts none."""
CURVE_ORDER = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
A, B, C = COUNCIL_KEYS


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ChainConsortium]:
    folder = tmp_path_factory.mktemp("council")
    with running_anvil(folder / "anvil.log") as anvil:
        yield ChainConsortium.deploy(anvil, folder, groups=())


@pytest.fixture
def hub(consortium: ChainConsortium, tmp_path: Path) -> Iterator[Hub]:
    with hub_on(consortium, tmp_path) as hub:
        yield hub


def drafted(hub: Hub, **changes: object) -> GovernanceActionFile:
    response = hub.request("POST", "/v1/nodes", REQUEST | changes)
    assert response.status_code == 202, response.text
    return GovernanceActionResponse.model_validate(response.json()).file


def waiting(hub: Hub) -> list[str]:
    return [
        each["action"] for each in hub.request("GET", "/v1/governance-actions?status=waiting").json()["items"]
    ]


def test_nothing_happens_until_enough_members_have_signed(hub: Hub, consortium: ChainConsortium) -> None:
    nonce, file = consortium.lane.next_nonce(), drafted(hub)
    assert drafted(hub) == file
    assert [hub.submit(file.signed(A)), hub.submit(file.signed(A), "admin")] == ["waiting"] * 2
    hub.step()
    assert (waiting(hub), consortium.lane.next_nonce()) == ([file.action.digest], nonce)
    body = {"member": MEMBERS[2], "signature": file.signed(C).signatures[MEMBERS[2]]}
    response = hub.request("POST", f"/v1/governance-actions/{file.action.digest}/signatures", body, "auditor")
    assert response.json()["status"] == "sending"
    assert set(hub.until(file, "executed").signed) == {MEMBERS[0], MEMBERS[2]}
    assert hub.request("GET", f"/v1/nodes/{NODE}").json()["name"] == "aurora"
    rows = hub.request("GET", "/v1/audit").json()["items"]
    assert [row["operation"] for row in rows] == ["admit_node", "submit_action", "sign_action"]
    assert (drafted(hub).action, hub.submit(file.signed(B), "admin")) == (file.action, "executed")
    hub.step()
    assert (waiting(hub), consortium.lane.next_nonce()) == ([], nonce + 1)


def test_hub_accepts_only_signatures_that_the_chain_would(hub: Hub, consortium: ChainConsortium) -> None:
    file = consortium.sign_action(ADMIT, [A])
    good = file.signatures[MEMBERS[0]]
    assert hub.submit(consortium.sign_action(ADMIT, [RELAYER_KEY])) == "not_allowed"
    assert hub.submit(file.signed(RELAYER_KEY)) == "waiting"
    s, v = int(good[66:130], 16), int(good[130:], 16)
    twins = (f"{good[:66]}{CURVE_ORDER - s:064x}{55 - v:02x}", f"{good[:130]}{v - 27:02x}")
    for wrong in (*twins, "0x", consortium.sign_action(ADMIT).signatures[MEMBERS[0]]):
        assert hub.submit(file.with_signature(MEMBERS[0], wrong)) == "bad_signature"
    for member in (MEMBERS[1], NODE):
        response = hub.request(
            "POST",
            f"/v1/governance-actions/{file.action.digest}/signatures",
            {"member": member, "signature": good},
        )
        assert response.json()["code"] == "bad_signature"
    assert hub.get_action(file).file == file


def test_joining_an_existing_group_needs_the_owners_consent(hub: Hub, consortium: ChainConsortium) -> None:
    consortium.add_nodes(create_nodes([ADMIT.group]))
    hub.step()
    assert hub.request("POST", "/v1/nodes", REQUEST).json()["code"] == "consent_missing"

    consortium.send_as_owner("consent", GroupConsent, ADMIT.group, member=NODE, signer=NODE)
    hub.step()
    assert (
        hub.submit(consortium.sign_action(Admit(node=NODE, signer=WALLET, group=ADMIT.group)))
        == "consent_missing"
    )
    file = drafted(hub)
    hub.submit(file.signed(A).signed(B))
    hub.until(file, "executed")

    consortium.execute_action(Dismiss(node=NODE))
    hub.step()
    assert hub.submit(consortium.sign_action(ADMIT)) == "consent_missing", (
        "a consent is good for one admission"
    )


def test_actions_known_to_fail_are_rejected_before_signing(hub: Hub, consortium: ChainConsortium) -> None:
    for call in (ADMIT, Dismiss(node=NODE), CreateTask(terms=DEFAULT_TERMS)):
        consortium.execute_action(call)
    hub.step()
    for call, code in (
        (Admit(node=NODE, signer=WALLET, group=9), "conflict"),
        (Dismiss(node=WALLET), "unknown_node"),
        (CreateTask(terms=DEFAULT_TERMS), "artifact_missing"),
        (Unpause(task=1), "task_not_paused"),
        (Cancel(task=(1 << 64) - 1), "not_found"),
        (VoidRound(task=1, round=1), "not_found"),
    ):
        assert hub.submit(consortium.sign_action(call)) == code, call
    action = consortium.sign_action(ADMIT).action
    for change in ({"chain_id": 1}, {"target": NODE}, {"expiry_unix_s": 1}, {"expiry_unix_s": 1 << 63}):
        assert (
            hub.submit(GovernanceActionFile(action=action.model_copy(update=change)), "admin")
            == "invalid_governance_action"
        )
    assert hub.request("GET", "/v1/governance-actions").json()["items"] == []


def test_a_draft_that_is_discarded_or_expires_frees_node_and_name(
    hub: Hub, consortium: ChainConsortium
) -> None:
    mistyped = drafted(hub, node=WALLET)
    for other in (REQUEST, REQUEST | {"node": WALLET, "group": 2}):
        assert hub.request("POST", "/v1/nodes", other).status_code == 409
    assert hub.request("DELETE", f"/v1/governance-actions/{mistyped.action.digest}").status_code == 204
    file = drafted(hub)
    consortium.anvil.pass_time(actions.DRAFT_TTL_S + 1)
    hub.until(file, "expired")
    assert hub.submit(file.signed(A).signed(B)) == "invalid_governance_action"
    anew = drafted(hub)
    assert waiting(hub) == [anew.action.digest] != [file.action.digest]
    hub.clock.unix_s = file.action.expiry_unix_s + 91 * DAY_S
    delete_expired_rows(hub.worker.outbox.database, hub.worker.outbox.clock)
    with hub.database.read() as unit:
        assert [record.file for record in unit[GovernanceActionRepository].before(99, 9)] == [anew]


def test_pending_action_follows_council_changes(hub: Hub, consortium: ChainConsortium) -> None:
    file = consortium.sign_action(ADMIT, [A, B])
    assert hub.submit(file) == "sending"
    consortium.execute_action(SetMember(member=MEMBERS[0], is_member=False, threshold=2))
    response = hub.until(file, "waiting")
    assert (response.signed, response.error) == ((MEMBERS[1],), "NotMember")
    never_sent = consortium.sign_action(Admit(node=WALLET, signer=WALLET, group=1), [A, C])
    assert hub.submit(never_sent) == "waiting"
    lowering = consortium.sign_action(SetMember(member=MEMBERS[1], is_member=True, threshold=1), [B, C])
    consortium.transact(consortium.deployment.council, lowering.calldata)
    assert hub.until(file, "executed").signed == (MEMBERS[1],)
    assert hub.until(never_sent, "executed").signed == (MEMBERS[2],)


def signed_by_a_wallet(hub: Hub, consortium: ChainConsortium) -> GovernanceActionFile:
    consortium.execute_action(SetMember(member=WALLET, is_member=True, threshold=2))
    hub.step()
    file = consortium.sign_action(ADMIT, [A]).with_signature(WALLET, "0x")
    for code, expected in ((REJECTING_WALLET, "bad_signature"), (ACCEPTING_WALLET, "sending")):
        consortium.anvil.rpc("anvil_setCode", WALLET, code)
        assert hub.submit(file) == expected
    return file


def test_a_member_may_be_a_wallet(hub: Hub, consortium: ChainConsortium) -> None:
    assert WALLET in hub.until(signed_by_a_wallet(hub, consortium), "executed").signed


def test_wallet_that_retracts_its_signature_cannot_block_an_action(
    hub: Hub, consortium: ChainConsortium
) -> None:
    file = signed_by_a_wallet(hub, consortium)
    consortium.anvil.rpc("anvil_setCode", WALLET, REJECTING_WALLET)
    assert hub.until(file, "refused").error == "WrongSignature"
    assert hub.submit(file.signed(B)) == "sending"
    assert set(hub.until(file, "executed").signed) == set(MEMBERS[:2])


def test_action_that_reverts_on_chain_is_sent_at_most_three_times(
    hub: Hub, consortium: ChainConsortium
) -> None:
    file = signed_by_a_wallet(hub, consortium)
    nonce = consortium.lane.next_nonce()
    consortium.anvil.rpc("evm_setAutomine", False)
    for _ in range(8):
        consortium.anvil.rpc("anvil_setCode", WALLET, ACCEPTING_WALLET)
        hub.submit(file, "admin")
        hub.worker.outbox.run_once()
        consortium.anvil.rpc("anvil_setCode", WALLET, REJECTING_WALLET)
        consortium.anvil.mine()
    assert (hub.get_action(file).status, consortium.lane.next_nonce()) == ("refused", nonce + 3)


@pytest.mark.parametrize("past_the_hub", [False, True])
def test_action_lost_in_a_reorganisation_is_executed_again(
    hub: Hub, consortium: ChainConsortium, past_the_hub: bool
) -> None:
    file, nonce = consortium.sign_action(ADMIT), consortium.lane.next_nonce()
    hub.submit(file)
    with consortium.anvil.rolled_back():
        if past_the_hub:
            consortium.transact(consortium.deployment.council, file.calldata)
        assert hub.until(file, "executed").error is None
        assert consortium.lane.next_nonce() == nonce + (not past_the_hub)
        height = consortium.reader.head().number
    consortium.anvil.mine(height - consortium.reader.head().number + 1)
    hub.worker.indexer.run_once()
    assert hub.get_action(file).status != "executed"
    hub.until(file, "executed")
    assert (consortium.views.node(NODE).admitted, consortium.lane.next_nonce()) == (True, nonce + 1)


def test_refused_pause_is_retried_only_by_an_admin(hub: Hub, consortium: ChainConsortium) -> None:
    consortium.execute_action(CreateTask(terms=DEFAULT_TERMS))
    hub.step()
    file = consortium.sign_action(Pause(task=1))
    hub.submit(file)
    consortium.execute_action(Pause(task=1))
    assert hub.until(file, "refused").error == "TaskPaused"
    consortium.execute_action(Unpause(task=1))
    hub.step()
    assert [hub.submit(file), hub.submit(file, "admin")] == ["refused", "sending"]
    assert hub.request("DELETE", f"/v1/governance-actions/{file.action.digest}").status_code == 409


def test_pending_actions_are_limited_with_room_reserved_for_admins(
    hub: Hub, consortium: ChainConsortium, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(actions, "MAX_ACTIONS", 4)
    files = [consortium.sign_action(ADMIT, [A]) for _ in range(5)]
    assert [hub.submit(file) for file in files[:3]] == ["waiting", "waiting", "conflict"]
    assert [hub.submit(file, "admin") for file in files[2:]] == ["waiting", "waiting", "conflict"]
    assert hub.submit(files[2].signed(B)) == "sending"
    first = hub.request("GET", "/v1/governance-actions?status=waiting&limit=2").json()
    rest = hub.request("GET", f"/v1/governance-actions?status=waiting&cursor={first['next_cursor']}").json()
    assert [each["action"] for each in first["items"] + rest["items"]] == [
        files[at].action.digest for at in (3, 1, 0)
    ]
