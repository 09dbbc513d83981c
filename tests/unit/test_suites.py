"""Every test has a suite, and CI runs all that guards authentication, privacy and the protocol."""

import argparse
import os
import re
import subprocess
import time
from itertools import chain
from pathlib import Path, PurePath
from types import SimpleNamespace

import pytest

from tests import suites
from tests.suites import (
    ALWAYS,
    BATCHES,
    BEFORE_RELEASE,
    SUITES,
    WEEKLY,
    find_affected_batches,
    find_batch,
    list_changed_files,
    parse_suites,
    plan_week,
)
from tests.support.paths import REPOSITORY

TESTS = REPOSITORY / "tests"
FILES = [file.relative_to(TESTS) for file in TESTS.rglob("test_*.py") if "node_modules" not in file.parts]
MARKERS = [set(), {"slow"}, {"fault"}, {"system"}]
SETUP_MINUTES = 3
"""Installation and the documentation's build."""
GUARDED = re.compile(r"identity/|permissions|priva|/policy/|protocol|^chain/|^hostile/|/machine/|test_api")


@pytest.mark.parametrize("markers", MARKERS)
def test_no_folder_or_marker_takes_a_test_out_of_all_suites(markers: set[str]) -> None:
    assert [file for file in FILES if find_batch(file, markers) is None] == []
    assert find_batch(PurePath("unit_like/test_new.py"), markers) is None


@pytest.mark.parametrize("markers", MARKERS)
def test_no_marker_takes_a_guarding_test_out_of_a_ci_run(markers: set[str]) -> None:
    guarded = [file for file in FILES if GUARDED.search(str(file))]
    assert len(guarded) > 80
    assert [file for file in guarded if not str(find_batch(file, markers)).startswith(ALWAYS)] == []


def test_the_suites_name_existing_paths() -> None:
    paths = [TESTS / path for batch in BATCHES.values() for path in batch.paths]
    paths += [REPOSITORY / path for batch in BATCHES.values() for path in batch.subjects]
    assert [path for path in paths if not path.exists()] == []


def test_ci_runs_every_batch_once_a_week_and_plans_less_than_an_hour() -> None:
    script = (REPOSITORY / ".ci/run").read_text()
    (daily,) = re.findall(r"make test SUITE=(\S+),today$", script, re.M)
    (for_changes,) = re.findall(r"--also changed,today .* (\S+)$", script, re.M)
    assert ("core", daily) == ("core", for_changes) == ALWAYS
    always, week = parse_suites(",".join(ALWAYS)), plan_week(WEEKLY)
    assert len(week) == 7
    assert sorted(chain(always, *week, parse_suites(BEFORE_RELEASE))) == sorted(BATCHES)
    assert max(sum(BATCHES[name].minutes for name in always + day) for day in week) + SETUP_MINUTES < 60


def test_a_change_selects_the_batches_of_its_paths(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(suites, "_list_today", list)
    browser, containers = (find_batch(PurePath(file), set()) for file in ("browser", "deploy/containers"))
    files = ["deploy/containers/Containerfile", "tests/browser/actions.py", "tests/browser/conftest.py"]
    assert find_affected_batches(files) == [browser, containers]
    monkeypatch.setattr(suites, "_list_today", lambda: ["gpu/1", containers])
    assert find_affected_batches(files) == [containers, browser]
    assert find_affected_batches(["LICENSE", "tests/browser_like.py"]) == []


def test_changes_of_the_last_day_count_whether_committed_or_not(tmp_path: Path) -> None:
    def commit(name: str, age_h: int) -> None:
        (tmp_path / name).touch()
        environment = os.environ | {"GIT_COMMITTER_DATE": f"{int(time.time()) - 3600 * age_h} +0000"}
        git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org"]
        for words in (["init"], ["add", name], ["commit", "--message", name]):
            subprocess.run([*git, *words], cwd=tmp_path, env=environment, check=True)

    assert set(find_affected_batches(list_changed_files(tmp_path))) == WEEKLY.keys()
    commit("old", 50)
    commit("edited", 25)
    commit("new", 23)
    (tmp_path / "edited").write_text("changed")
    assert list_changed_files(tmp_path) == ["edited", "new"]


@pytest.mark.parametrize(("minutes", "ran"), [(0, ["gpu/1"]), (60, ["gpu/1", "training/1"])])
def test_time_limits_only_the_added_batches(
    monkeypatch: pytest.MonkeyPatch, minutes: int, ran: list[str]
) -> None:
    started: list[str] = []
    monkeypatch.setattr(suites, "run_batch", lambda name, _: started.append(name) or name == "gpu/1")
    monkeypatch.setattr("sys.argv", ["suites", "--also=gpu,training/1", f"--minutes={minutes}", "gpu"])
    assert (suites.main(), started) == (int("training/1" in ran), ran)


@pytest.mark.parametrize(("slowness", "ran"), [(1, ["gpu/1", "training/1"]), (2, ["gpu/1"])])
def test_a_slow_machine_adds_fewer_batches(monkeypatch, slowness, ran):
    started, minutes = [], 2 * BATCHES["gpu/1"].minutes + BATCHES["training/1"].minutes + 1
    clock = SimpleNamespace(monotonic=lambda: sum(60 * slowness * BATCHES[name].minutes for name in started))
    monkeypatch.setattr(suites, "time", clock)
    monkeypatch.setattr(suites, "run_batch", lambda name, _: started.append(name) or True)
    monkeypatch.setattr("sys.argv", ["suites", "--also=training/1", f"--minutes={minutes}", "gpu"])
    assert (suites.main(), started) == (0, ran)


def test_the_contributing_guide_lists_the_suites() -> None:
    listed = re.findall(r"^\| `([a-z-]+)` \|", (REPOSITORY / "CONTRIBUTING.md").read_text(), re.M)
    assert sorted(listed) == sorted(SUITES)
    assert len(SUITES) <= 8


def test_an_unknown_suite_is_an_error() -> None:
    with pytest.raises(argparse.ArgumentTypeError):
        parse_suites("core,fault")
