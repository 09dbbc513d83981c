"""Anchoring of the audit log on a real chain, and ``collegium audit verify``."""

import json
import re
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from collegium.cli.main import app
from collegium.common.chain.errors import ChainError
from collegium.common.web.audit_context import ANONYMOUS, NO_ROLE
from collegium.verify.anchors import read_anchors
from contracts.api.ledger import IntentStatus
from contracts.audit.log import AuditEntry, epoch_root
from orchestrator.audit.anchoring import AuditAnchoring
from orchestrator.audit.queries import AuditRepository
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.outbox.service import OutboxProcessor
from orchestrator.chain.ports import AnchorEpoch, ContractRevertError, OutboxRules
from orchestrator.cli import audit as commands
from orchestrator.database import SqlDatabase
from tests.chain.anvil import Anvil
from tests.chain.consortium import PAYER, PAYER_KEY, RELAYER, ChainConsortium
from tests.support.databases import new_database, open_test_database
from tests.support.lanes import send_call
from tests.support.orchestrator_double_rig import ClockDouble
from tests.support.waiting import until

ENTRY = AuditEntry(
    time_unix_s=1_000, principal="a", role="admin", operation="o", outcome="done", correlation_id="c"
)
OTHER_ENTRY = ENTRY.model_copy(update={"principal": "nobody"})
runner = CliRunner()


class Log:
    """A hub's log in a database, and the worker that anchors it on a chain."""

    def __init__(self, consortium: ChainConsortium, folder: Path) -> None:
        self.consortium = consortium
        self.folder = folder
        self.url = new_database(folder)
        self.database: SqlDatabase = open_test_database(self.url)
        self.clock = ClockDouble(unix_s=1_000)
        self.anchoring = AuditAnchoring(self.database, self.clock, epoch_s=600, epoch_rows=5)
        self.outbox = self.new_outbox()
        self.deployment_file = folder / "deployment.json"
        self.deployment_file.write_bytes(consortium.deployment.to_json())

    def new_outbox(self) -> OutboxProcessor:
        """Return the outbox processor of a newly started worker."""
        return OutboxProcessor(
            self.database,
            self.consortium.lane,
            self.consortium.reader,
            self.clock,
            OutboxRules(confirmations=1),
        )

    def write(self, count: int, entry: AuditEntry = ENTRY) -> None:
        """Append rows."""
        with self.database.write() as unit:
            for _ in range(count):
                unit[AuditRepository].append(entry)

    def anchor(self) -> AnchorEpoch | None:
        """Let the worker anchor what is due, until it is on chain."""
        intent = self.anchoring.run_once()
        if intent is None:
            return None
        assert isinstance(intent.call, AnchorEpoch)

        def is_mined() -> bool:
            self.outbox.run_once()
            with self.database.read() as unit:
                known = unit[OutboxRepository].by_id(intent.id)
                assert known is not None
                return known.is_on_chain

        until(is_mined)
        return intent.call

    def verify(self, *arguments: str) -> tuple[int, str]:
        """Run ``audit verify`` against the chain; return its exit code and output."""
        done = runner.invoke(
            app,
            ["audit", "verify", *(arguments or ("--from-database",))],
            env={
                "COLLEGIUM_MODE": "development",
                "COLLEGIUM_DATABASE_URL": self.url,
                "COLLEGIUM_RPC_URL": self.consortium.anvil.rpc_url,
                "COLLEGIUM_DEPLOYMENT_FILE": str(self.deployment_file),
            },
        )
        return done.exit_code, done.output

    def tamper(self, *statements: str) -> None:
        """Run SQL directly, as an attacker with database access could."""
        with sqlite3.connect(self.folder / "hub.sqlite3") as connection:
            for statement in statements:
                connection.execute(statement)


@pytest.fixture(scope="module")
def consortium(anvil: Anvil, tmp_path_factory: pytest.TempPathFactory) -> ChainConsortium:
    return ChainConsortium.deploy(anvil, tmp_path_factory.mktemp("anchors"), groups=())


@pytest.fixture
def log(consortium: ChainConsortium, tmp_path: Path) -> Iterator[Log]:
    log = Log(consortium, tmp_path)
    with consortium.anvil.rolled_back():
        yield log
    log.database.close()


@pytest.fixture
def anchored(log: Log) -> Log:
    """A log with ten rows anchored in two epochs, and two later rows."""
    for _ in range(2):
        log.write(5)
        assert log.anchor() is not None
        log.clock.unix_s += 150
    log.write(2)
    assert log.anchor() is None
    return log


