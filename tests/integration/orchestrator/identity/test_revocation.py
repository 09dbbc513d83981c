"""Revocation reaches every derived credential, and a dismissed network loses all access."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from fastapi.testclient import TestClient
from typer.testing import CliRunner

from collegium.cli.main import app
from collegium.common.access.single_sign_on import OidcIdentity
from collegium.common.web.errors import NotAllowedError, UnauthenticatedError
from contracts.protocol.governance_actions import Admit, Dismiss
from contracts.protocol.messages import Rotation
from contracts.versions import HUB_SETTINGS
from orchestrator.governance.enrolment.service import EnrolmentService
from orchestrator.governance.enrolment.tables import InviteRecord
from orchestrator.identity.revocation import collect_issuers
from orchestrator.identity.sessions import SESSION_S, SessionService
from orchestrator.identity.single_sign_on import RoleGrant
from orchestrator.identity.tables import PasskeyRecord, TokenRecord, UserRecord
from orchestrator.identity.tokens import TokenCreateRequest, TokenService
from orchestrator.identity.users import UserCreateRequest, UserService
from orchestrator.web.access.principal import Principal
from orchestrator.web.services import Services
from orchestrator.worker.housekeeping import delete_expired_rows
from tests.integration.orchestrator.governance.test_membership import NEW_KEY, header, signed
from tests.integration.orchestrator.identity.test_node_sign_in import KEY, challenge, redeem
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import ADMIN, NETWORKS

NODE, OTHER = NETWORKS[0].address, NETWORKS[1].address


@dataclass
class Hub:
    """Creates credentials through the services that the API and the dashboard call."""

    rig: Rig
    services: Services

    def create_token(self, caller: Principal, ttl_s: int = 86_400) -> Principal:
        request = TokenCreateRequest(name="made", role=caller.role, node=caller.node, ttl_s=ttl_s)
        return self.authenticate(self.services[TokenService].create(caller, request).secret)

    def authenticate(self, secret: str) -> Principal:
        holder = self.services.tokens.authenticate(secret)
        assert holder is not None
        return holder

    def load_session(self, cookie: str) -> Principal:
        holder = self.services[SessionService].authenticate(cookie)
        assert holder is not None
        return holder

    def add_passkey(self, session: Principal) -> int:
        """Store a passkey as ``PasskeyService.add`` does; the browser tests cover the WebAuthn ceremony."""
        assert session.user is not None
        with self.rig.database.write() as unit:
            issuers = collect_issuers(unit, session, self.rig.clock.unix_s)
            credential = f"{session.session}/{unit.count(PasskeyRecord)}".encode()
            unit.add(passkey := PasskeyRecord(session.user, "key", credential, b"", 0, 0, issuers=issuers))
        return passkey.id

    def sign_in(self, passkey: int) -> Principal:
        with self.rig.database.read() as unit:
            user = unit.get_one(UserRecord, unit.get_one(PasskeyRecord, passkey).user)
        holder = replace(user.holder("passkey", self.rig.clock.unix_s + SESSION_S), passkey=passkey)
        return self.load_session(self.services[SessionService].open(holder))

    def onboard(self, caller: Principal, name: str, node: str | None = None) -> Principal:
        """Add a user, who follows the link, registers a passkey and signs in with it."""
        users = self.services[UserService]
        user = users.add(
            caller, UserCreateRequest(name=name, role="operator" if node else "admin", node=node)
        )
        ticket = users.create_link(caller, user.user).url.partition("=")[2]
        return self.sign_in(
            self.add_passkey(self.load_session(self.services[SessionService].redeem_ticket(ticket)))
        )

    def derive_all(self, caller: Principal) -> list[Principal]:
        """Create one credential of each kind from ``caller``, several generations deep."""
        child = self.create_token(caller)
        grandchild = self.create_token(child)
        user = self.onboard(grandchild, "Derived")
        last = self.create_token(user)
        self.services[EnrolmentService].invite(last, "newcomer", 9, 3600)
        return [child, grandchild, user, last]

    def count_valid(self, *principals: Principal) -> int:
        return len(self.services[TokenService].filter_valid(principals))

    def count_rows(self) -> list[int]:
        with self.rig.database.read() as unit:
            return [unit.count(table) for table in (PasskeyRecord, InviteRecord)]

    def revoke(self, holder: Principal) -> None:
        assert self.rig.admin.delete(f"/v1/tokens/{holder.token}").status_code == 204


@pytest.fixture
def hub(tmp_path: Path, databases: Databases) -> Iterator[Hub]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield Hub(rig, rig.app.state.services)
    rig.close()


def test_revoking_a_token_revokes_everything_derived_from_it(hub: Hub) -> None:
    stolen, unrelated = hub.create_token(ADMIN), hub.create_token(ADMIN)
    derived = hub.derive_all(stolen)
    assert (hub.count_valid(*derived), hub.count_rows()) == (4, [1, 1])
    hub.revoke(stolen)
    assert (hub.count_valid(*derived), hub.count_rows()) == (0, [0, 0])
    assert hub.count_valid(unrelated) == 1


@pytest.mark.parametrize("revoked", ["user", "passkey", "session"])
def test_revoking_a_users_credential_revokes_everything_derived_from_it(hub: Hub, revoked: str) -> None:
    ada = hub.onboard(ADMIN, "Ada")
    derived = hub.derive_all(ada)
    path = {
        "user": f"/v1/users/{ada.user}",
        "passkey": f"/v1/users/{ada.user}/passkeys/{ada.passkey}",
        "session": f"/v1/sessions/{ada.session}",
    }[revoked]
    assert hub.rig.admin.delete(path).status_code == 204
    assert (hub.count_valid(ada, *derived), hub.count_rows()) == (0, [int(revoked == "session"), 0])


def test_expiry_rotation_and_signing_out_revoke_nothing_and_do_not_break_the_chain(hub: Hub) -> None:
    root = hub.create_token(ADMIN)
    short = hub.create_token(root, ttl_s=60)
    cookie = hub.services[SessionService].open(short)
    lasting = hub.create_token(hub.load_session(cookie))
    hub.services[SessionService].close(cookie)
    hub.rig.clock.unix_s += 60
    delete_expired_rows(hub.rig.database, hub.rig.clock)
    assert hub.rig.admin.post(f"/v1/tokens/{root.token}/rotation").status_code == 201
    assert (hub.count_valid(root, short), hub.count_valid(lasting)) == (0, 1)
    hub.revoke(root)
    assert hub.count_valid(lasting) == 0


def test_a_token_that_renews_itself_does_not_accumulate_issuers(hub: Hub) -> None:
    token = hub.create_token(ADMIN, ttl_s=60)
    for _ in range(5):
        hub.rig.clock.unix_s += 40
        token = hub.create_token(token, ttl_s=60)
    with hub.rig.database.read() as unit:
        assert len(unit.get_one(TokenRecord, token.token).issuers) <= 2


def test_rotating_another_token_does_not_preserve_access_after_revocation(hub: Hub) -> None:
    ben = hub.onboard(ADMIN, "Ben")
    ada, bens = hub.onboard(ben, "Ada"), hub.create_token(ben)
    assert bens.token is not None
    assert ada.user is not None
    taken = hub.authenticate(hub.services[TokenService].rotate(ada, bens.token).secret)
    made = hub.create_token(ada)
    hub.services[UserService].remove(ben, ada.user)
    assert (hub.count_valid(taken, made), hub.count_valid(ben)) == (0, 1)


def test_token_revoked_with_its_rotator_also_revokes_its_earlier_descendants(hub: Hub) -> None:
    stolen, unrelated = hub.create_token(ADMIN), hub.create_token(ADMIN)
    hidden, decoy = hub.derive_all(stolen), hub.create_token(stolen)
    assert stolen.token is not None
    rotated = hub.authenticate(hub.services[TokenService].rotate(decoy, stolen.token).secret)
    # With the stolen token gone, the admin could no longer revoke what was created with it.
    hub.revoke(decoy)
    assert (hub.count_valid(rotated, *hidden), hub.count_rows()) == (0, [0, 0])
    assert hub.count_valid(unrelated) == 1


@pytest.mark.parametrize("component", ["api", "worker"])
def test_no_hub_component_starts_after_an_incomplete_restore(tmp_path: Path, component: str) -> None:
    (tmp_path / "restoring").touch()
    (config := tmp_path / "hub.toml").write_text(
        f'schema = "{HUB_SETTINGS.tag}"\nstate_folder = "{tmp_path}"'
    )
    result = CliRunner().invoke(app, ["hub", "start", "--only", component, "--config", str(config)])
    assert (result.exit_code, "collegium hub restore" in result.stderr) == (2, True)


def test_an_admin_who_removes_their_inviter_keeps_only_their_own_passkey(hub: Hub) -> None:
    ada = hub.onboard(ADMIN, "Ada")
    ben, other = hub.onboard(ada, "Ben"), hub.onboard(ada, "Other")
    assert ada.user is not None
    hub.services[UserService].remove(ben, ada.user)
    assert (hub.count_valid(other), hub.count_rows()[0]) == (0, 1)
    assert hub.count_valid(ben, hub.create_token(ben)) == 2


def test_user_replaces_their_passkey(hub: Hub) -> None:
    ada = hub.onboard(ADMIN, "Ada")
    assert ada.user is not None
    assert ada.passkey is not None
    hub.add_passkey(hub.sign_in(ada.passkey))  # Added by somebody else who had the old one.
    new = hub.add_passkey(ada)
    hub.services[UserService].remove_passkey(ada, ada.user, ada.passkey)
    assert [each.passkey for each in hub.services[UserService].get(ada.user).passkeys] == [new]
    assert hub.count_valid(ada, hub.sign_in(new)) == 2


def test_a_request_in_flight_leaves_no_credential_behind(hub: Hub) -> None:
    ada = hub.onboard(ADMIN, "Ada")
    ben = hub.services[UserService].add(ADMIN, UserCreateRequest(name="Ben", role="admin")).user
    hub.rig.admin.delete(f"/v1/users/{ada.user}")
    for late in (
        lambda: hub.create_token(ada),
        lambda: hub.services[UserService].create_link(ada, ben),
        lambda: hub.services[SessionService].open(replace(ada, session=None)),
        lambda: hub.services[EnrolmentService].invite(ada, "newcomer", 9, 3600),
    ):
        with pytest.raises(UnauthenticatedError):
            late()


def test_a_new_role_from_the_identity_provider_revokes_what_the_old_one_created(hub: Hub) -> None:
    users, user = hub.services[UserService], OidcIdentity("7", "Ada", frozenset())
    ada = hub.load_session(
        hub.services[SessionService].open(users.record_sso_sign_in(user, RoleGrant("admin")))
    )
    token = hub.create_token(ada)
    users.record_sso_sign_in(user, RoleGrant("admin"))
    assert hub.count_valid(ada, token) == 2
    users.record_sso_sign_in(user, RoleGrant("auditor"))
    assert hub.count_valid(ada, token) == 0


def sign_in_by_key(rig: Rig) -> str:
    issued_challenge = challenge(rig)
    return str(redeem(rig, issued_challenge.nonce, issued_challenge.sign(KEY))[1]["secret"])


def test_a_dismissed_network_loses_all_access_until_it_is_admitted_again(hub: Hub) -> None:
    rig = hub.rig
    early = rig.operator(NODE)
    assert early.get("/v1/nodes").status_code == 200, "a token may be issued before the admission"
    rig.admit_networks()
    by_key = hub.authenticate(sign_in_by_key(rig))
    held = [by_key, hub.create_token(by_key, ttl_s=3000), hub.onboard(ADMIN, "Olga", NODE)]
    issued_challenge = challenge(rig)
    assert early.get("/v1/nodes").status_code == 200

    rig.execute_action(Dismiss(node=NODE))
    assert (early.get("/v1/nodes").status_code, hub.count_valid(*held), hub.count_rows()[0]) == (401, 0, 0)
    refusals = [
        redeem(rig, issued_challenge.nonce, issued_challenge.sign(KEY))[1],
        rig.anonymous.post("/v1/sign-in/challenges", json={"node": NODE}).json(),
        rig.admin.post("/v1/tokens", json={"name": "again", "role": "operator", "node": NODE}).json(),
        rig.admin.post(f"/v1/users/{held[-1].user}/links").json(),
    ]
    assert {each["code"] for each in refusals} == {"node_dismissed"}
    by_provider = hub.services[UserService].record_sso_sign_in(
        OidcIdentity("7", "Otto", frozenset()), RoleGrant("operator", NODE)
    )
    with pytest.raises(NotAllowedError):
        hub.services[SessionService].open(by_provider)
    assert rig.operator(OTHER).get("/v1/nodes").status_code == 200

    rig.execute_action(Admit(node=NODE, signer=NODE, group=1))
    assert (early.get("/v1/nodes").status_code, hub.count_valid(*held)) == (401, 0)
    fresh = hub.authenticate(sign_in_by_key(rig))
    rig.worker.indexer.rebuild()
    assert hub.count_valid(fresh) == 1


def test_going_back_to_an_old_signing_key_revives_no_token(hub: Hub) -> None:
    rig = hub.rig
    rig.admit_networks()
    old = hub.authenticate(sign_in_by_key(rig))
    for nonce, signer in enumerate((NEW_KEY.address, NODE)):
        rig.post(
            f"/v1/nodes/{NODE}/rotations", signed(Rotation(**header() | {"nonce": nonce}, signer=signer))
        )
        rig.step_until(lambda wanted=signer: rig.get(f"/v1/nodes/{NODE}")["signer"] == wanted)  # type: ignore[misc]
    assert rig.clock.unix_s < old.expires_unix_s
    assert hub.count_valid(old) == 0


def test_grants_are_revoked_with_the_coordinator_token_and_on_dismissal(hub: Hub) -> None:
    rig = hub.rig
    rig.start_task()
    dismissed, other = rig.round_in("training")["proposers"][:2]

    def grant(node: str) -> TestClient:
        secret = rig.coordinator.post("/v1/tasks/1/rounds/1/grants", json={"node": node}).json()["secret"]
        return TestClient(rig.app, headers={"Authorization": f"Bearer {secret}"})

    path = f"/v1/artifacts/{rig.get('/v1/tasks/1')['terms']['initial_adapter_digest']}"
    grants = [grant(dismissed), grant(other)]
    rig.execute_action(Dismiss(node=dismissed))
    grants.append(grant(dismissed))
    assert [each.get(path).status_code for each in grants] == [401, 200, 401]
    assert rig.coordinator.delete("/v1/tokens/current").status_code == 204
    assert grants[1].get(path).status_code == 401
