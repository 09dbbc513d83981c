"""Rounds in a provisioned federation whose node, sites and server are killed or frozen.

A restarted site is no fork and loads slowly, so the tests that restart one come last.
"""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.deployed_rounds import (
    TIMEOUT_S,
    Round,
    end_standing_jobs,
    hold_site,
    list_active_jobs,
    simulate_round,
    start_round,
)
from tests.support.federation import SITES, Federation, provision
from tests.support.local_world import make_world
from tests.support.workers import wait_until
from tier_local.common.report import ADAPTER_FILE, PROGRESS_FILE, JobStage, Progress

pytestmark = [pytest.mark.slow, pytest.mark.fault]

VICTIM = SITES[-1]
WITHOUT_VICTIM = (1, {VICTIM: "no reply"})


@pytest.fixture(scope="module")
def federation(forks: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Federation]:
    federation = provision(make_world(tmp_path_factory.mktemp("world"), records=25))
    try:
        for name in ("server", *SITES):
            federation.start(name)
        wait_until(federation.all_sites_connected)
        yield federation
    finally:
        federation.stop()
    assert [name for name in federation.kits if federation.find_processes(name)] == []


@pytest.fixture
def cold_start(federation: Federation) -> None:
    end_standing_jobs(federation)


def count_jobs(federation: Federation) -> int:
    with federation.session() as session:
        return len(session.list_jobs())


def start_and_kill(federation: Federation, name: str, out: Path, purpose: str, **settings: int) -> Round:
    """Start a round, and kill a kit's NVFlare processes while the victim works. `serve` restarts them."""
    with hold_site(federation.site_file(VICTIM)) as is_working:
        job = start_round(federation, out, purpose, **settings)
        wait_until(is_working)
        federation.freeze(name, signal.SIGKILL)
    return job


@pytest.mark.usefixtures("cold_start")
def test_a_round_is_picked_up_after_a_crash_and_not_run_twice(federation: Federation, tmp_path: Path) -> None:
    jobs_before, progress = count_jobs(federation), tmp_path / "first" / PROGRESS_FILE
    with hold_site(federation.site_file(VICTIM)):
        first = start_round(federation, tmp_path / "first", "crash")
        wait_until(progress.exists)
        wait_until(lambda: Progress.model_validate_json(progress.read_bytes()).stage is JobStage.TRAINING)
        first.process.kill()
        assert first.process.wait() == -signal.SIGKILL
    expected = simulate_round(federation.world)
    # The third request finds the round done, and gets the same result immediately.
    for name in ("second", "third"):
        (again := start_round(federation, tmp_path / name, "crash")).finish()
        assert again.read_adapter() == expected
    assert count_jobs(federation) == jobs_before + 1


def test_finished_job_whose_files_are_lost_is_run_again(federation: Federation, tmp_path: Path) -> None:
    start_round(federation, tmp_path / "first", "lost").finish()
    stored = list(federation.kits["server"].workspace.rglob(ADAPTER_FILE))
    assert stored
    for path in stored:
        path.unlink()
    assert start_round(federation, tmp_path / "again", "lost").finish()["sites"] == 2


@pytest.mark.usefixtures("cold_start")
def test_site_whose_job_process_dies_is_left_out_of_that_job(federation: Federation, tmp_path: Path) -> None:
    """NVFlare would abort the job, although the other site can finish it alone."""
    jobs_before = count_jobs(federation)
    with hold_site(federation.site_file(VICTIM)) as is_working:
        job = start_round(federation, tmp_path, "dead-job", min_sites=1)
        wait_until(is_working)
        os.kill(federation.find_job_process(VICTIM), signal.SIGKILL)
    report = job.finish()
    assert (report["sites"], report["sites_left_out"]) == WITHOUT_VICTIM
    assert count_jobs(federation) == jobs_before + 1


@pytest.mark.usefixtures("cold_start")
def test_a_frozen_site_is_left_out_and_named(federation: Federation, tmp_path: Path) -> None:
    with hold_site(federation.site_file(VICTIM)) as is_working:
        job = start_round(federation, tmp_path / "without", "frozen-1", min_sites=1)
        wait_until(is_working)
        federation.freeze(VICTIM)
    try:
        report = job.finish()
        # It is still frozen, so the next round starts without it.
        again = start_round(federation, tmp_path / "again", "frozen-2", min_sites=1).finish()
    finally:
        federation.freeze(VICTIM, signal.SIGCONT)
    assert (report["sites"], report["sites_left_out"]) == WITHOUT_VICTIM
    assert again | {"seconds": 0} == report | {"seconds": 0}


@pytest.mark.usefixtures("cold_start")
def test_a_restarted_site_is_not_waited_for_and_joins_the_next_job(
    federation: Federation, tmp_path: Path
) -> None:
    connections = federation.connection_count(VICTIM)
    report = start_and_kill(federation, VICTIM, tmp_path / "without", "restart-1", min_sites=1).finish()
    assert (report["sites"], report["sites_left_out"]) == WITHOUT_VICTIM

    wait_until(lambda: federation.connection_count(VICTIM) > connections)
    assert start_round(federation, tmp_path / "again", "restart-2", min_sites=1).finish()["sites"] == 2


@pytest.mark.parametrize("min_sites", [2, None])
def test_site_that_restarts_between_rounds_takes_part_in_the_next(
    federation: Federation, tmp_path: Path, min_sites: int | None
) -> None:
    start_round(federation, tmp_path, f"before-{min_sites}", min_sites=min_sites).finish()
    connections = federation.connection_count(VICTIM)
    federation.freeze(VICTIM, signal.SIGKILL)
    wait_until(lambda: federation.connection_count(VICTIM) > connections)
    assert start_round(federation, tmp_path, f"after-{min_sites}", min_sites=min_sites).finish()["sites"] == 2


@pytest.mark.usefixtures("cold_start")
def test_round_survives_the_death_of_a_site_and_of_the_server(federation: Federation, tmp_path: Path) -> None:
    """Both lose their jobs, which NVFlare would otherwise treat as running forever."""
    without = start_and_kill(federation, VICTIM, tmp_path / "without", "deaths").process
    _, errors = without.communicate(timeout=TIMEOUT_S)
    assert without.returncode == 1, errors

    # The node retries once.
    assert start_and_kill(federation, "server", tmp_path / "again", "deaths").finish()["sites"] == 2
    with federation.session() as session:
        assert len(list_active_jobs(session)) == 1
