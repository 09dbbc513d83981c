"""Runs the inner tier (``tier_local``) as a subprocess with a deadline.

The subprocess gets its own session, so that it can be killed together with its children.
``--exit-with-parent`` makes it exit when this process dies, whatever the cause.
"""

import json
import math
import os
import signal
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Protocol

from pydantic import BaseModel, ConfigDict, StringConstraints, TypeAdapter, ValidationError

from collegium.cli.exit_codes import ExitCode
from collegium.system.checks import Check, failed
from collegium.system.clock import Clock
from contracts.adapter.manifest import Buffer
from contracts.api.status import STATUS_FILE, NetworkStatus
from contracts.buffers import map_file
from contracts.errors import ProtocolError
from contracts.protocol.messages import MAX_REPORT_BYTES
from contracts.protocol.network_policy import NetworkPolicy
from contracts.sanitize import sanitize_excerpt
from contracts.task import TaskSpec
from contracts.task.recipe import Recipe
from contracts.traffic import Traffic
from tier_global.errors import InnerJobError, InnerJobRefusedError, InnerJobTimeoutError, SetupError
from tier_global.node.heartbeat import read_untrusted_file, save_heartbeats

_TERMINATE_TIMEOUT_S = 10.0
_WAIT_STEP_S = 0.2
_NICENESS_INCREMENT = 5
"""Inner jobs compute for minutes and must not starve Flower's heartbeats, which time out after 30 s."""
_NETWORK_POLICY_TIMEOUT_S = 60.0
_STATUS_TIMEOUT_S = 120.0
_CHECK_TIMEOUT_S = 1_000.0
_MAX_POLICY_BYTES = 1 << 16


@dataclass(frozen=True)
class TrainingResult:
    """The adapter file and report of a training job, not yet validated."""

    adapter: Buffer
    """A memory map, because the file can be as large as the model."""
    report: bytes
    traffic: Traffic = field(default_factory=Traffic)


@dataclass(frozen=True)
class EvaluationResult:
    """The losses of an evaluation job, and the bytes that it moved between server and hospitals."""

    losses_nats: Mapping[str, float]
    """Mean loss per target token for "parent" and each candidate; NaN if there is none."""
    traffic: Traffic = field(default_factory=Traffic)


@dataclass(frozen=True)
class InnerJob:
    """The input files, output folder and deadline of a training or evaluation job."""

    spec: Path
    parent: Path
    out: Path
    deadline_unix_s: float
    purpose: str
    """Idempotency key: a deployed federation reuses a running or finished job with the same purpose."""
    round_number: int
    """Position in the learning rate schedule; aborted rounds do not count."""
    policy_digest: str
    """The network policy with which the task was approved on chain. Hospitals refuse under any other."""
    proposals: Mapping[str, Path] = field(default_factory=dict)
    """The proposal files that an evaluation's recipes use, by digest."""


class InnerTier(Protocol):
    """Training and evaluation inside a network. Both methods may raise InnerJobError."""

    def train(self, job: InnerJob) -> TrainingResult:
        """Train an adapter at the network's hospitals from the job's parent; return it with its report."""

    def evaluate(self, job: InnerJob, candidates: Mapping[str, Path | Recipe]) -> EvaluationResult:
        """Evaluate the parent and the candidate adapters on the hospitals' data.

        Args:
            job: The task spec, parent and deadline.
            candidates: By name, adapter files or recipes from which the hospitals compute adapters.
        """


