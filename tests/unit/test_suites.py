"""Every test has a suite, and CI runs all that guards authentication, privacy and the protocol."""

import argparse
import re
from pathlib import PurePath

import pytest

from tests.suites import ALWAYS, BATCHES, ROTATION, SUITES, find_batch, parse_suites
from tests.support.paths import REPOSITORY

TESTS = REPOSITORY / "tests"
FILES = [file.relative_to(TESTS) for file in TESTS.rglob("test_*.py") if "node_modules" not in file.parts]
MARKERS = [set(), {"slow"}, {"fault"}, {"system"}]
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
    assert [path for batch in BATCHES.values() for path in batch.paths if not (TESTS / path).exists()] == []


def test_ci_runs_all_but_the_soak_test() -> None:
    (named,) = re.findall(r"^make test SUITE=(\S+),rotation$", (REPOSITORY / ".ci/run").read_text(), re.M)
    assert ("core", *named.split(",")) == ALWAYS
    assert BATCHES.keys() - {*parse_suites(",".join(ALWAYS)), *ROTATION} == {
        find_batch(PurePath("soak"), set())
    }


def test_the_contributing_guide_lists_the_suites() -> None:
    listed = re.findall(r"^\| `([a-z-]+)` \|", (REPOSITORY / "CONTRIBUTING.md").read_text(), re.M)
    assert sorted(listed) == sorted(SUITES)
    assert len(SUITES) <= 8


def test_an_unknown_suite_is_an_error() -> None:
    with pytest.raises(argparse.ArgumentTypeError):
        parse_suites("core,fault")
