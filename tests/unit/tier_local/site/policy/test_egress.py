"""Tests for the egress log: tamper detection, crash safety and budgets."""

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from collegium.common.system import files
from tests.support.local_policies import PARENT_DIGEST
from tests.support.paths import REPOSITORY
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.site.policy import egress
from tier_local.site.policy.budgets import (
    count_steps_in_day,
    count_task_steps,
)
from tier_local.site.policy.egress import (
    HEAD_FILE,
    LOG_FILE,
    EgressEvent,
    EgressRow,
    Payload,
    TrainingEvent,
    lock_egress_log,
    read_rows,
    verify_log,
)
from tier_local.site.policy.marks import MARKS_FOLDER

TASK = "0x" + "11" * 32


def training_event(time_unix_s: int = 1000, steps: int = 5, task: str = TASK) -> TrainingEvent:
    return TrainingEvent(
        time_unix_s=time_unix_s,
        task_digest=task,
        parent_digest=PARENT_DIGEST,
        policy_digest=PARENT_DIGEST,
        steps=steps,
    )


def make_payload(number: int = 0) -> Payload:
    return Payload(kind="adapter", size_bytes=100, digest="0x" + f"{number:064x}")


def egress_event(number: int = 0, time_unix_s: int = 1000) -> EgressEvent:
    return EgressEvent(
        time_unix_s=time_unix_s,
        task_digest=TASK,
        parent_digest=PARENT_DIGEST,
        policy_digest=PARENT_DIGEST,
        recipient="the server of aurora",
        payloads=(make_payload(number),),
        # As earlier versions wrote it.
        privacy_cost={"clip_norm": 1.0, "mu_squared": 0.25},
    )


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A log of six rows."""
    folder = tmp_path / "state"
    with lock_egress_log(folder) as log:
        for number in range(3):
            log.append(training_event(1000 + number))
            log.append(egress_event(number, 1000 + number))
    return folder


def verify_findings(folder: Path) -> list[tuple[str, int, int]]:
    return [(each.kind, each.first, each.last) for each in verify_log(folder, read_rows(folder))]


def lines(folder: Path) -> list[str]:
    return (folder / LOG_FILE).read_text().splitlines(keepends=True)


def write_lines(folder: Path, new: list[str]) -> None:
    (folder / LOG_FILE).write_text("".join(new))


def assert_refused(folder: Path) -> None:
    with pytest.raises(PolicyRefusalError) as caught, lock_egress_log(folder):
        pass
    assert caught.value.rule is Rule.EGRESS_LOG


# Normal operation


def test_rows_round_trip(folder: Path) -> None:
    assert verify_findings(folder) == []
    rows = read_rows(folder)
    assert [row.number for row in rows] == [1, 2, 3, 4, 5, 6]
    assert rows[1].entry == egress_event(0, 1000)
    with lock_egress_log(folder) as log:
        assert tuple(log.rows) == rows
        assert log.newest_unix_s == 1002


def test_only_the_owner_reads_the_log(folder: Path) -> None:
    assert [path.stat().st_mode & 0o077 for path in (folder, folder / LOG_FILE)] == [0, 0]


def test_two_processes_append_under_a_lock(tmp_path: Path) -> None:
    script = f"""
import sys
from pathlib import Path
sys.path.insert(0, {str(REPOSITORY)!r})
from tests.unit.tier_local.site.policy.test_egress import training_event
from tier_local.site.policy.egress import lock_egress_log
for number in range(20):
    with lock_egress_log(Path(sys.argv[1])) as log:
        log.append(training_event(1000 + len(log.rows)))