class InnerProcess:
    """``InnerTier`` that runs the inner tier's command line.

    Args:
        command: The program and its leading arguments.
        network_file: The settings file with the ``network`` table.
        log_file: Receives the subprocess's stdout and stderr.
        clock: Time source for deadlines.
        heartbeat_folder: Where to store the hospitals' heartbeats, or None to ignore them.
    """

    def __init__(
        self,
        command: Sequence[str],
        network_file: Path,
        log_file: Path,
        clock: Clock,
        heartbeat_folder: Path | None = None,
    ) -> None:
        self._command = tuple(command)
        self._network_file = network_file
        self._log_file = log_file
        self._clock = clock
        self._heartbeat_folder = heartbeat_folder

    def train(self, job: InnerJob) -> TrainingResult:
        """Train on the network's hospitals in a subprocess; return the adapter and report, unvalidated.

        Raises:
            InnerJobError: The job failed, was refused by a hospital's policy, or was killed at its deadline.
        """
        self._run("train", job, ())
        try:
            with (job.out / "adapter.safetensors").open("rb") as file:
                adapter = map_file(file)
        except OSError as error:
            raise InnerJobError("the inner job produced no adapter") from error
        report = _read_report(job.out)
        return TrainingResult(adapter, report, _parse_traffic(report))

    def evaluate(self, job: InnerJob, candidates: Mapping[str, Path | Recipe]) -> EvaluationResult:
        """Evaluate the job's parent and the candidate adapter files at the hospitals, in a subprocess.

        Returns:
            The held-out loss in nats, under "parent" and under each candidate's name.
        """
        options = [f"--proposal={path}" for path in job.proposals.values()]
        for name, each in candidates.items():
            options.append(
                f"--recipe={name}={each.model_dump_json()}"
                if isinstance(each, Recipe)
                else f"--candidate={name}={each}"
            )
        self._run("evaluate", job, options)
        report = _read_report(job.out)
        return EvaluationResult(_parse_losses(report, {"parent", *candidates}), _parse_traffic(report))

    def network_policy(self) -> NetworkPolicy:
        """Return the digest of each hospital's current policy, as read by a subprocess.

        Raises:
            SetupError: The network's settings or a hospital's policy cannot be read.
        """
        with tempfile.TemporaryDirectory() as folder:
            out = Path(folder)
            arguments = ["network-policy", "--network", str(self._network_file), "--out", str(out)]
            deadline_unix_s = self._clock.now_unix_s() + _NETWORK_POLICY_TIMEOUT_S
            try:
                self._run_command("network-policy", arguments, out, deadline_unix_s)
                with (out / "network-policy.json").open("rb") as file:
                    return NetworkPolicy.parse(file.read(_MAX_POLICY_BYTES))
            except (InnerJobError, OSError, ProtocolError) as error:
                raise SetupError(
                    f"the inner tier returned no network policy; see {self._log_file}"
                ) from error

    def checks(self, spec: TaskSpec | None, *, must_run: bool) -> list[Check]:
        """Check the network's NVFlare server and hospitals in a subprocess, and return the results.

        If the subprocess fails, that is returned as a failed check, not raised.

        Args:
            spec: A task to check against the hospitals' policies, or None.
            must_run: Require the federation to be running.
        """
        with tempfile.TemporaryDirectory() as folder:
            out = Path(folder)
            arguments = ["check", "--network", str(self._network_file), "--out", folder]
            arguments += ["--exit-with-parent", str(os.getpid()), *["--must-run"] * must_run]
            if spec is not None:
                (out / "task.json").write_bytes(spec.canonical_bytes())
                arguments += ["--spec", str(out / "task.json")]
            try:
                self._run_command("check", arguments, out, self._clock.now_unix_s() + _CHECK_TIMEOUT_S)
                return TypeAdapter(list[Check]).validate_json((out / "checks.json").read_bytes())
            except InnerJobError as error:
                return [failed("hospitals", f"{error.detail}; see {self._log_file}")]
            except (OSError, ValidationError) as error:
                return [
                    failed("hospitals", f"the inner tier returned no result: {sanitize_excerpt(str(error))}")
                ]

    def status(self, out: Path) -> NetworkStatus:
        """Return which sites are connected and when their certificates expire, by running a subprocess.

        Args:
            out: A folder for the subprocess's output.

        Raises:
            InnerJobError: The subprocess failed or wrote no valid status.
        """
        arguments = ["status", "--network", str(self._network_file), "--out", str(out)]
        arguments += ["--exit-with-parent", str(os.getpid())]
        self._run_command("status", arguments, out, self._clock.now_unix_s() + _STATUS_TIMEOUT_S)
        try:
            return NetworkStatus.model_validate_json(read_untrusted_file(out / STATUS_FILE))
        except (OSError, ValidationError):
            raise InnerJobError("the inner tier produced no status") from None

    def _run(self, name: str, job: InnerJob, options: Sequence[str]) -> None:
        arguments = [
            name,
            *("--spec", str(job.spec), "--network", str(self._network_file), "--parent", str(job.parent)),
            *options,
            *("--out", str(job.out), "--deadline-unix-s", str(int(job.deadline_unix_s))),
            *("--round", str(job.round_number)),
            *("--purpose", job.purpose, "--policy-digest", job.policy_digest),
            *("--exit-with-parent", str(os.getpid())),
        ]
        self._run_command(name, arguments, job.out, job.deadline_unix_s)

    def _run_command(self, job: str, arguments: Sequence[str], out: Path, deadline_unix_s: float) -> None:
        command = [*self._command, *arguments]
        self._log_file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with self._log_file.open("ab") as log:
            try:
                process = subprocess.Popen(
                    command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
                )
            except OSError as error:
                raise InnerJobError("the inner command cannot be started") from error
        try:
            os.setpriority(
                os.PRIO_PROCESS, process.pid, os.getpriority(os.PRIO_PROCESS, 0) + _NICENESS_INCREMENT
            )
            exit_code = self._wait(process, deadline_unix_s)
        finally:
            self._terminate(process)
        if self._heartbeat_folder is not None:
            save_heartbeats(out, self._heartbeat_folder)
        if exit_code == 0:
            return
        failure = _read_failure(out)
        if exit_code is None or exit_code == ExitCode.TIMED_OUT:
            raise InnerJobTimeoutError(
                f"the inner {job} job did not finish before its deadline", failure.message
            )
        if exit_code == ExitCode.REFUSED:
            raise InnerJobRefusedError(failure.rule, failure.message)
        raise InnerJobError(f"the inner {job} job failed with exit code {exit_code}", failure.message)

    def _wait(self, process: subprocess.Popen[bytes], deadline_unix_s: float) -> int | None:
        """Return the exit code, or None at the deadline. Does not reap the process."""
        while True:
            left_s = deadline_unix_s - self._clock.now_unix_s()
            exited = _exited(process)
            if exited is not None or left_s <= 0:
                return exited
            self._clock.sleep(min(left_s, _WAIT_STEP_S))

    def _terminate(self, process: subprocess.Popen[bytes]) -> None:
        """Stop the process group with SIGTERM, then SIGKILL, and only then reap the process.

        An unreaped process keeps its PID, so the signals cannot hit an unrelated process.
        """
        if _exited(process) is None:
            os.killpg(process.pid, signal.SIGTERM)
            self._wait(process, self._clock.now_unix_s() + _TERMINATE_TIMEOUT_S)
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def _exited(process: subprocess.Popen[bytes]) -> int | None:
    """Return the exit code without reaping the process, or None if it is still running."""
    status = os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    if status is None:
        return None
    return status.si_status if status.si_code == os.CLD_EXITED else -status.si_status


