"""Every test has a suite, and CI runs every suite but `soak` and `real-gpu`."""

import argparse
import re
from pathlib import PurePath

import pytest

from tests.suites import ROTATION, SUITES, find_suite, parse_suites
from tests.support.paths import REPOSITORY

TESTS = REPOSITORY / "tests"


@pytest.mark.parametrize("markers", [set(), {"slow"}, {"fault"}, {"system"}])
def test_no_folder_or_marker_takes_a_test_out_of_all_suites(markers: set[str]) -> None:
    files = [file.relative_to(TESTS) for file in TESTS.rglob("test_*.py") if "node_modules" not in file.parts]
    assert [file for file in files if find_suite(file, markers) is None] == []
    assert find_suite(PurePath("unit_like/test_new.py"), markers) is None


def test_the_suites_name_existing_paths() -> None:
    assert [path for suite in SUITES.values() for path in suite.paths if not (TESTS / path).exists()] == []


def test_ci_runs_every_suite_in_turn() -> None:
    (named,) = re.findall(r"^make test SUITE=(\S+),rotation$", (REPOSITORY / ".ci/run").read_text(), re.M)
    assert {"core", *parse_suites(named), *ROTATION} == set(parse_suites("all")) - {"soak"}


def test_the_contributing_guide_lists_every_suite() -> None:
    listed = re.findall(r"^\| `([a-z-]+)` \|", (REPOSITORY / "CONTRIBUTING.md").read_text(), re.M)
    assert set(listed) >= SUITES.keys()


def test_an_unknown_suite_is_an_error() -> None:
    with pytest.raises(argparse.ArgumentTypeError):
        parse_suites("core,hostil")