"""
    processes = [subprocess.Popen([sys.executable, "-c", script, str(tmp_path)]) for _ in range(2)]
    assert [process.wait(60) for process in processes] == [0, 0]
    assert len(read_rows(tmp_path)) == 40
    assert verify_findings(tmp_path) == []


# Tampering


def test_edited_row_is_detected(folder: Path) -> None:
    kept = lines(folder)
    write_lines(folder, [*kept[:3], kept[3].replace("aurora", "nobody"), *kept[4:]])
    assert verify_findings(folder) == [("edited", 4, 4)]
    assert_refused(folder)


def test_edited_row_with_a_recomputed_hash_is_detected(folder: Path) -> None:
    rows = list(read_rows(folder))
    forged = rows[3].model_copy(update={"entry": egress_event(9)})
    rows[3] = forged.model_copy(update={"hash": forged.computed_hash()})
    write_lines(folder, [row.line() + "\n" for row in rows])
    assert verify_findings(folder) == [("replaced", 4, 4)]
    assert_refused(folder)


@pytest.mark.parametrize("dropped", [1, 2, 5, 6])
def test_dropped_row_is_detected_even_the_last(folder: Path, dropped: int) -> None:
    kept = lines(folder)
    write_lines(folder, kept[: dropped - 1] + kept[dropped:])
    assert ("dropped", dropped, dropped) in verify_findings(folder)
    assert_refused(folder)


def test_deleted_log_is_detected(folder: Path) -> None:
    (folder / LOG_FILE).unlink()
    assert_refused(folder)


@pytest.mark.parametrize("rows_left", [0, 3, 6])
def test_a_consistent_other_log_is_detected_by_the_marks(
    folder: Path, tmp_path: Path, rows_left: int
) -> None:
    with lock_egress_log(other := tmp_path / "other") as log:
        for _ in range(rows_left):
            log.append(training_event())
    for name in (LOG_FILE, HEAD_FILE):
        (folder / name).unlink()
    shutil.copytree(other, folder, dirs_exist_ok=True)
    assert verify_findings(folder) == [
        ("replaced", 6, 6) if rows_left == 6 else ("dropped", rows_left + 1, 6)
    ]
    assert_refused(folder)


def test_a_log_without_marks_gets_one(folder: Path) -> None:
    (mark,) = (folder / MARKS_FOLDER).iterdir()
    shutil.rmtree(folder / MARKS_FOLDER)
    with lock_egress_log(folder):
        assert mark.is_dir()


def test_symlinked_marks_are_rejected(tmp_path: Path, folder: Path) -> None:
    (folder / MARKS_FOLDER).rename(tmp_path / "elsewhere")
    (folder / MARKS_FOLDER).symlink_to(tmp_path / "elsewhere")
    assert_refused(folder)


def test_reordered_rows_are_detected(folder: Path) -> None:
    kept = lines(folder)
    write_lines(folder, [kept[0], kept[2], kept[1], *kept[3:]])
    assert ("reordered", 2, 3) in verify_findings(folder)
    assert_refused(folder)


def test_inserted_copy_of_a_row_is_detected(folder: Path) -> None:
    kept = lines(folder)
    write_lines(folder, [*kept, kept[0]])
    assert ("inserted", 1, 1) in verify_findings(folder)
    assert_refused(folder)


def test_rewritten_tail_is_detected_by_the_head_file(folder: Path) -> None:
    rows = list(read_rows(folder))
    forged = rows[5].model_copy(update={"entry": egress_event(9)})
    rows[5] = forged.model_copy(update={"hash": forged.computed_hash()})
    write_lines(folder, [row.line() + "\n" for row in rows])
    assert verify_findings(folder) == [("replaced", 6, 6)]
    assert_refused(folder)


@pytest.mark.parametrize("content", [None, "", "{}", '{"number": 0, "hash": "0x"}'])
def test_missing_or_corrupt_head_file_is_detected(folder: Path, content: str | None) -> None:
    if content is None:
        (folder / HEAD_FILE).unlink()
        assert verify_findings(folder) == [("dropped", 7, 7)]
    else:
        (folder / HEAD_FILE).write_text(content)
    assert_refused(folder)


@pytest.mark.parametrize("line", ["", "null", "{", '{"number": 7}', "\x00\x00"])
def test_complete_but_malformed_line_is_detected(folder: Path, line: str) -> None:
    write_lines(folder, [*lines(folder), line + "\n"])
    with pytest.raises(ValueError, match="line 7 "):
        read_rows(folder)
    assert_refused(folder)


def test_symlinked_log_is_rejected(tmp_path: Path, folder: Path) -> None:
    (folder / LOG_FILE).rename(tmp_path / "elsewhere")
    (folder / LOG_FILE).symlink_to(tmp_path / "elsewhere")
    assert_refused(folder)


def test_a_folder_that_cannot_be_made_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    assert_refused(tmp_path / "file" / "state")


# Crashes


class Killed(BaseException):
    """Simulates the process being killed."""


CALLS = ("write", "fsync", "ftruncate", "replace")


@pytest.fixture
def kill_at_call(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[int, bool], list[str]]]:
    """Simulate a kill before or after the nth call that changes the disk; a write may be torn."""

    def arm(deadly: int, after: bool) -> list[str]:
        calls_made: list[str] = []

        def wrapped(name: str, real: Callable[..., Any]) -> Callable[..., Any]:
            def call(*arguments: Any) -> Any:
                calls_made.append(name)
                if len(calls_made) - 1 != deadly:
                    return real(*arguments)
                if name == "write" and not after:
                    real(arguments[0], arguments[1][: len(arguments[1]) // 2])
                elif after:
                    real(*arguments)
                raise Killed(name)

            return call

        calls = {name: getattr(os, name) for name in dir(os)}
        calls |= {name: wrapped(name, getattr(os, name)) for name in ("write", "fsync", "ftruncate")}
        double = SimpleNamespace(**calls)
        monkeypatch.setattr(egress, "os", double)
        monkeypatch.setattr(files, "os", double)
        monkeypatch.setattr(Path, "replace", wrapped("replace", _REAL_REPLACE))
        return calls_made

    yield arm
    monkeypatch.undo()


_REAL_REPLACE = Path.replace


@pytest.mark.parametrize("after", [False, True])
@pytest.mark.parametrize("deadly", range(7))
@pytest.mark.parametrize("rows_before", [0, 1, 2])
def test_crash_at_any_write_never_undercounts(
    tmp_path: Path,
    kill_at_call: Callable[[int, bool], list[str]],
    monkeypatch: pytest.MonkeyPatch,
    deadly: int,
    after: bool,
    rows_before: int,
) -> None:
    for number in range(rows_before):
        with lock_egress_log(tmp_path) as log:
            log.append(egress_event(number))
    left = 0
    kill_at_call(deadly, after)
    try:
        with lock_egress_log(tmp_path) as log:
            log.append(egress_event(rows_before))
            left = 1  # the bytes are released once the row is written
    except Killed:
        pass
    monkeypatch.undo()

    with lock_egress_log(tmp_path) as log:
        assert len(log.rows) in (rows_before + left, rows_before + 1)
        assert len(log.rows) >= rows_before + left
        log.append(training_event())
    assert verify_findings(tmp_path) == []
    assert [row.number for row in read_rows(tmp_path)] == list(range(1, len(read_rows(tmp_path)) + 1))


def test_crash_injection_covers_every_write(
    tmp_path: Path, kill_at_call: Callable[[int, bool], list[str]], folder: Path
) -> None:
    with (folder / LOG_FILE).open("a") as log_file:
        log_file.write('{"torn')
    calls_made = kill_at_call(99, False)
    with lock_egress_log(folder) as log:
        log.append(training_event())
    assert calls_made == ["ftruncate", "write", "fsync", "fsync", "fsync", "replace"]


def test_a_row_is_on_the_disk_before_append_returns(
    tmp_path: Path, kill_at_call: Callable[[int, bool], list[str]]
) -> None:
    calls_made = kill_at_call(99, False)
    with lock_egress_log(tmp_path) as log:
        calls_made.clear()
        log.append(training_event())
        assert calls_made == ["write", "fsync", "fsync", "fsync", "fsync", "replace"]


@pytest.mark.parametrize("torn", ['{"', '{"number": 7}', "\x00\x00\x00", "x" * 5000])
def test_torn_last_line_is_removed_before_the_next_append(folder: Path, torn: str) -> None:
    with (folder / LOG_FILE).open("a") as log_file:
        log_file.write(torn)
    assert verify_findings(folder) == []
    with lock_egress_log(folder) as log:
        assert len(log.rows) == 6
        log.append(training_event())
    assert (len(read_rows(folder)), verify_findings(folder)) == (7, [])


def test_acknowledged_rows_survive_a_kill(tmp_path: Path) -> None:
    script = f"""
