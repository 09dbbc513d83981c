"""Transient failures of the hub, an RPC endpoint, a disk or a clock drop no node from the round."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx
import pytest

from collegium.common.hub_errors import HubRejectedError, HubUnavailableError
from contracts.api.lifecycle import DetailedWait
from contracts.protocol.messages import Attestation, Opening, Proposal
from contracts.protocol.phase import Phase
from contracts.protocol.views import RoundView
from tests.chain.reference import Round
from tests.support.global_sim import ROUND, Sim, SimChainView, SimStore, TickingClock
from tests.support.memory_consortium import TASK, SimClock
from tests.support.orchestrator_rig import FIRST_BLOCK_UNIX_S
from tier_global.coordinator.aggregates import AggregatePublisher
from tier_global.coordinator.journal import Journal
from tier_global.coordinator.reporters import REPORT_INTERVAL_S, AbsenceReporter
from tier_global.errors import InnerJobError, NodeRefusalError
from tier_global.node.database import NodeDatabase
from tier_global.rounds.checks import HOLD_S, NodeChecks
from tier_global.rounds.exchange import RevealRequest, RoundReply, RoundRequest
from tier_global.rounds.hub_client import HttpHub
from tier_global.rounds.stages import Stage
from tier_global.signer.signing import KeySigner


@pytest.fixture
def sim(tmp_path: Path) -> Sim:
    return Sim(tmp_path)


def test_a_node_whose_endpoint_has_not_seen_the_round_yet(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    late, until_unix_s = sim.proposers[0], sim.now_unix_s() + 10

    class LaggingView(SimChainView):
        def round(self, task: int, round_number: int) -> RoundView:
            return Round().view() if sim.now_unix_s() < until_unix_s else super().round(task, round_number)

    def run(connection: int, request: RoundRequest) -> RoundReply | None:
        node = sim.nodes[sim.connections[connection]]
        return node.handle(request, sim, LaggingView(sim.chain) if node.address == late else None)

    monkeypatch.setattr(sim, "run", run)
    assert sim.coordinate() is Phase.FINAL
    assert sim.round.seals.keys() == set(sim.proposers)


@pytest.mark.parametrize("code", ["wrong_phase", "wrong_context"])
def test_a_signer_that_sees_an_older_chain(sim: Sim, monkeypatch: pytest.MonkeyPatch, code: str) -> None:
    """Behind a load balancer, the signer may not yet see what the node has seen."""
    late, sign, began = sim.proposers[0], KeySigner.sign, sim.now_unix_s()

    def lagging(self: KeySigner, message: Any) -> str:
        if self.node == late and sim.now_unix_s() < began + 5:
            raise NodeRefusalError(code, "the node's signer refuses")
        return sign(self, message)

    monkeypatch.setattr(KeySigner, "sign", lagging)
    assert sim.coordinate() is Phase.FINAL
    assert sim.round.seals.keys() == set(sim.proposers)


def test_round_briefly_removed_by_a_reorganisation(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    """The same block returns at once, so only one reply is rejected."""
    propose, times = sim.hub.propose, []

    def fail_once_with_missing_round(proposal: Proposal, signature: str, opening: Opening) -> None:
        times.append(1)
        if len(times) == 1:
            raise HubRejectedError("task 1 has no round 1", 404, "not_found")
        propose(proposal, signature, opening)

    monkeypatch.setattr(sim.hub, "propose", fail_once_with_missing_round)
    assert sim.coordinate() is Phase.FINAL
    assert sim.round.seals.keys() == set(sim.proposers)


def test_request_timeout_is_retried(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    """The hub responds with 408."""
    slow = httpx.MockTransport(
        lambda _: httpx.Response(
            408, json={"code": "too_slow", "detail": "65536 bytes did not come within 20 s"}
        )
    )
    http, upload, times = HttpHub("http://hub", None, slow), SimStore.upload, []

    def once_slow(store: SimStore, digest: str, file: Path) -> int:
        times.append(1)
        return http.upload(digest, file) if len(times) == 1 else upload(store, digest, file)

    monkeypatch.setattr(SimStore, "upload", once_slow)
    assert sim.coordinate() is Phase.FINAL
    assert sim.round.seals.keys() == set(sim.proposers)


def test_full_disk_for_the_journal_does_not_stop_the_round(sim: Sim) -> None:
    sim.journal = Journal(Path("/dev/full"))  # type: ignore[assignment]
    assert sim.coordinate() is Phase.FINAL


@pytest.mark.parametrize("jump_s", [-3600, 3600])
def test_the_coordinators_clock_jumps(sim: Sim, monkeypatch: pytest.MonkeyPatch, jump_s: int) -> None:
    """The clock jumps at a node's first failure. Deadlines must follow the chain's time."""
    offset_s = [0]
    monkeypatch.setattr(TickingClock, "now_unix_s", lambda self: sim.now_unix_s() + offset_s[0])
    inner = sim.nodes[sim.proposers[1]].inner
    train = inner.train

    def fail_once(*job: Any) -> Any:
        if not offset_s[0]:
            offset_s[0] = jump_s
            raise InnerJobError("exit code 1")
        return train(*job)

    monkeypatch.setattr(inner, "train", fail_once)
    assert sim.coordinate() is Phase.FINAL
    assert sim.round.seals.keys() == set(sim.proposers)


def test_failure_to_store_the_aggregate_does_not_block_attestations(
    sim: Sim, monkeypatch: pytest.MonkeyPatch
) -> None:
    advance = sim.hub.work

    def full(*_: object) -> None:
        raise HubUnavailableError("the hub responded with 507")

    restarted = list[int]()

    def restart_all() -> None:
        advance()
        if sim.round.phase is Phase.ATTESTING and not restarted:
            restarted.append(1)
            for connection in list(sim.connections):
                sim.reconnect(connection)

    monkeypatch.setattr(sim.hub, "upload", full)
    monkeypatch.setattr(sim.hub, "work", restart_all)
    assert sim.coordinate() is Phase.FINAL
    assert sim.round.attestations.keys() == set(sim.voters)


def test_aggregate_is_stored_before_an_attestation_is_submitted(
    sim: Sim, monkeypatch: pytest.MonkeyPatch
) -> None:
    attest, was_stored = sim.hub.attest, list[bool]()

    def record_state(attestation: Attestation, signature: str) -> None:
        was_stored.append(attestation.aggregate_digest in sim.artifacts)
        attest(attestation, signature)

    monkeypatch.setattr(sim.hub, "attest", record_state)
    assert sim.coordinate() is Phase.FINAL
    assert was_stored == [True] * len(sim.voters)


def test_coordinator_keeps_running_until_the_last_aggregate_is_stored(
    sim: Sim, monkeypatch: pytest.MonkeyPatch
) -> None:
    upload, tried = sim.hub.upload, list[Phase]()

    def busy(digest: str, file: Path) -> int:
        tried.append(sim.round.phase)
        if tried.count(Phase.FINAL) < 2:
            raise HubRejectedError("another chunk is being uploaded", 409, "upload_under_way")
        return upload(digest, file)

    monkeypatch.setattr(sim.hub, "upload", busy)
    assert sim.coordinate() is Phase.FINAL
    assert sim.attested <= sim.artifacts.keys()
    assert len(tried) < 5, "not at every tick"


def _lose_the_aggregate(sim: Sim) -> tuple[str, bytes]:
    assert sim.coordinate() is Phase.FINAL
    (digest,) = sim.attested
    return digest, sim.artifacts.pop(digest)


def test_a_coordinator_that_finds_its_round_final_stores_the_aggregate(sim: Sim) -> None:
    digest, data = _lose_the_aggregate(sim)
    sim.coordinate()
    assert sim.artifacts[digest] == data


def test_a_missing_parent_is_rebuilt_from_the_last_final_round(
    sim: Sim, monkeypatch: pytest.MonkeyPatch
) -> None:
    digest, data = _lose_the_aggregate(sim)
    rounds = {1: sim.hub.round(TASK, ROUND)}
    for number, phase in ((2, Phase.ABORTED), (3, Phase.TRAINING)):
        rounds[number] = rounds[1].model_copy(
            update={"round": number, "phase": phase, "parent_digest": digest, "proposals": ()}
        )
    monkeypatch.setattr(sim.hub, "round", lambda _, number: rounds[number])

    AggregatePublisher(sim.hub, sim.folder / "coordinator", sim).store(rounds[3])
    assert sim.artifacts[digest] == data


def test_node_disk_is_briefly_full(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    """The node's operator is told the cause."""
    write, until_unix_s, noted = SimStore.download, sim.now_unix_s() + 5, list[str]()
    note = NodeDatabase.record_failure

    def full(*what: Any) -> None:
        if sim.now_unix_s() < until_unix_s:
            raise OSError(28, "No space left on device")
        write(*what)

    monkeypatch.setattr(SimStore, "download", full)

    def listen(self: NodeDatabase, *what: Any) -> None:
        noted.append(what[-1])
        note(self, *what)

    monkeypatch.setattr(NodeDatabase, "record_failure", listen)
    assert sim.coordinate() is Phase.FINAL
    assert sim.round.seals.keys() == set(sim.proposers)
    assert all("No space left on device" in reason for reason in noted)
    assert noted


