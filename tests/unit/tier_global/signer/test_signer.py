"""The signer: it signs one message of a round that it sees on chain, and refuses everything else."""

import json
import socket
import sqlite3
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from contracts.protocol.messages import Attestation, Commit, Proposal
from contracts.protocol.phase import Phase
from contracts.protocol.signatures import personal_digest, recover_signer
from tests.support.global_sim import DOMAIN, ROUND, TASK, Sim, SimRound
from tier_global.errors import ChainUnavailableError, NodeRefusalError, SetupError
from tier_global.keys import SigningKey
from tier_global.rounds.exchange import build_identity_text
from tier_global.signer import unix_socket as signer_socket
from tier_global.signer.rules import SignatureLog, ValidatingSigner
from tier_global.signer.signing import KeySigner, RoundMessage
from tier_global.signer.unix_socket import SocketSigner, handle_request, listen, serve

CHALLENGE = "0x" + "42" * 32


@dataclass
class SignerRig:
    """A signer over a simulated round, and what it is asked to sign."""

    sim: Sim
    folder: Path
    key: SigningKey

    @property
    def chain(self) -> SimRound:
        return self.sim.chain

    @contextmanager
    def signer(self) -> Iterator[ValidatingSigner]:
        """One process of the signer."""
        with SignatureLog(self.folder / "signed.sqlite") as record:
            key = KeySigner(self.key.address, self.key, DOMAIN)
            yield ValidatingSigner(key, DOMAIN, self.chain, self.sim.clock, record)

    def sign(self, message: RoundMessage) -> str:
        with self.signer() as signer:
            return signer.sign(message)

    def refusal(self, message: RoundMessage) -> str:
        with pytest.raises(NodeRefusalError) as refused:
            self.sign(message)
        return refused.value.code

    def message(self, phase: Phase, **changes: Any) -> RoundMessage:
        """What an honest node would have signed in a phase."""
        fields: dict[str, Any] = {
            "node": self.key.address,
            "task": TASK,
            "round": ROUND,
            "context": self.chain.context,
        }
        digest = "0x" + "ab" * 32
        if phase is Phase.TRAINING:
            return Proposal.parse(fields | {"seal": digest} | changes)
        if phase is Phase.COMMITTING:
            return Commit.parse(fields | {"commitment": digest} | changes)
        return Attestation.parse(fields | {"aggregate_digest": digest, "score_micronats": 5} | changes)

    def enter(self, phase: Phase) -> None:
        self.chain._enter(phase)


PHASES = [Phase.TRAINING, Phase.COMMITTING, Phase.ATTESTING]
VARIED = {
    Phase.TRAINING: "seal",
    Phase.COMMITTING: "commitment",
    Phase.ATTESTING: "aggregate_digest",
}


@pytest.fixture
def rig(tmp_path: Path) -> SignerRig:
    sim = Sim(tmp_path)
    return SignerRig(sim, tmp_path, sim.nodes[sim.chain.proposers[0]].key)


# What it signs


@pytest.mark.parametrize("phase", PHASES)
def test_a_message_of_the_round_is_signed_by_the_key(rig: SignerRig, phase: Phase) -> None:
    rig.enter(phase)
    message = rig.message(phase)

    message.require_signer(DOMAIN, rig.sign(message), rig.key.address)


@pytest.mark.parametrize("phase", PHASES)
def test_the_same_message_is_signed_again_and_another_never(rig: SignerRig, phase: Phase) -> None:
    rig.enter(phase)
    message = rig.message(phase)
    signature = rig.sign(message)

    # Each is a new process with the same record.
    assert rig.sign(message) == signature
    assert rig.refusal(rig.message(phase, **{VARIED[phase]: "0x" + "cd" * 32})) == "signed_another"
    assert rig.sign(message) == signature