import sys
from pathlib import Path
sys.path.insert(0, {str(REPOSITORY)!r})
from tests.unit.tier_local.site.policy.test_egress import egress_event
from tier_local.site.policy.egress import lock_egress_log
while True:
    with lock_egress_log(Path(sys.argv[1])) as log:
        row = log.append(egress_event(len(log.rows)))
    print(row.number, flush=True)
"""
    process = subprocess.Popen(
        [sys.executable, "-c", script, str(tmp_path)], stdout=subprocess.PIPE, text=True
    )
    assert process.stdout is not None
    acknowledged = [int(process.stdout.readline()) for _ in range(12)]
    process.send_signal(signal.SIGKILL)
    acknowledged += [int(line) for line in process.stdout.read().split()]
    process.wait(30)
    with lock_egress_log(tmp_path) as log:
        assert len(log.rows) >= acknowledged[-1]
    assert verify_findings(tmp_path) == []


# Budgets


def make_rows(*entries: TrainingEvent | EgressEvent) -> list[EgressRow]:
    return [
        EgressRow(number=n, previous_hash=PARENT_DIGEST, hash=PARENT_DIGEST, entry=entry)
        for n, entry in enumerate(entries, start=1)
    ]


def test_steps_are_counted_per_rolling_day_and_per_task() -> None:
    day = 86_400
    rows = make_rows(
        training_event(day, 5),
        training_event(day + 1, 7),
        training_event(2 * day, 11, task=PARENT_DIGEST),
        egress_event(),
    )
    assert [count_steps_in_day(rows, now) for now in (day, 2 * day - 1, 2 * day, 2 * day + 1)] == [
        23,
        23,
        18,
        11,
    ]
    assert [count_task_steps(rows, task) for task in (TASK, PARENT_DIGEST)] == [12, 11]


def test_a_line_is_canonical_json(folder: Path) -> None:
    line = lines(folder)[0]
    assert line == json.dumps(json.loads(line), sort_keys=True, separators=(",", ":")) + "\n"
