"""The signer signs one message per kind for a round that it sees on chain, and nothing else."""

import json
import socket
import sqlite3
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from contracts.protocol.messages import Attestation, Commit, Proposal
from contracts.protocol.phase import Phase
from contracts.protocol.signatures import personal_digest, recover_signer
from tests.support.global_sim import ROUND, Sim
from tests.support.memory_consortium import DOMAIN, TASK
from tier_global.errors import ChainUnavailableError, NodeRefusalError, SetupError
from tier_global.keys import SigningKey
from tier_global.rounds.exchange import build_identity_text
from tier_global.signer import unix_socket as signer_socket
from tier_global.signer.rules import SignatureLog, ValidatingSigner
from tier_global.signer.signing import KeySigner, SignedRoundMessage
from tier_global.signer.unix_socket import SocketSigner, handle_request, listen, serve

CHALLENGE = "0x" + "42" * 32


@dataclass
class SignerRig:
    """A signer for a simulated round, and the messages to sign."""

    sim: Sim
    folder: Path
    key: SigningKey

    @contextmanager
    def signer(self) -> Iterator[ValidatingSigner]:
        """Start a new signer on the same database."""
        with SignatureLog(self.folder / "signed.sqlite") as record:
            key = KeySigner(self.key.address, self.key, DOMAIN)
            yield ValidatingSigner(key, DOMAIN, self.sim.view, self.sim, record)

    def sign(self, message: SignedRoundMessage) -> str:
        with self.signer() as signer:
            return signer.sign(message)

    def refusal(self, message: SignedRoundMessage) -> str:
        with pytest.raises(NodeRefusalError) as refused:
            self.sign(message)
        return refused.value.code

    def message(self, phase: Phase, **changes: Any) -> SignedRoundMessage:
        """Return the message that an honest node would sign in the phase."""
        fields: dict[str, Any] = {
            "node": self.key.address,
            "task": TASK,
            "round": ROUND,
            "context": self.sim.round.context,
        }
        digest = "0x" + "ab" * 32
        if phase is Phase.TRAINING:
            return Proposal.parse(fields | {"seal": digest} | changes)
        if phase is Phase.COMMITTING:
            return Commit.parse(fields | {"commitment": digest} | changes)
        return Attestation.parse(fields | {"aggregate_digest": digest, "score_micronats": 5} | changes)

    def enter(self, phase: Phase) -> None:
        """Play a new round up to a phase."""
        if phase is not Phase.NONE:
            self.sim.request()
            self.sim.play_until(phase)


PHASES = [Phase.TRAINING, Phase.COMMITTING, Phase.ATTESTING]
VARIED = {
    Phase.TRAINING: "seal",
    Phase.COMMITTING: "commitment",
    Phase.ATTESTING: "aggregate_digest",
}


@pytest.fixture
def rig(tmp_path: Path) -> SignerRig:
    sim = Sim(tmp_path, phase=Phase.NONE)
    return SignerRig(sim, tmp_path, sim.nodes[sim.proposers[0]].key)


# Accepted requests


@pytest.mark.parametrize("phase", PHASES)
def test_a_message_of_the_round_is_signed_by_the_key(rig: SignerRig, phase: Phase) -> None:
    rig.enter(phase)
    message = rig.message(phase)

    assert recover_signer(message.digest(DOMAIN), rig.sign(message)) == rig.key.address


@pytest.mark.parametrize("phase", PHASES)
def test_same_message_is_signed_again_but_a_conflicting_one_never(rig: SignerRig, phase: Phase) -> None:
    rig.enter(phase)
    message = rig.message(phase)
    signature = rig.sign(message)

    # Each call uses a new signer with the same database.
    assert rig.sign(message) == signature
    assert rig.refusal(rig.message(phase, **{VARIED[phase]: "0x" + "cd" * 32})) == "signed_another"
    assert rig.sign(message) == signature


def test_reorganised_round_is_signed_anew(rig: SignerRig) -> None:
    rig.enter(Phase.TRAINING)
    rig.sign(rig.message(Phase.TRAINING))

    rig.sim.round.context = "0x" + "77" * 16

    rig.sign(rig.message(Phase.TRAINING, seal="0x" + "cd" * 32))