def test_epoch_closes_on_time_or_when_full_and_never_empty(log: Log) -> None:
    log.clock.unix_s = 1_000_000
    assert log.anchor() is None
    log.clock.unix_s = 1_000
    log.write(4)
    assert log.anchor() is None
    log.write(3)
    with log.database.read() as unit:
        rows = list(unit[AuditRepository].rows(1, 100))
    assert log.anchor() == AnchorEpoch(epoch_root(rows), 1, 7)
    log.write(2)
    log.clock.unix_s = 1_599
    assert log.anchor() is None
    log.clock.unix_s = 1_600
    call = log.anchor()
    assert call is not None
    assert (call.first, call.last) == (8, 9)
    assert log.anchor() is None
    found = read_anchors(log.consortium.anvil.rpc_url, log.consortium.deployment)
    assert [(each.sender, each.epoch, each.first, each.last) for each in found] == [
        (RELAYER, 1, 1, 7),
        (RELAYER, 2, 8, 9),
    ]


def test_constant_writes_anchor_at_most_four_epochs_per_interval(log: Log) -> None:
    epochs = 0
    for _ in range(60):
        log.write(10, ENTRY.model_copy(update={"time_unix_s": log.clock.unix_s}))
        epochs += log.anchor() is not None
        log.clock.unix_s += 20
    assert epochs == 2 * 4


def test_anonymous_rows_alone_are_anchored_once_a_day(log: Log) -> None:
    outsider = ENTRY.model_copy(update={"principal": ANONYMOUS, "role": NO_ROLE})
    log.write(1, outsider)
    log.clock.unix_s += 24 * 3600 - 1
    assert log.anchor() is None
    log.clock.unix_s += 1
    assert log.anchor() is not None
    log.write(1, outsider)
    log.write(1)
    assert log.anchor() is not None, "an authenticated row anchors the anonymous ones too"


def test_two_workers_and_a_crash_between_the_steps_anchor_once(log: Log) -> None:
    log.write(5)
    first = log.anchoring.run_once()
    assert first is not None
    other = AuditAnchoring(log.database, log.clock, epoch_s=600, epoch_rows=5)
    assert other.run_once() is None  # waits for the first epoch's transaction
    log.outbox.run_once()
    again = log.new_outbox()

    def is_mined() -> bool:
        again.run_once()
        return other.run_once() is None and bool(
            read_anchors(log.consortium.anvil.rpc_url, log.consortium.deployment)
        )

    until(is_mined)
    assert len(read_anchors(log.consortium.anvil.rpc_url, log.consortium.deployment)) == 1


def test_contract_rejects_overlapping_or_skipped_epochs(anchored: Log) -> None:
    for call in (AnchorEpoch("0x" + "11" * 32, 1, 5), AnchorEpoch("0x" + "11" * 32, 12, 12)):
        with pytest.raises(ContractRevertError, match="RowsOutOfOrder"):
            send_call(anchored.consortium.lane, call)


def test_anchors_from_other_senders_are_ignored(anchored: Log) -> None:
    anchored.consortium.send("Anchors", "anchor", "0x" + "11" * 32, 1, 12, key=PAYER_KEY)
    assert anchored.verify()[0] == 0
    code, output = anchored.verify("--from-database", "--anchored-by", PAYER)
    assert (code, "rewritten" in output) == (1, True)


def test_untouched_log_verifies(anchored: Log) -> None:
    code, output = anchored.verify()
    assert (code, re.findall(r"\d+", output)) == (0, ["12", "10", "2"])


def test_log_that_grows_during_verification_verifies(anchored: Log, monkeypatch: pytest.MonkeyPatch) -> None:
    read_epochs = commands._read_epochs

    def after_one_more(*arguments: Any) -> Any:
        anchored.write(5)
        anchored.clock.unix_s += 150
        assert anchored.anchor() is not None
        return read_epochs(*arguments)

    monkeypatch.setattr(commands, "_read_epochs", after_one_more)
    code, output = anchored.verify()
    assert (code, re.findall(r"\d+", output)) == (0, ["17", "17", "3"])


