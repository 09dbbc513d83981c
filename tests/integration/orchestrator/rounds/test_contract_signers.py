"""Contract wallets (ERC-1271) as node signers: the fake, a real chain and the REST API."""

import socket
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from collegium.common.chain.safe_web3 import Account
from collegium.common.web.errors import TooManyRequestsError, UnavailableError
from contracts.digests import format_digest
from contracts.protocol.governance_actions import Admit, CreateTask
from contracts.protocol.messages import Approval, Enrolment, Rotation
from contracts.protocol.sign_in import SignIn
from contracts.protocol.signatures import personal_digest, sign
from orchestrator.app import create_app
from orchestrator.chain.deploy import deploy
from orchestrator.chain.ports import ChainError
from orchestrator.chain.rules import ContractSigners, SignatureClaim, UnprovenSignatureError
from orchestrator.chain.signatures import MAX_CONCURRENT_CHECKS, SignatureService
from orchestrator.chain.signers import RpcContractSigners
from orchestrator.governance.enrolment.service import invite_digest
from orchestrator.options import AppOptions
from orchestrator.web.access.api_limits import ANONYMOUS_SHARES, Limits, Throttle
from tests.chain.anvil import RICH_KEYS, Anvil, running_anvil
from tests.chain.evm import YES_WALLET
from tests.chain.wallets import HOSTILE, WalletBehaviour, deploy_wallet
from tests.integration.orchestrator.governance.test_membership import header, rotation, signed
from tests.support.orchestrator_double_rig import DEPLOYMENT, NO_LIMITS, ContractSignersDouble, Rig
from tests.support.orchestrator_rig import NETWORKS, Network, task_terms

OWNER = Account.create()
OTHER_KEY = Account.create()
WALLET = YES_WALLET
NODE = NETWORKS[0]
APPROVALS = "/v1/tasks/1/approvals"
DIGEST = personal_digest("anything")


# --- the port


@dataclass(frozen=True)
class Chain:
    """A signature checker, the address of OWNER's wallet, and a checker whose chain is down."""

    signers: ContractSigners
    wallet: str
    down: ContractSigners


@pytest.fixture(scope="module")
def anvil(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Anvil]:
    with running_anvil(tmp_path_factory.mktemp("signers") / "anvil.log") as running:
        yield running


@pytest.fixture(scope="module")
def real(anvil: Anvil) -> Chain:
    deployment = deploy(anvil.rpc_url, RICH_KEYS[0], [OWNER.address], 1, helper=OWNER.address)
    with socket.create_server(("127.0.0.1", 0)) as free:
        nowhere = f"http://127.0.0.1:{free.getsockname()[1]}"
    return Chain(
        RpcContractSigners([anvil.rpc_url], deployment),
        deploy_wallet(anvil, OWNER.address),
        RpcContractSigners([nowhere], deployment),
    )


@pytest.fixture(params=["double", "anvil"])
def chain(request: pytest.FixtureRequest) -> Chain:
    if request.param == "anvil":
        found: Chain = request.getfixturevalue("real")
        return found
    owners = {WALLET: OWNER.address}
    return Chain(ContractSignersDouble(owners), WALLET, ContractSignersDouble(owners, is_down=True))


def claim(account: str, key: Any = OWNER) -> SignatureClaim:
    """Return a claim that the account signed DIGEST, with a signature made by the key."""
    return SignatureClaim(account, format_digest(DIGEST), sign(DIGEST, bytes(key.key)))


def test_wallet_accepts_its_owners_signature(chain: Chain) -> None:
    assert chain.signers.have_signed(claim(chain.wallet))
    assert not chain.signers.have_signed(claim(chain.wallet, OTHER_KEY))
    assert not chain.signers.have_signed(replace(claim(chain.wallet), digest="0x" + "11" * 32))


def test_account_without_code_accepts_its_keys_signature(chain: Chain) -> None:
    assert chain.signers.have_signed(claim(OWNER.address))
    assert not chain.signers.have_signed(claim(OTHER_KEY.address))


@pytest.mark.parametrize("signature", ["0x" + "11" * 65, "0x" + "ff" * 65, "0x" + "00" * 1024])
def test_malformed_signature_is_rejected(chain: Chain, signature: str) -> None:
    for account in (chain.wallet, OWNER.address, "0x" + "00" * 20):
        assert not chain.signers.have_signed(replace(claim(account), signature=signature))


def test_unreachable_chain(chain: Chain) -> None:
    with pytest.raises(ChainError):
        chain.down.have_signed(claim(chain.wallet))


