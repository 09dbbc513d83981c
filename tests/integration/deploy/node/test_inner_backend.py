"""A node with its built-in inner tier: loading, errors, and sandboxed status queries."""

import json
import os
import queue
import signal
import subprocess
import sys
from contextlib import closing
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import psutil
import pytest

from collegium.common.system.clock import Clock
from collegium.common.system.files import atomic_write
from contracts.api.lifecycle import Offer
from contracts.api.status import SiteStatus
from contracts.digests import ZERO_DIGEST
from contracts.job import Job
from contracts.task import TaskSpec
from tests.support.flower_rig import until
from tests.support.global_sim import SPEC_BYTES
from tests.support.inner_double import KEYS_IN_MEMORY, steal_key
from tests.support.memory_consortium import POLICY_DIGEST
from tests.support.node_settings import set_settings
from tests.support.paths import REPOSITORY
from tests.support.protocol_examples import TERMS
from tier_global.daemon import task_starter
from tier_global.daemon.retries import JobSlots, Threads
from tier_global.daemon.sandboxed_calls import NetworkQuery, call_in_sandbox
from tier_global.errors import InnerJobError, InnerJobRefusedError, SetupError
from tier_global.node.config import NodeConfig
from tier_global.node.decisions import Decisions
from tier_global.node.factory import build_inner_process, load_inner_backend
from tier_global.node.inner import TrainingResult, read_training_result, write_training_result
from tier_global.node.lifecycle import TrackedTask


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> NodeConfig:
    monkeypatch.setenv("PYTHONPATH", str(REPOSITORY))
    for name in ("node.key", "deployment.json"):
        (tmp_path / name).touch()
    file = set_settings(
        tmp_path / "node.toml",
        address="0x" + "11" * 20,
        rpc_url="http://localhost:1",
        hub_url="http://localhost:1",
        allowed_bundles=[ZERO_DIGEST],
        signer_socket="signer/socket",
        network={"name": "n", "model_cache": "models", "sites": [{"name": "one", "data_folder": "records"}]},
    )
    return NodeConfig.load(file)


@pytest.mark.parametrize("name", ["not_installed:Backend", "pathlib:Missing", "pathlib:Path", "os:remove"])
def test_an_unusable_backend_is_refused(config: NodeConfig, name: str) -> None:
    with pytest.raises(SetupError, match="inner_backend"):
        load_inner_backend(NodeConfig.load(set_settings(config.file, inner_backend=name)))


def test_preloading_starts_no_thread_and_imports_neither_torch_nor_planted_code(tmp_path: Path) -> None:
    (tmp_path / "drivers").mkdir()
    (tmp_path / "drivers" / "planted.py").write_text("raise SystemExit(1)")
    (tmp_path / "drivers" / "comm_config.json").write_text('{"comm_driver_path": "drivers"}')
    script = """
import sys, threading
from deploy.node.inner_backend import LocalTierBackend
LocalTierBackend(None).preload()
assert (threading.active_count(), "nvflare" in sys.modules, "torch" in sys.modules) == (1, True, False)
"""
    subprocess.run([sys.executable, "-c", script], cwd=tmp_path, check=True, timeout=300)


def test_a_job_under_another_policy_is_refused_by_rule(config: NodeConfig, tmp_path: Path) -> None:
    inner, spec = build_inner_process(config), TaskSpec.parse(SPEC_BYTES)
    assert inner.network_policy().digest == ZERO_DIGEST
    with pytest.raises(InnerJobRefusedError) as refusal:
        inner.train(
            Job(kind="train", spec=spec, parent_digest=ZERO_DIGEST, policy_digest=POLICY_DIGEST),
            {},
            tmp_path / "out",
        )
    assert refusal.value.rule == "policy_changed"


def find_worker(config: NodeConfig) -> int:
    # A zombie that an earlier test has left has no command line.
    children = (each for each in psutil.process_iter(["ppid", "cmdline"]) if each.info["ppid"] == os.getpid())
    (pid,) = (each.pid for each in children if str(config.file) in (each.info["cmdline"] or ()))
    return pid


def test_queries_share_a_process_until_it_dies_or_the_settings_change(config: NodeConfig) -> None:
    with closing(NetworkQuery(config)) as query:
        assert query.status().sites == (SiteStatus(name="one"),)
        pid = find_worker(config)
        assert query.offer([], b"file", 0).training_sites == ("one",)
        assert find_worker(config) == pid
        os.kill(pid, signal.SIGKILL)
        assert query.status().sites == (SiteStatus(name="one"),)
        # As an editor does, so that the old sandbox does not allow the new file.
        atomic_write(config.file, config.file.read_bytes().replace(b'"one"', b'"two"'))
        assert query.status().sites == (SiteStatus(name="two"),)


def test_a_sandboxed_call_finds_the_key_neither_in_memory_nor_on_disk(config: NodeConfig) -> None:
    KEYS_IN_MEMORY.append("secret")
    with pytest.raises(InnerJobError) as failure:
        call_in_sandbox(config, partial(steal_key, config.key_file), str, 60)
    assert "PermissionError" in failure.value.detail


def test_a_worker_has_no_thread_outside_its_sandbox(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OMP_NUM_THREADS", "2")
    monkeypatch.setenv("OPENBLAS_NUM_THREADS", "2")
    with closing(NetworkQuery(config)) as query:
        query.status()
        statuses = [file.read_text() for file in Path(f"/proc/{find_worker(config)}/task").glob("*/status")]
    assert {each.partition("NoNewPrivs:")[2].split()[0] for each in statuses} == {"1"}


def test_a_task_is_signed_during_a_count_and_another_tasks_dry_run(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec, signed, member = TaskSpec.parse(SPEC_BYTES), queue.SimpleQueue[int](), Mock()
    set_settings(config.file, inner_backend="tests.support.inner_double:HangingChecks")
    config.state_folder.mkdir()
    member.chain.task().approved, member.wait_for_approval = (), signed.put
    member.review_task = lambda task, _: SimpleNamespace(
        spec=spec, terms=SimpleNamespace(rounds=task, digest=TERMS.digest)
    )
    monkeypatch.setattr(task_starter, "Member", lambda *_: member)
    monkeypatch.setattr(task_starter, "connect_hub", Mock())
    for task in (1, 2):
        Decisions(config.file).write(task, "approved", TERMS.digest)
    offers = [Offer(spec_digest=spec.digest, task=task) for task in (None, 1, 2)]
    tasks = [TrackedTask(offer=each, decision="approved", since_unix_s=0, is_due=True) for each in offers]
    tracker = Mock(tasks=tasks, failed=set(), must_revoke=lambda _: False, find_spec=lambda _: spec)
    task_starter.TaskStarter(lambda: config, JobSlots(), Threads().start, Clock()).run_once(tracker)
    assert signed.get(timeout=120) == 2
    (config.state_folder / "go").touch()
    assert signed.get(timeout=120) == 1
    until(lambda: tracker.failed == {spec.digest}, 60, "the count to fail")


def test_a_proposals_report_names_no_hospital(tmp_path: Path) -> None:
    report = {"sites": 1, "records": 40, "sites_left_out": {"north": "failed"}}
    write_training_result(TrainingResult(b"adapter", json.dumps(report).encode()), tmp_path)
    assert json.loads(read_training_result(tmp_path).report) == {"sites": 1, "records": 40}