@pytest.mark.parametrize(
    ("statements", "fragment"),
    [
        (["UPDATE audit_log SET principal = 'nobody' WHERE number = 4"], "row 4 was edited"),
        (["UPDATE audit_log SET time_unix_s = -1 WHERE number = 12"], "row 12 was edited"),
        (["DELETE FROM audit_log WHERE number = 7"], "row 7 is missing"),
        (["DELETE FROM audit_log WHERE number > 8"], "rows 9 to 10 are missing"),
        (["DELETE FROM audit_log"], "rows 1 to 10 are missing"),
        (
            [
                "UPDATE audit_log SET number = 0 WHERE number = 3",
                "UPDATE audit_log SET number = 3 WHERE number = 4",
                "UPDATE audit_log SET number = 4 WHERE number = 0",
            ],
            "row 3 was edited",
        ),
        (
            [
                "UPDATE audit_log SET number = 13 WHERE number = 12",
                "INSERT INTO audit_log SELECT 12, time_unix_s, 'nobody', role, operation, task, round, node,"
                " outcome, reason, correlation_id, body_digest, '0xab', hash"
                " FROM audit_log WHERE number = 11",
            ],
            "row 12 was edited",
        ),
    ],
)
def test_tampering_with_the_table_is_reported(anchored: Log, statements: list[str], fragment: str) -> None:
    anchored.tamper(*statements)
    code, output = anchored.verify()
    assert code == 1
    assert fragment in output


def test_rewritten_log_is_detected_only_through_anchors(anchored: Log) -> None:
    anchored.tamper("DELETE FROM audit_log WHERE number > 1")
    anchored.write(11, OTHER_ENTRY)
    assert (
        runner.invoke(
            app, ["audit", "verify", "--from-database"], env={"COLLEGIUM_DATABASE_URL": anchored.url}
        ).exit_code
        == 0
    )
    code, output = anchored.verify()
    assert code == 1
    assert re.search(r"\b1 to 5 .*root", output)
    assert re.search(r"\b6 to 10 .*root", output)


def test_export_verifies_and_tampering_is_reported(anchored: Log, tmp_path: Path) -> None:
    out = tmp_path / "log.jsonl"
    done = runner.invoke(
        app,
        ["audit", "verify", "--from-database", "--out", str(out), "--json"],
        env={"COLLEGIUM_DATABASE_URL": anchored.url},
    )
    assert json.loads(done.stdout)["data"]["rows"] == 12
    assert anchored.verify(str(out))[0] == 0
    lines = out.read_text().splitlines()
    for changed, fragment in (
        ([*lines[:3], *lines[4:]], "row 4 is missing"),
        ([*lines[:3], lines[4], lines[3], *lines[5:]], "row 4 appears after row 5"),
        ([*lines[:4], lines[3], *lines[4:]], "there are 2 rows 4"),
        ([*lines[:3], lines[3].replace('"admin"', '"other"'), *lines[4:]], "row 4 was edited"),
        ([*lines[:3], "{}", *lines[4:]], "line 4"),
        (lines[:9], "row 10 is missing"),
    ):
        out.write_text("\n".join(changed) + "\n")
        code, output = anchored.verify(str(out))
        assert code == 1
        assert fragment in output


def test_invalid_input_exits_with_2(anchored: Log, tmp_path: Path) -> None:
    cases: tuple[tuple[list[str], str], ...] = (
        ([str(tmp_path / "nothing.jsonl")], "No such file"),
        (["--from-database", "--rpc-url", "http://127.0.0.1:1"], "RPC endpoint"),
        (["--from-database", "--anchored-by", "0x12"], "0x12"),
        (["--from-database", "--deployment", str(tmp_path / "none.json")], "No such file"),
        ([], "--from-database"),
    )
    for arguments, fragment in cases:
        code, output = anchored.verify(*arguments) if arguments else _verify_nothing()
        assert code == 2, output
        assert fragment in output


def _verify_nothing() -> tuple[int, str]:
    done = runner.invoke(app, ["audit", "verify"])
    return done.exit_code, done.stderr


def test_wrong_anchors_contract_is_rejected(anchored: Log) -> None:
    deployment = anchored.consortium.deployment
    elsewhere = deployment.model_copy(update={"anchors": deployment.lens})
    with pytest.raises(ChainError, match=f"(?i){deployment.lens} .*Anchors"):
        read_anchors(anchored.consortium.anvil.rpc_url, elsewhere)


def test_database_older_than_an_anchor_is_detected(anchored: Log) -> None:
    """A hub that came back from an old copy must not anchor anything in place of what is on chain."""
    anchored.tamper(
        "DELETE FROM audit_log WHERE number > 6",
        "DELETE FROM audit_epochs WHERE first_row > 5",
        "DELETE FROM outbox WHERE key = 'anchor:6'",
    )
    anchored.write(4, OTHER_ENTRY)
    intent: Any = anchored.anchoring.run_once()
    assert isinstance(intent.call, AnchorEpoch)
    anchored.outbox.run_once()
    with anchored.database.read() as unit:
        refused = unit[OutboxRepository].by_id(intent.id)
    assert refused is not None
    assert (refused.status, refused.error) == (IntentStatus.REFUSED, "RowsOutOfOrder")
    code, output = anchored.verify()
    assert code == 1
    assert re.search(r"\b6 to 10 .*root", output)
