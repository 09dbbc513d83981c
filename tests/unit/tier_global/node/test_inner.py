"""Tests for the inner process: results, errors, deadlines and clean-up."""

import math
import multiprocessing
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from collegium.common.system.files import try_lock
from contracts.digests import ZERO_DIGEST
from contracts.job import Job, JobFiles
from contracts.protocol.network_policy import NetworkPolicy
from contracts.task import TaskSpec
from tests.support.global_sim import SPEC_BYTES
from tests.support.memory_consortium import POLICY_DIGEST
from tests.support.processes import is_alive
from tests.support.waiting import until
from tier_global.errors import InnerJobError, InnerJobRefusedError, InnerJobTimeoutError, SetupError
from tier_global.node import worker
from tier_global.node.inner import EvaluationResult, InnerProcess

FAR_S = 60.0


@pytest.fixture
def job() -> Job:
    return Job(
        kind="train", spec=TaskSpec.parse(SPEC_BYTES), parent_digest=ZERO_DIGEST, deadline_unix_s=soon()
    )


def as_vote(job: Job) -> Job:
    return job.model_copy(update={"kind": "evaluate", "candidates": {"all": ZERO_DIGEST}})


def inner(tmp_path: Path, **methods: Callable[..., object]) -> InnerProcess:
    return InnerProcess(SimpleNamespace(**methods), tmp_path)


def raising(error: BaseException) -> Callable[..., None]:
    def call(*_: object, **__: object) -> None:
        raise error

    return call


def soon(seconds: float = FAR_S) -> float:
    return time.time() + seconds


def test_train_returns_the_job_output_files(tmp_path: Path, job: Job) -> None:
    def train(job: Job, files: JobFiles, out: Path) -> None:
        (out / "report.json").write_text("{}")
        (out / "adapter.safetensors").write_bytes(b"adapter")

    trained = inner(tmp_path, train=train).train(job, {}, tmp_path / "out")

    assert (trained.adapter, trained.report) == (b"adapter", b"{}")


def test_evaluate_gives_exact_losses_by_name(tmp_path: Path, job: Job) -> None:
    result = EvaluationResult({"parent": 0.1 + 0.2, "all": math.nan})

    losses = inner(tmp_path, evaluate=lambda *_: result).evaluate(as_vote(job), {}, tmp_path).losses_nats

    assert losses["parent"] == 0.1 + 0.2
    assert math.isnan(losses["all"])


@pytest.mark.parametrize(
    "result",
    [
        None,
        EvaluationResult({"parent": 1.0}),
        EvaluationResult(dict.fromkeys(["parent", "all", "x" * (2 << 20)], 1.0)),
    ],
)
def test_an_invalid_result_is_a_failure(tmp_path: Path, job: Job, result: object) -> None:
    with pytest.raises(InnerJobError):
        inner(tmp_path, evaluate=lambda *_: result).evaluate(as_vote(job), {}, tmp_path)


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (InnerJobError("hospital-1"), "inner_failed"),
        (OSError("hospital-1"), "inner_failed"),
        (InnerJobTimeoutError("hospital-1"), "too_late"),
        (InnerJobRefusedError("hours", "hospital-1"), "policy_refused"),
        (InnerJobRefusedError("hospital-1 has 17 records"), "policy_refused"),
    ],
)
def test_an_errors_text_stays_inside_the_network(
    tmp_path: Path, job: Job, error: Exception, code: str
) -> None:
    with pytest.raises(InnerJobError) as failure:
        inner(tmp_path, train=raising(error)).train(job, {}, tmp_path / "out")

    assert failure.value.code == code
    assert "hospital" not in str(failure.value)
    assert "hospital-1" in failure.value.detail


