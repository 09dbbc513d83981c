"""A site with workers: its sandbox, its policy, and its death."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.devices import run_doctor
from tests.support.one_hospital import make_task, run_request
from tests.support.replies import decode_refusal_rule
from tests.support.task_specs import changed
from tests.support.workers import find_workers, make_hospital_with_workers, wait_until
from tier_local.common.rules import Rule
from tier_local.site.workers.launcher import LAUNCHER_VARIABLE, serve_launches

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_memory_limit")]

START_WORKERS = """
import time
from tier_local.site.workers import agent, group
limits = group.ResourceLimits(max_memory_bytes=None, gpu_memory_fraction=None)
workers = group.WorkerGroup(agent.WorkerPlan.model_validate_json(input()), limits, lambda: None)
time.sleep(600)
"""


def test_two_ranks_train_and_vote_inside_the_sites_sandbox(tmp_path: Path) -> None:
    spec = make_task(tmp_path, "builtin")
    checks = run_doctor(make_hospital_with_workers(tmp_path, "cpu", {"per_machine": 2}), spec)
    assert checks["trial round"].state == "ok", checks["trial round"].detail
    assert find_workers(tmp_path) == []


def test_a_pause_stops_a_frozen_worker_on_another_host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec = make_task(tmp_path, "builtin")
    spec = changed(spec, training=spec.training.model_dump(mode="json") | {"steps": 10_000})
    # Like ssh, this takes a host and hands the command to a shell.
    workers = {"hosts": ["gpu-1"], "ssh_command": ["sh", "-c", 'eval "$1"'], "site_address": "127.0.0.1"}
    hospital = make_hospital_with_workers(tmp_path, "cpu", workers)
    site, parent = hospital.site_file(), (tmp_path / "task/adapter.safetensors").read_bytes()
    with serve_launches(site.worker_plan) as environment, ThreadPoolExecutor() as pool:
        monkeypatch.setenv(LAUNCHER_VARIABLE, environment[LAUNCHER_VARIABLE])
        reply = pool.submit(run_request, site, spec, "train", parent)
        try:
            wait_until(
                lambda: site.progress_file.exists() and json.loads(site.progress_file.read_text())["done"]
            )
            find_workers(tmp_path)[-1].suspend()
        finally:
            hospital.policy_file.with_name("STOP").touch()
        assert decode_refusal_rule(reply.result()) is Rule.PAUSED
    assert find_workers(tmp_path) == []


def test_workers_die_with_the_site(tmp_path: Path) -> None:
    plan = make_hospital_with_workers(tmp_path, "cpu", {"per_machine": 2}).site_file().worker_plan
    assert plan is not None
    with subprocess.Popen([sys.executable, "-c", START_WORKERS], stdin=subprocess.PIPE, bufsize=0) as site:
        assert site.stdin is not None
        site.stdin.write(plan.model_dump_json().encode() + b"\n")
        try:
            # The agent, the parent of the ranks, and two ranks.
            wait_until(lambda: len(find_workers(tmp_path)) == 4)
        finally:
            site.kill()
    wait_until(lambda: not find_workers(tmp_path))