def _read_report(out: Path) -> bytes:
    try:
        with (out / "report.json").open("rb") as file:
            report = file.read(MAX_REPORT_BYTES + 1)
    except OSError as error:
        raise InnerJobError("the inner job produced no report") from error
    if len(report) > MAX_REPORT_BYTES:
        raise InnerJobError(f"the inner job's report has more than {MAX_REPORT_BYTES} bytes")
    return report


class _Failure(BaseModel):
    """The inner tier's ``failure.json``. Only ``rule`` may be sent to the hub."""

    model_config = ConfigDict(frozen=True)

    message: str = ""
    rule: Annotated[str, StringConstraints(pattern=r"^[a-z_]{1,40}$")] = "unknown"


def _read_failure(out: Path) -> _Failure:
    try:
        with (out / "failure.json").open("rb") as file:
            return _Failure.model_validate_json(file.read(MAX_REPORT_BYTES))
    except (OSError, ValidationError):
        return _Failure()


def _parse_traffic(report: bytes) -> Traffic:
    try:
        return Traffic.model_validate(json.loads(report).get("traffic", {}))
    except (ValueError, AttributeError) as error:
        raise InnerJobError("the inner job's report is malformed") from error


def _parse_losses(report: bytes, names: set[str]) -> dict[str, float]:
    try:
        found = json.loads(report)["losses_nats"]
        losses = {name: math.nan if found[name] is None else float(found[name]) for name in names}
    except (ValueError, TypeError, KeyError) as error:
        raise InnerJobError("the inner job's report does not contain the requested losses") from error
    return losses