@pytest.mark.parametrize("response", HOSTILE)
def test_misbehaving_wallet_is_rejected(real: Chain, anvil: Anvil, response: WalletBehaviour) -> None:
    assert not real.signers.have_signed(claim(deploy_wallet(anvil, OWNER.address, response)))


def test_wallet_with_oversized_return_data_is_accepted(real: Chain, anvil: Anvil) -> None:
    assert real.signers.have_signed(claim(deploy_wallet(anvil, OWNER.address, WalletBehaviour.HUGE)))


# --- limits on the hub's cost


def raise_unproven(_: SignatureClaim | None) -> None:
    raise UnprovenSignatureError("doubtful", claim(WALLET))


class ReentrantSigners:
    """``ContractSigners`` that start another check while one is in progress."""

    def __init__(self) -> None:
        self.service = SignatureService(self, Throttle(NO_LIMITS))
        self.depth = 0

    def have_signed(self, _: SignatureClaim) -> bool:
        """Start a nested check."""
        self.depth += 1
        self.service.run_verified(raise_unproven)
        return True


def test_concurrent_checks_are_limited() -> None:
    nested = ReentrantSigners()
    with pytest.raises(UnavailableError, match="too many"):
        nested.service.run_verified(raise_unproven)
    assert nested.depth == MAX_CONCURRENT_CHECKS
    with pytest.raises(UnavailableError):
        nested.service.run_verified(raise_unproven)
    assert nested.depth == 2 * MAX_CONCURRENT_CHECKS, "the slots are free again"


def test_checks_per_caller_are_limited(tmp_path: Path) -> None:
    rig = Rig(tmp_path, options=AppOptions(limits=replace(NO_LIMITS, contract_signatures="2/hour")))
    try:
        admit(rig, WALLET)
        body = approval(by=NETWORKS[1])
        responses = [rig.admin.post(APPROVALS, json=body) for _ in range(3)]
        assert [response.status_code for response in responses] == [422, 422, 429]
        assert rig.signers.calls == 2
        assert rig.coordinator.post(APPROVALS, json=body).status_code == 422, "others are not in the way"
    finally:
        rig.close()