@pytest.mark.parametrize(
    "train", [lambda *_: None, raising(SystemExit(0)), lambda *_: os.kill(os.getpid(), signal.SIGKILL)]
)
def test_a_job_without_files_is_a_failure(tmp_path: Path, job: Job, train: Callable[..., None]) -> None:
    with pytest.raises(InnerJobError) as failure:
        inner(tmp_path, train=train).train(job, {}, tmp_path / "out")
    assert failure.value.code == "inner_failed"


def test_output_goes_to_the_log(tmp_path: Path, job: Job, capfd: pytest.CaptureFixture[str]) -> None:
    def evaluate(*_: object) -> EvaluationResult:
        sys.stdout.write("python\n")
        os.write(2, b"native\n")
        return EvaluationResult({"parent": 1.0})

    inner(tmp_path, evaluate=evaluate).evaluate(job, {}, tmp_path)

    assert (tmp_path / "inner.log").read_text() == "python\nnative\n"
    assert capfd.readouterr() == ("", "")


def test_network_policy_comes_from_the_inner_tier(tmp_path: Path) -> None:
    policy = NetworkPolicy(sites={"hospital-1": POLICY_DIGEST, "hospital-2": ZERO_DIGEST})
    assert inner(tmp_path, network_policy=lambda: policy).network_policy() == policy
    with pytest.raises(SetupError):
        inner(tmp_path, network_policy=raising(InnerJobError("unreadable"))).network_policy()


def report_pid(*_: object) -> EvaluationResult:
    return EvaluationResult({"parent": os.getpid()})


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_jobs_share_a_process_until_it_dies_or_freezes(
    tmp_path: Path, job: Job, number: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    process = inner(tmp_path, evaluate=report_pid)
    (pid,) = {int(process.evaluate(job, {}, tmp_path).losses_nats["parent"]) for _ in range(3)}

    monkeypatch.setattr(worker, "PING_TIMEOUT_S", 0.1)
    os.kill(pid, number)

    assert process.evaluate(job, {}, tmp_path).losses_nats["parent"] != pid
    assert not is_alive(pid)


def test_a_failed_or_cancelled_job_ends_its_process(tmp_path: Path, job: Job) -> None:
    process = inner(tmp_path, evaluate=report_pid, train=raising(InnerJobTimeoutError("cancelled")))
    pid = int(process.evaluate(job, {}, tmp_path).losses_nats["parent"])

    with pytest.raises(InnerJobTimeoutError):
        process.train(job, {}, tmp_path)

    assert not is_alive(pid)
    assert process.evaluate(job, {}, tmp_path).losses_nats["parent"] != pid


def test_the_process_keeps_no_lock_of_its_parent(tmp_path: Path, job: Job) -> None:
    process = inner(tmp_path, evaluate=report_pid)
    with (tmp_path / "lock").open("a") as file:
        assert try_lock(file)
        process.evaluate(job, {}, tmp_path)

    with (tmp_path / "lock").open("a") as file:
        assert try_lock(file)


def test_process_group_is_killed_at_the_deadline(tmp_path: Path, job: Job) -> None:
    def train(*_: object) -> None:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        (tmp_path / "pid").write_text(str(subprocess.Popen(["sleep", "600"]).pid))
        signal.pause()

    with pytest.raises(InnerJobTimeoutError):
        inner(tmp_path, train=train).train(job.model_copy(update={"deadline_unix_s": soon(0)}), {}, tmp_path)

    until(lambda: not is_alive(int((tmp_path / "pid").read_text())))


def test_a_job_ends_when_the_node_is_killed(tmp_path: Path, job: Job) -> None:
    def train(*_: object) -> None:
        (tmp_path / "pid").write_text(str(os.getpid()))
        os.kill(os.getppid(), signal.SIGKILL)
        signal.pause()

    node = multiprocessing.get_context("fork").Process(
        target=inner(tmp_path, train=train).train, args=(job, {}, tmp_path)
    )
    node.start()
    node.join(FAR_S)

    until(lambda: not is_alive(int((tmp_path / "pid").read_text())))
