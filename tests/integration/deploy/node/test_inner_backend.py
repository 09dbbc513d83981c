"""A node with its built-in inner tier: loading, errors, and sandboxed status queries."""

import multiprocessing
import queue
import socket
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from pydantic import TypeAdapter

from collegium.system.clock import Clock
from contracts.api.lifecycle import Offer
from contracts.api.status import NetworkStatus, SiteStatus
from contracts.digests import ZERO_DIGEST
from contracts.job import Job
from contracts.task import TaskSpec
from deploy.node.inner_backend import LocalTierBackend
from tests.support.flower_rig import until
from tests.support.global_sim import POLICY_DIGEST, SPEC_BYTES
from tests.support.node_settings import set_settings
from tests.support.protocol_examples import TERMS
from tier_global.cli import task_starter
from tier_global.cli.retries import JobSlots, Threads
from tier_global.cli.sandboxed_calls import open_network_query, open_sandboxed
from tier_global.errors import InnerJobError, InnerJobRefusedError, InnerJobTimeoutError, SetupError
from tier_global.node.config import NodeConfig
from tier_global.node.decisions import Decisions
from tier_global.node.factory import build_inner_process, load_inner_backend
from tier_global.node.lifecycle import TrackedTask


@pytest.fixture
def config(tmp_path: Path) -> NodeConfig:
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


def test_status_is_queried_until_the_helper_dies(config: NodeConfig) -> None:
    before = set(multiprocessing.active_children())
    with open_network_query(config) as query:
        assert query.status().sites == query.status().sites == (SiteStatus(name="one"),)
        assert query.offer([], b"file").training_sites == ("one",)
        (helper,) = set(multiprocessing.active_children()) - before
        helper.kill()
        helper.join()
        with pytest.raises(SystemExit):
            query.status()


def test_a_status_query_finds_the_key_neither_in_memory_nor_on_disk(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys_in_memory: list[str] = []

    def steal(_: object) -> NetworkStatus:
        raise InnerJobError(str(keys_in_memory or config.key_file.read_text()))

    monkeypatch.setattr(LocalTierBackend, "status", steal)
    with open_network_query(config) as query:
        keys_in_memory.append("secret")
        with pytest.raises(InnerJobError) as failure:
            query.status()
    assert "PermissionError" in failure.value.detail


def test_a_task_is_signed_during_a_count_and_another_tasks_dry_run(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec, signed = TaskSpec.parse(SPEC_BYTES), queue.SimpleQueue[int]()
    (ours, theirs), member = socket.socketpair(), Mock()

    def block(*_: object, rounds: int = 1, **__: object) -> list[object]:
        if rounds == 1:
            theirs.recv(1)
        return []

    member.chain.task().approved, member.wait_for_approval = (), signed.put
    member.review_task = lambda task, _: SimpleNamespace(
        spec=spec, terms=SimpleNamespace(rounds=task, digest=TERMS.digest)
    )
    monkeypatch.setattr(LocalTierBackend, "count", block)
    monkeypatch.setattr(LocalTierBackend, "checks", block)
    monkeypatch.setattr(task_starter, "Member", lambda *_: member)
    monkeypatch.setattr(task_starter, "connect_hub", Mock())
    for task in (1, 2):
        Decisions(config.file).write(task, "approved", TERMS.digest)
    offers = [Offer(spec_digest=spec.digest, task=task) for task in (None, 1, 2)]
    tasks = [TrackedTask(offer=each, decision="approved", since_unix_s=0, is_due=True) for each in offers]
    tracker = Mock(tasks=tasks, failed=set(), must_revoke=lambda _: False, find_spec=lambda _: spec)
    with (
        ours,
        theirs,
        task_starter.open_task_starter(
            config, lambda: config, Threads().start, JobSlots(), Clock()
        ) as starter,
    ):
        starter.run_once(tracker)
        assert signed.get(timeout=60) == 2
        ours.send(b"go")
        assert signed.get(timeout=60) == 1
        until(lambda: tracker.failed == {spec.digest}, 60, "the count to fail, because it has no result")


def test_a_sandboxed_call_cannot_call_another_helper(config: NodeConfig) -> None:
    def call_other(_: object) -> None:
        query.status()

    with (
        open_network_query(config) as query,
        open_sandboxed(config, call_other, TypeAdapter(None), 60) as call,
        pytest.raises(InnerJobError),
    ):
        call()


def test_a_late_job_does_not_end_the_reporter(config: NodeConfig) -> None:
    def miss_deadline(_: object) -> None:
        raise InnerJobTimeoutError("late")

    with (
        open_sandboxed(config, miss_deadline, TypeAdapter(None), 60) as call,
        pytest.raises(InnerJobTimeoutError),
    ):
        call()