def test_after_a_reorganisation_the_round_is_another_question(
    rig: SignerRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    rig.enter(Phase.TRAINING)
    rig.sign(rig.message(Phase.TRAINING))

    monkeypatch.setattr(SimRound, "context", "0x" + "77" * 16)

    rig.sign(rig.message(Phase.TRAINING, seal="0x" + "cd" * 32))


def test_it_says_who_the_node_is_while_the_round_is_open(rig: SignerRig) -> None:
    with rig.signer() as signer:
        signature = signer.identify(TASK, ROUND, CHALLENGE)
        text = build_identity_text(DOMAIN.chain_id, rig.key.address, TASK, ROUND, CHALLENGE)
        assert recover_signer(personal_digest(text), signature) == rig.key.address

        for phase in (Phase.NONE, Phase.FINAL, Phase.ABORTED):
            rig.chain.phase = phase
            with pytest.raises(NodeRefusalError, match="not open"):
                signer.identify(TASK, ROUND, CHALLENGE)


# What it refuses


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
def test_what_the_chain_does_not_have_is_not_signed(rig: SignerRig, phase: Phase) -> None:
    rig.enter(phase)
    other = rig.chain.voters[-1]

    assert rig.refusal(rig.message(phase, context="0x" + "99" * 16)) == "wrong_context"
    assert rig.refusal(rig.message(phase, node=other)) == "foreign_node"
    # None of these kept the right one from being signed.
    rig.sign(rig.message(phase))


@pytest.mark.parametrize("phase", PHASES)
def test_a_node_that_was_not_drawn_signs_nothing(rig: SignerRig, phase: Phase) -> None:
    rig.enter(phase)
    rig.chain.proposers = rig.chain.proposers[1:]
    rig.chain.voters = rig.chain.voters[1:]

    assert rig.refusal(rig.message(phase)) == "not_drawn"


@pytest.mark.parametrize("phase", PHASES)
def test_a_task_that_the_node_does_not_approve_is_not_signed_for(
    rig: SignerRig, phase: Phase, monkeypatch: pytest.MonkeyPatch
) -> None:
    rig.enter(phase)
    facts = rig.chain.task(TASK)
    monkeypatch.setattr(rig.chain, "task", lambda task: replace(facts, approved=()))

    assert rig.refusal(rig.message(phase)) == "not_approved"


def test_a_key_that_was_rotated_out_signs_nothing(rig: SignerRig) -> None:
    rig.enter(Phase.TRAINING)
    rig.chain.nodes[rig.key.address] = rig.chain.voters[-1]

    assert rig.refusal(rig.message(Phase.TRAINING)) == "wrong_key"


def test_nothing_is_signed_after_the_deadline(rig: SignerRig) -> None:
    rig.enter(Phase.TRAINING)
    message = rig.message(Phase.TRAINING)
    rig.sim.clock.sleep(rig.chain.deadline_unix_s - rig.sim.clock.now_unix_s() + 1)

    assert rig.refusal(message) == "too_late"


def test_nothing_is_signed_that_cannot_be_written_down(rig: SignerRig) -> None:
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
    """A signer that serves in a thread; the server's end closes it."""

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


def test_over_the_socket_it_is_the_same_signer(rig: SignerRig, path: Path) -> None:
    rig.enter(Phase.TRAINING)
    client = SocketSigner(rig.key.address, path)
    message = rig.message(Phase.TRAINING)
    with serving(rig, path):
        assert client.address() == rig.key.address
        message.require_signer(DOMAIN, client.sign(message), rig.key.address)
        client.identify(TASK, ROUND, CHALLENGE)
        with pytest.raises(NodeRefusalError, match="proposal") as refused:
            client.sign(rig.message(Phase.TRAINING, seal="0x" + "cd" * 32))
        assert refused.value.code == "signed_another"

    with pytest.raises(NodeRefusalError) as refused:
        client.sign(message)
    assert refused.value.code == "signer_unavailable"


def test_a_socket_may_lie_deeper_than_the_kernel_takes(rig: SignerRig, tmp_path: Path) -> None:
    path = tmp_path / ("deep" * 30) / "socket"
    with serving(rig, path):
        assert SocketSigner(rig.key.address, path).address() == rig.key.address
    assert not path.exists()
    with pytest.raises(NodeRefusalError, match="no usable response"):
        SocketSigner(rig.key.address, tmp_path / "none" / "socket").address()


def test_a_signer_that_is_started_again_is_waited_for(rig: SignerRig, path: Path) -> None:
    with ThreadPoolExecutor(1) as pool:
        response = pool.submit(SocketSigner(rig.key.address, path, retry_timeout_s=30).address)
        with pytest.raises(TimeoutError):
            response.result(0.1)
        with serving(rig, path):
            assert response.result(30) == rig.key.address


def send_raw(path: Path, request: bytes) -> bytes:
    """What comes back for these bytes; nothing, where the signer hangs up."""
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(path))
        try:
            client.sendall(request)
            client.shutdown(socket.SHUT_WR)
            return client.recv(1000)
        except (BrokenPipeError, ConnectionResetError):
            return b""


def test_rubbish_is_refused_in_a_sentence(rig: SignerRig, path: Path) -> None:
    with serving(rig, path):
        for rubbish in (b"", b"\x00", b"[]", b'{"kind":"digest","digest":"0x00"}', b'{"kind":"proposal"}'):
            reply = json.loads(send_raw(path, rubbish))
            assert reply["refusal"] == "malformed"
            assert reply["reason"]


def test_a_peer_of_another_user_is_turned_away(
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


def test_too_long_a_question_ends_the_connection_only(rig: SignerRig, path: Path) -> None:
    with serving(rig, path):
        assert send_raw(path, b" " * 20_000) == b""
        SocketSigner(rig.key.address, path).address()


def test_a_socket_of_a_dead_signer_is_replaced_and_of_a_living_one_not(rig: SignerRig, path: Path) -> None:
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


def test_a_chain_that_gives_no_answer_is_a_refusal(rig: SignerRig, monkeypatch: pytest.MonkeyPatch) -> None:
    def unavailable(*_: object) -> None:
        raise ChainUnavailableError("gone")

    monkeypatch.setattr(rig.chain, "round", unavailable)
    request = {"kind": "identify", "task": TASK, "round": ROUND, "challenge": CHALLENGE}
    with rig.signer() as signer:
        assert handle_request(json.dumps(request).encode(), signer).refusal == "chain_unavailable"
