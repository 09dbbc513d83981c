"""Notices reach a real HTTP server and a real SMTP server: once, after failures, and without secrets."""

import ssl
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from pydantic import TypeAdapter, ValidationError

from collegium.common.database.unit_of_work import Database
from collegium.common.http.ca_bundle import CA_VARIABLE
from collegium.common.notifications.destinations import send_test
from collegium.common.notifications.notices import Notice, NotifyUrls, list_task_notices
from collegium.common.notifications.notifier import (
    INTERVAL_S,
    KEPT_DAYS,
    MAX_NOTICES,
    MESSAGE_BURST,
    MESSAGE_INTERVAL_S,
    Notifier,
)
from collegium.common.notifications.tables import SentNotice
from collegium.common.system.sandbox import Sandbox
from collegium.common.system.settings_file import InvalidSettingsError
from contracts.api.lifecycle import TaskStatus, Wait
from contracts.protocol.terms import DAY_S
from contracts.sanitize import describe_validation_error
from tests.support.certificates import self_signed
from tests.support.databases import new_database, open_test_database
from tests.support.notification_receivers import SECRET, Receivers, receive_notifications
from tests.support.paths import REPOSITORY

FIRST, SECOND = Notice("1", "first"), Notice("2", "second")


@dataclass
class Party:
    database: Database
    now_unix_s: float = 1_800_000_000

    def start(self, *urls: str) -> Notifier:
        return Notifier(urls, "hospital north", self.database, lambda: self.now_unix_s)


@pytest.fixture
def receivers() -> Iterator[Receivers]:
    with receive_notifications() as running:
        yield running


@pytest.fixture
def party(tmp_path: Path) -> Iterator[Party]:
    database = open_test_database(new_database(tmp_path))
    yield Party(database)
    database.close()


def test_each_destination_gets_a_notice_once_despite_failures_and_restarts(
    party: Party, receivers: Receivers, caplog: pytest.LogCaptureFixture
) -> None:
    urls, receivers.status = (receivers.webhook_url, receivers.mail_url), 500
    notifier = party.start(*urls)
    for after_s, requests in ((0, 1), (INTERVAL_S - 1, 1), (1, 2), (INTERVAL_S, 2)):
        party.now_unix_s += after_s
        notifier.run_once([FIRST])
        assert (receivers.requests, len(notifier.failures)) == (requests, 1)
    assert "500" in caplog.text
    assert SECRET not in caplog.text
    (mail,) = receivers.mails
    assert ("it@example.org" in mail["To"], "north" in mail["Subject"]) == (True, True)

    receivers.status = 200
    for notices in ([FIRST, SECOND], [], [SECOND, FIRST]):
        party.start(*urls).run_once(notices)
    assert receivers.webhooks == [["first", "second"]]
    bodies = [each.get_body(("plain",)) for each in receivers.mails]
    assert [each and each.get_content().strip() for each in bodies] == ["first", "second"]


def test_a_sent_notice_is_forgotten_only_after_it_has_ceased_to_apply(
    party: Party, receivers: Receivers
) -> None:
    notifier = party.start(receivers.webhook_url)
    notifier.run_once([FIRST, SECOND])
    for _ in range(2):
        party.now_unix_s += (KEPT_DAYS + 1) * DAY_S
        notifier.run_once([FIRST])
    with party.database.read() as unit:
        assert (receivers.requests, unit.count(SentNotice)) == (1, 1)


def test_a_flood_is_rate_limited_and_loses_nothing_that_still_applies(
    party: Party, receivers: Receivers
) -> None:
    notifier = party.start(receivers.webhook_url)
    notices = [Notice(str(number), str(number)) for number in range(MAX_NOTICES * MESSAGE_BURST + 1)]
    for _ in range(MESSAGE_BURST + 3):
        notifier.run_once(notices)
    assert receivers.requests == MESSAGE_BURST
    party.now_unix_s += MESSAGE_INTERVAL_S
    notifier.run_once(notices)
    assert receivers.lines == [each.text for each in notices]


def test_only_lasting_obstacles_are_stuck_and_names_carry_no_markup() -> None:
    waits = [
        Wait(party="hospital", name="north", cause="decision", since_unix_s=0),
        Wait(party="network", name="evil.example", cause="not_connected", since_unix_s=0),
        Wait(party="network", name="recent", cause="failed", since_unix_s=1),
        Wait(party="network", name="busy", cause="working", since_unix_s=0),
    ]
    name = "<a href='https://x.example'>\r\nBcc: @everyone [x](y)\u202e" + "x" * 1000
    task = TaskStatus(
        party="hospital",
        party_name="north",
        task=1,
        name=name,
        spec_digest="0x" + "1" * 64,
        state="offered",
        round=None,
        waits=waits,
    )
    turn, stuck = list_task_notices([task], 300, 300)
    quoted = turn.text.split('"')[1]
    assert (len(quoted), set(quoted) & set("<>'/:.@[]()\r\n\u202e")) == (100, set())
    assert "evil·example" in stuck.text


def test_bad_destinations_are_reported_without_their_secrets(party: Party, receivers: Receivers) -> None:
    with pytest.raises(ValidationError) as invalid:
        TypeAdapter(NotifyUrls).validate_python([f"mail.example.org/{SECRET}"])
    with pytest.raises(InvalidSettingsError) as unknown:
        party.start(receivers.webhook_url, f"nosuchservice://{SECRET}")
    assert (unknown.value.code, "entry 2" in str(unknown.value)) == ("bad_settings", True)
    unreachable = (f"json://{SECRET}.invalid/x", f"mailto://user:{SECRET}@{SECRET}.invalid?to=a@example.org")
    checks = list(send_test([receivers.mail_url, *unreachable, f"slack://{SECRET}"], "hub"))
    assert [each.state for each in checks] == ["ok", "failed", "failed", "failed"]
    assert SECRET not in f"{describe_validation_error(invalid.value)} {unknown.value} {checks}"
    assert [each.state for each in send_test([], "hub")] == ["failed"]


def test_destinations_are_verified_with_the_private_ca(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    certificate, key = self_signed(tmp_path)
    (tls := ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)).load_cert_chain(certificate, key)
    with receive_notifications(tls) as receivers:
        urls = [receivers.webhook_url, receivers.mail_url]
        assert [each.state for each in send_test([f"{receivers.mail_url}&verify=no"], "hub")] == ["ok"]
        for file, state in (("", "failed"), (key, "failed"), (certificate, "ok")):
            monkeypatch.setenv(CA_VARIABLE, str(file))
            assert [each.state for each in send_test(urls, "hub")] == [state, state]
        script = f"from {send_test.__module__} import send_test; print(*send_test({urls}, 'hub'))"
        subprocess.run(
            Sandbox(read=(REPOSITORY,)).command([sys.executable, "-c", script]), check=True, timeout=120
        )
        assert (len(receivers.webhooks), len(receivers.mails)) == (2, 3)
