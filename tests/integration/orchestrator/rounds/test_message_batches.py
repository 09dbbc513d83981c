"""Concurrent messages share a database transaction; each has its own intent, row and response."""

from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from collegium.common.web.audit_context import AuditAction, AuditContext, audit_as
from collegium.common.web.errors import ConflictError, NotAllowedError
from contracts.api.ledger import IntentStatus
from contracts.protocol.messages import Commit
from orchestrator.audit.queries import AuditFilter
from orchestrator.audit.service import search_log
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.outbox.rules import Intent
from orchestrator.chain.ports import RelayCommit
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.common.errors import BadSignatureError
from orchestrator.rounds.messages.service import MessageService
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import DOMAIN, Rig
from tests.support.orchestrator_rig import BY_ADDRESS, NETWORKS
from tests.support.waiting import until


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


class ConcurrentSender:
    """Sends messages while the database is locked, so that all but the first are batched."""

    def __init__(self, rig: Rig) -> None:
        self.rig = rig
        self.service: MessageService = rig.app.state.services[MessageService]
        self.sizes: list[int] = []
        work = self.service._sent._work

        def counted(batch: Sequence[Any]) -> Any:
            self.sizes.append(len(batch))
            return work(batch)

        self.service._sent._work = counted

    def send(self, calls: Sequence[RelayCommit]) -> list[Future[Intent]]:
        """Send each message as a different principal and return the outcomes."""
        waiting = self.service._sent._waiting
        with ThreadPoolExecutor(len(calls)) as threads, self.rig.database.write() as unit:
            unit[ProjectionRepository].last_block()
            futures = [threads.submit(self._send, 0, calls[0])]
            until(lambda: self.sizes == [1])
            for place, call in enumerate(calls[1:], start=1):
                futures.append(threads.submit(self._send, place, call))
                until(lambda expected=place: len(waiting) == expected)  # type: ignore[misc]
        return futures

    def _send(self, place: int, call: RelayCommit) -> Intent:
        attempt = AuditContext(
            lambda: AuditAction("commit", f"request-{place}"), f"person {place}", "coordinator"
        )
        with audit_as(attempt):
            return self.service.relay(1, 1, call)


@pytest.fixture
def concurrent_sender(rig: Rig) -> ConcurrentSender:
    rig.start_task()
    rig.propose_all()
    rig.round_in("committing")
    return ConcurrentSender(rig)


def commits(rig: Rig) -> list[RelayCommit]:
    """Return the signed commits of the open round's voters."""
    state = rig.get("/v1/tasks/1/rounds/1")
    bodies = [BY_ADDRESS[node].commit(DOMAIN, state) for node in state["voters"]]
    return [RelayCommit(Commit.parse(body["message"]), body["signature"]) for body in bodies]


def rows(rig: Rig) -> list[tuple[str, str]]:
    """Return the principals and correlation ids of the commits in the audit log."""
    with rig.database.read() as unit:
        found = search_log(unit, None, 1000, AuditFilter()).items
    return [(row.principal, row.correlation_id) for row in found if row.operation == "commit"]


def test_each_message_has_its_own_intent_and_audit_row(rig: Rig, concurrent_sender: ConcurrentSender) -> None:
    calls = commits(rig)
    intents = [future.result() for future in concurrent_sender.send(calls)]
    assert concurrent_sender.sizes == [1, len(calls) - 1]
    assert [intent.call for intent in intents] == calls
    assert len({intent.id for intent in intents}) == len(calls)
    assert {intent.status for intent in intents} == {IntentStatus.QUEUED}
    with rig.database.read() as unit:
        assert unit[OutboxRepository].queued() == intents
        assert unit[OutboxRepository].queued()
    assert rows(rig) == [(f"person {place}", f"request-{place}") for place in range(len(calls))]
    assert rig.round_in("revealing")["votes"][0]["committed"]


def test_invalid_message_fails_only_for_its_sender(rig: Rig, concurrent_sender: ConcurrentSender) -> None:
    first, second, third, fourth = commits(rig)
    forged = RelayCommit(second.message, third.signature)
    outsider = next(network for network in NETWORKS if network.address == third.message.node)
    unknown_node = third.message.model_copy(update={"node": "0x" + "0" * 39 + "1"})
    undrawn = RelayCommit(unknown_node, outsider.signed(unknown_node, DOMAIN)["signature"])
    futures = concurrent_sender.send([first, forged, undrawn, fourth])
    with pytest.raises(BadSignatureError):
        futures[1].result()
    with pytest.raises(NotAllowedError, match="not drawn"):
        futures[2].result()
    assert [futures[place].result().call for place in (0, 3)] == [first, fourth]
    assert [principal for principal, _ in rows(rig)] == ["person 0", "person 3"]


def test_duplicate_message_is_one_intent_and_a_different_one_conflicts(
    rig: Rig, concurrent_sender: ConcurrentSender
) -> None:
    first, second, *_ = commits(rig)
    other = BY_ADDRESS[second.message.node]
    changed = second.message.model_copy(update={"commitment": "0x" + "ab" * 32})
    in_its_place = RelayCommit(changed, other.signed(changed, DOMAIN)["signature"])
    futures = concurrent_sender.send([first, second, second, in_its_place, first])
    intents = [futures[place].result() for place in (0, 1, 2, 4)]
    assert intents[1] == intents[2]
    assert intents[0] == intents[3]
    with pytest.raises(ConflictError):
        futures[3].result()
    assert [principal for principal, _ in rows(rig)] == ["person 0", "person 1"]