def test_identity_is_signed_only_while_the_round_is_open(rig: SignerRig) -> None:
    rig.enter(Phase.REQUESTED)
    with rig.signer() as signer:
        signature = signer.identify(TASK, ROUND, CHALLENGE)
        text = build_identity_text(DOMAIN.chain_id, rig.key.address, TASK, ROUND, CHALLENGE)
        assert recover_signer(personal_digest(text), signature) == rig.key.address

        for phase in (Phase.NONE, Phase.FINAL, Phase.ABORTED):
            rig.sim.round.phase = phase
            with pytest.raises(NodeRefusalError, match="not open"):
                signer.identify(TASK, ROUND, CHALLENGE)


# Rejected requests


@pytest.mark.parametrize("phase", PHASES)
@pytest.mark.parametrize("now", list(Phase))
def test_no_message_is_signed_outside_its_phase(rig: SignerRig, phase: Phase, now: Phase) -> None:
    rig.enter(now)
    message = rig.message(phase)

    if now is phase:
        rig.sign(message)
    else:
        assert rig.refusal(message) == "wrong_phase"


@pytest.mark.parametrize("phase", PHASES)
def test_message_that_contradicts_the_chain_is_not_signed(rig: SignerRig, phase: Phase) -> None:
    rig.enter(phase)
    other = rig.sim.voters[0]

    assert rig.refusal(rig.message(phase, context="0x" + "99" * 16)) == "wrong_context"
    assert rig.refusal(rig.message(phase, node=other)) == "foreign_node"
    # None of these prevents signing the valid message.
    rig.sign(rig.message(phase))


@pytest.mark.parametrize("phase", PHASES)
def test_a_node_that_was_not_drawn_signs_nothing(rig: SignerRig, phase: Phase) -> None:
    rig.enter(phase)
    rig.sim.round.proposers = rig.sim.round.voters = rig.sim.proposers[1:]

    assert rig.refusal(rig.message(phase)) == "not_drawn"


@pytest.mark.parametrize("phase", PHASES)
def test_a_task_that_the_node_does_not_approve_is_not_signed_for(rig: SignerRig, phase: Phase) -> None:
    rig.enter(phase)
    rig.sim.revoke(rig.key.address)

    assert rig.refusal(rig.message(phase)) == "not_approved"


def test_a_key_that_was_rotated_out_signs_nothing(rig: SignerRig) -> None:
    rig.enter(Phase.TRAINING)
    rig.sim.rotate(rig.key.address)

    assert rig.refusal(rig.message(Phase.TRAINING)) == "wrong_key"


def test_nothing_is_signed_after_the_deadline(rig: SignerRig) -> None:
    rig.enter(Phase.TRAINING)
    message = rig.message(Phase.TRAINING)
    rig.sim.sleep(rig.sim.round.deadline_unix_s - rig.sim.now_unix_s() + 1)

    assert rig.refusal(message) == "too_late"


def test_nothing_is_signed_if_it_cannot_be_persisted(rig: SignerRig) -> None:
    rig.enter(Phase.TRAINING)
    with rig.signer() as signer:
        with sqlite3.connect(rig.folder / "signed.sqlite") as connection:
            connection.execute("DROP TABLE signed")
        with pytest.raises(NodeRefusalError) as refused:
            signer.sign(rig.message(Phase.TRAINING))
    assert refused.value.code == "signer_unavailable"


# The socket


@contextmanager
def serving(rig: SignerRig, path: Path) -> Iterator[None]:
    """Run a signer server in a thread, and close the signer when the server stops."""

    def work() -> None:
        with rig.signer() as signer:
            try:
                serve(server, signer)
            except OSError:
                return

    with listen(path) as server:
        thread = threading.Thread(target=work)
        thread.start()
        try:
            yield
        finally:
            server.shutdown(socket.SHUT_RDWR)
            thread.join()


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "signer" / "socket"