def test_node_clock_is_briefly_ahead(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    ahead, until_unix_s = sim.nodes[sim.proposers[0]], sim.now_unix_s() + 5

    class FastClock:
        def now_unix_s(self) -> float:
            now_unix_s = sim.now_unix_s()
            return now_unix_s + 3600 * (now_unix_s < until_unix_s)

        def monotonic_s(self) -> float:
            return sim.monotonic_s()

        def sleep(self, seconds: float) -> None:
            sim.sleep(seconds)

    monkeypatch.setattr(ahead, "clock", FastClock())
    assert sim.coordinate() is Phase.FINAL
    assert sim.round.seals.keys() == set(sim.proposers)


class _RewindingClock(SimClock):
    """A clock that jumps back by an hour after its first reading."""

    def now_unix_s(self) -> float:
        now_unix_s = super().now_unix_s()
        return now_unix_s if now_unix_s == FIRST_BLOCK_UNIX_S else now_unix_s - 3600


def test_setting_the_clock_back_does_not_hold_a_request_longer(sim: Sim) -> None:
    clock = _RewindingClock()
    sim.play_until(Phase.COMMITTING)
    checks = NodeChecks("0x" + "1" * 40, sim.view, clock)  # type: ignore[arg-type]
    with pytest.raises(NodeRefusalError, match="still in phase"):
        checks.await_phase(RevealRequest(task=TASK, round=ROUND), Stage.REVEAL)
    assert clock.monotonic_s() < HOLD_S + 1


def test_absences_are_reported_although_the_clock_is_set_back() -> None:
    clock, reported = _RewindingClock(), list[DetailedWait]()
    hub = SimpleNamespace(report_absences=lambda _task, _round, _phase, notes: reported.extend(notes))
    view = SimpleNamespace(
        task=TASK, round=ROUND, phase=Phase.TRAINING, waiting_for=["0x" + "1" * 40], deadline_unix_s=2**40
    )
    absences = AbsenceReporter(hub, clock)  # type: ignore[arg-type]
    for _ in range(2):
        absences.report(view, lambda _: False)  # type: ignore[arg-type]
        clock.sleep(REPORT_INTERVAL_S)
    assert reported