def test_unauthenticated_clients_at_one_address_do_not_use_up_others_checks() -> None:
    throttle = Throttle(Limits(contract_signatures="100/hour"))
    for _ in range(100 // ANONYMOUS_SHARES):
        throttle.check_contract_signature("a node there", anonymous_address="there")
    for node in ("a node there", "another node there"):
        with pytest.raises(TooManyRequestsError):
            throttle.check_contract_signature(node, anonymous_address="there")
    throttle.check_contract_signature("a node elsewhere", anonymous_address="elsewhere")
    throttle.check_contract_signature("a node there")


# --- over REST


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[Rig]:
    rig = Rig(tmp_path)
    yield rig
    rig.close()


def path(kind: str, node: str = NODE.address) -> str:
    return f"/v1/nodes/{node}/{kind}"


def admit(rig: Rig, signer: str, node: str = NODE.address) -> None:
    """Admit a node and create a task. The fake knows the wallets of NODE, whose key is the owner's."""
    rig.signers.owners |= {WALLET: NODE.address}
    rig.execute_action(Admit(node=node, signer=signer, group=1))
    rig.execute_action(CreateTask(terms=task_terms()))


def approval(by: Network = NODE, **changes: Any) -> dict[str, Any]:
    """Return an approval signed by a node's signing key."""
    digests = {"terms_digest": task_terms().digest, "policy_digest": format_digest(DIGEST)}
    return by.signed(Approval(**header(**changes), task=1, **digests), DEPLOYMENT.tasks_domain)


def test_a_wallet_as_the_signing_key(rig: Rig) -> None:
    admit(rig, WALLET)
    intent = rig.post(APPROVALS, approval())["intent"]
    rig.step_until(lambda: rig.get(f"/v1/intents/{intent}")["status"] == "mined")
    assert rig.signers.calls == 1
    rig.post(path("rotations"), signed(rotation()))
    assert rig.signers.calls == 1, "an ECDSA signature needs no RPC request"


def test_a_wallet_as_the_nodes_own_account(rig: Rig) -> None:
    admit(rig, NETWORKS[1].address, node=WALLET)
    fields = {"node": WALLET, "nonce": 0, "expiry_unix_s": 1 << 40}
    body = signed(Rotation(**fields, signer=NETWORKS[2].address))
    rig.post(path("rotations", WALLET), body)
    rig.step_until(lambda: rig.get(f"/v1/nodes/{WALLET}")["signer"] == NETWORKS[2].address)


def test_signature_that_no_wallet_accepts_is_rejected(rig: Rig) -> None:
    admit(rig, WALLET)
    other = NETWORKS[1]
    for where, body in ((APPROVALS, approval(other)), (path("rotations"), signed(rotation(), other))):
        response = rig.admin.post(where, json=body)
        assert (response.status_code, response.json()["code"]) == (422, "bad_signature")
        assert "no contract" in response.json()["detail"]


def test_chain_is_queried_only_after_all_other_checks(rig: Rig) -> None:
    admit(rig, WALLET)
    for body in (approval(nonce=7), approval(expiry_unix_s=1)):
        assert rig.admin.post(APPROVALS, json=body).status_code in {409, 422}
    response = rig.admin.post(APPROVALS, json=approval(node=NETWORKS[3]))
    assert response.status_code == 404
    assert rig.signers.calls == 0


def test_signature_is_neither_accepted_nor_rejected_without_the_chain(rig: Rig) -> None:
    admit(rig, WALLET)
    rig.signers.is_down = True
    response = rig.admin.post(APPROVALS, json=approval())
    assert (response.status_code, response.json()["code"]) == (503, "unavailable")
    rig.signers.is_down = False
    rig.post(APPROVALS, approval())


def test_hub_without_wallet_checks_accepts_only_key_signatures(rig: Rig) -> None:
    admit(rig, WALLET)
    services = rig.app.state.services
    options = AppOptions(limits=NO_LIMITS)
    rig.app.state.services = create_app(
        rig.database, rig.artifacts, DEPLOYMENT, rig.clock, options=options
    ).state.services
    response = rig.admin.post(APPROVALS, json=approval())
    assert (response.status_code, response.json()["code"]) == (422, "bad_signature")
    rig.app.state.services = services


def test_coordinator_can_request_a_signature_check(rig: Rig) -> None:
    admit(rig, WALLET)

    def check_signature(key: Any, node: str = NODE.address) -> tuple[int, Any]:
        sign_in_request = claim(WALLET, Account.from_key(key))
        body = {"digest": sign_in_request.digest, "signature": sign_in_request.signature}
        response = rig.coordinator.post(path("signature-checks", node), json=body)
        return response.status_code, response.json().get("is_accepted")

    assert check_signature(NODE.key) == (200, True)
    assert check_signature(NETWORKS[1].key) == (200, False)
    assert check_signature(NODE.key, NETWORKS[3].address)[0] == 404
    rig.signers.is_down = True
    assert check_signature(NODE.key)[0] == 503


def signed_in(rig: Rig, sign: Callable[[SignIn], str]) -> int:
    fields = rig.anonymous.post("/v1/sign-in/challenges", json={"node": NODE.address}).json()
    del fields["text"]
    sign_in_request = SignIn(**fields)
    body = {"nonce": sign_in_request.nonce, "signature": sign(sign_in_request)}
    return rig.anonymous.post("/v1/sign-in/tokens", json=body).status_code


def test_a_wallet_signs_in(rig: Rig) -> None:
    admit(rig, WALLET)
    assert signed_in(rig, lambda sign_in_request: sign_in_request.sign("0x" + NODE.key.hex())) == 201
    assert signed_in(rig, lambda sign_in_request: sign_in_request.sign("0x" + NETWORKS[1].key.hex())) == 401
    assert signed_in(rig, lambda _: "0x" + "ff" * 1024) == 401


def test_a_wallet_enrols(rig: Rig) -> None:
    rig.signers.owners |= {WALLET: NODE.address}
    secret = rig.post("/v1/enrolments/invites", {"network": "aurora", "group": 1})["secret"]
    message = Enrolment.parse(
        {
            "node": WALLET,
            "signer": NETWORKS[1].address,
            "network": "aurora",
            "flower_key": "ecdsa-sha2-nistp384 " + "A" * 180,
            "certificate": "0x" + "c1" * 32,
            "invite": invite_digest(secret),
        }
    )
    body = {"invite": secret, "message": message.model_dump(mode="json")}
    domain = DEPLOYMENT.registry_domain
    forged = body | {"signature": message.sign(domain, NETWORKS[1].key)}
    assert rig.anonymous.post("/v1/enrolments", json=forged).status_code == 422
    response = rig.anonymous.post("/v1/enrolments", json=body | {"signature": message.sign(domain, NODE.key)})
    assert response.status_code == 201, response.text


def test_invalid_limit_settings_are_named() -> None:
    with pytest.raises(ValueError, match="often"):
        Limits(contract_signatures="often")