def test_socket_signer_behaves_like_the_local_one(rig: SignerRig, path: Path) -> None:
    rig.enter(Phase.TRAINING)
    client = SocketSigner(rig.key.address, path)
    message = rig.message(Phase.TRAINING)
    with serving(rig, path):
        assert client.address() == rig.key.address
        assert recover_signer(message.digest(DOMAIN), client.sign(message)) == rig.key.address
        client.identify(TASK, ROUND, CHALLENGE)
        with pytest.raises(NodeRefusalError, match="proposal") as refused:
            client.sign(rig.message(Phase.TRAINING, seal="0x" + "cd" * 32))
        assert refused.value.code == "signed_another"

    with pytest.raises(NodeRefusalError) as refused:
        client.sign(message)
    assert refused.value.code == "signer_unavailable"


def test_socket_path_may_exceed_the_kernel_limit(rig: SignerRig, tmp_path: Path) -> None:
    path = tmp_path / ("deep" * 30) / "socket"
    with serving(rig, path):
        assert SocketSigner(rig.key.address, path).address() == rig.key.address
    assert not path.exists()
    with pytest.raises(NodeRefusalError, match="no usable response"):
        SocketSigner(rig.key.address, tmp_path / "none" / "socket").address()


def test_client_waits_for_a_restarting_signer(rig: SignerRig, path: Path) -> None:
    with ThreadPoolExecutor(1) as pool:
        response = pool.submit(SocketSigner(rig.key.address, path, retry_timeout_s=30).address)
        with pytest.raises(TimeoutError):
            response.result(0.1)
        with serving(rig, path):
            assert response.result(30) == rig.key.address


def send_raw(path: Path, request: bytes) -> bytes:
    """Send the bytes and return the response, which is empty if the signer disconnects."""
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(path))
        try:
            client.sendall(request)
            client.shutdown(socket.SHUT_WR)
            return client.recv(1000)
        except (BrokenPipeError, ConnectionResetError):
            return b""


def test_malformed_request_gets_a_short_error(rig: SignerRig, path: Path) -> None:
    with serving(rig, path):
        for rubbish in (b"", b"\x00", b"[]", b'{"kind":"digest","digest":"0x00"}', b'{"kind":"sign"}'):
            reply = json.loads(send_raw(path, rubbish))
            assert reply["refusal"] == "malformed"
            assert reply["reason"]


def test_peer_of_another_user_is_rejected(
    rig: SignerRig, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = SocketSigner(rig.key.address, path)
    with serving(rig, path):
        client.address()
        monkeypatch.setattr(signer_socket, "_peer_uid", lambda connection: 1 << 20)
        assert send_raw(path, b'{"kind":"address"}') == b""
        with pytest.raises(NodeRefusalError, match="another user"):
            client.address()
        monkeypatch.undo()
        client.address()


def test_oversized_request_closes_only_its_connection(rig: SignerRig, path: Path) -> None:
    with serving(rig, path):
        assert send_raw(path, b" " * 20_000) == b""
        SocketSigner(rig.key.address, path).address()


def test_stale_socket_is_replaced_but_a_live_one_is_not(rig: SignerRig, path: Path) -> None:
    path.parent.mkdir(mode=0o700)
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(path))
    with serving(rig, path):
        SocketSigner(rig.key.address, path).address()
        with pytest.raises(SetupError, match="another signer"), listen(path):
            pass
    assert not path.exists()


def test_a_folder_that_others_can_enter_is_refused(path: Path) -> None:
    path.parent.mkdir(mode=0o755)
    path.parent.chmod(0o755)
    with pytest.raises(SetupError, match="chmod 700"), listen(path):
        pass


def test_unreachable_chain_causes_a_refusal(rig: SignerRig, monkeypatch: pytest.MonkeyPatch) -> None:
    def unavailable(*_: object) -> None:
        raise ChainUnavailableError("gone")

    monkeypatch.setattr(rig.sim.view, "round", unavailable)
    request = {"kind": "identify", "task": TASK, "round": ROUND, "challenge": CHALLENGE}
    with rig.signer() as signer:
        assert handle_request(json.dumps(request).encode(), signer).refusal == "chain_unavailable"
