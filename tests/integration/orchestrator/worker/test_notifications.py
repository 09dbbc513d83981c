"""The worker tells admins and the council about their decisions and about stuck tasks."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from collegium.common.notifications.notifier import INTERVAL_S
from orchestrator.worker.notifications import HubNotifications
from orchestrator.worker.waits import WaitTracker
from tests.integration.orchestrator.governance.test_enrolment import invite, statement
from tests.integration.orchestrator.monitoring.test_metrics import scrape, value
from tests.support.notification_receivers import Receivers, receive_notifications
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import NETWORKS

URL, STUCK_AFTER_S = "https://hub.test", 300


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[Rig]:
    rig = Rig(tmp_path)
    yield rig
    rig.close()


@pytest.fixture
def receivers() -> Iterator[Receivers]:
    with receive_notifications() as running:
        yield running


def run_new_worker(rig: Rig, *urls: str, after_s: int = INTERVAL_S) -> None:
    rig.clock.unix_s += after_s
    worker = rig.new_worker()
    worker.waits = WaitTracker(rig.database, rig.clock, STUCK_AFTER_S)
    worker.notifications = HubNotifications(urls, rig.database, rig.clock, URL, STUCK_AFTER_S)
    worker.run_once()
    worker.notifications.close()


def test_turns_are_sent_at_once_and_waits_when_they_last(rig: Rig, receivers: Receivers) -> None:
    rig.admit_networks()
    rig.post("/v1/enrolments", statement(invite(rig, "emme"), network="emme"))
    rig.execute_create_task()
    rig.step_until(lambda: rig.get("/v1/tasks")["items"])
    action = rig.post("/v1/tasks/1/pause", {})["action"]
    for _ in range(2):
        run_new_worker(rig, receivers.webhook_url)
    assert {line.split()[-1] for line in receivers.lines} == {
        f"{URL}/enrolments/1",
        f"{URL}/council/{action}",
    }

    for _ in range(2):
        run_new_worker(rig, receivers.webhook_url, after_s=STUCK_AFTER_S)
    _, stuck = receivers.webhooks
    assert sorted(line.split('"')[3] for line in stuck) == [each.name for each in NETWORKS]
    labels = {"task": "1", "party": "network", "name": "aurora", "cause": "decision"}
    (age_s,) = [each.value for each in scrape(rig) if each.labels == labels]
    assert age_s == INTERVAL_S + 2 * STUCK_AFTER_S


def test_a_failing_destination_is_an_alert_until_it_is_removed(rig: Rig, receivers: Receivers) -> None:
    rig.index_council()
    rig.draft_admission(0)
    receivers.status = 503
    for urls, is_warned in (([receivers.webhook_url], 1), ([], 0)):
        run_new_worker(rig, *urls)
        assert value(scrape(rig), "collegium_warning", subject="notifications") == is_warned
