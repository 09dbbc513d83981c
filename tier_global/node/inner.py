"""The node's interface to its inner tier: the hospitals that train and evaluate.

``Node`` uses an ``InnerProcess``, which calls an ``InnerBackend`` in a worker process.
The backend is loaded by name, because the tiers do not import each other.
"""

import json
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from operator import methodcaller
from pathlib import Path
from types import NoneType
from typing import Annotated, Protocol, TypeVar, runtime_checkable

from pydantic import BaseModel, ConfigDict, Field, TypeAdapter, with_config

from collegium.common.system.checks import Check
from collegium.common.system.files import atomic_write
from collegium.common.system.isolation import Fork
from contracts.adapter.manifest import Buffer
from contracts.api.lifecycle import NetworkReports, Offer
from contracts.api.rounds import VoterMetric
from contracts.api.statistics import DatasetStatistics
from contracts.api.status import NetworkStatus
from contracts.buffers import map_file
from contracts.job import Job, JobFiles
from contracts.protocol.messages import MAX_REPORT_BYTES
from contracts.protocol.network_policy import NetworkPolicy
from contracts.task import TaskSpec
from contracts.task.label_correction import LabelMix
from contracts.validation.statistics import NetworkValidation
from tier_global.errors import InnerJobError, SetupError
from tier_global.node.heartbeat import HEARTBEAT_FOLDER, save_heartbeats
from tier_global.node.worker import InnerWorker

_DEADLINE_GRACE_S = 5.0
"""Time after a job's deadline in which the backend can cancel the hospitals' work, before it is killed."""
_NETWORK_POLICY_TIMEOUT_S = 60.0

T = TypeVar("T")


@dataclass(frozen=True)
class TrainingResult:
    """The adapter file and report of a training job, not yet validated."""

    adapter: Buffer
    """A memory map, because the file can be as large as the model."""
    report: bytes
    records: int = 0
    """The sum of the counts that the hospitals released; 0 if they are withheld."""
    label_mix: LabelMix | None = None


class _ReportedCounts(BaseModel):
    """The part of a training report that the node reads."""

    records: Annotated[int, Field(ge=0, lt=1 << 64)] = 0
    label_mix: LabelMix | None = None


@with_config(ConfigDict(ser_json_inf_nan="constants"))
@dataclass(frozen=True)
class EvaluationResult:
    """The losses of an evaluation job."""

    losses_nats: Mapping[str, float]
    """Mean loss per target token for "parent" and each candidate; NaN if there is none."""
    voter_metric: VoterMetric | None = None
    """The metric of the candidate that is an aggregate, if there is one and the task reports a metric."""


@runtime_checkable
class InnerBackend(Protocol):
    """An implementation of the inner tier. The node constructs it with the path of ``node.toml``.

    Every method but ``preload`` runs in a worker process, one call at a time. The backend may keep sessions
    between calls, but any call may be the first of a new process. It reports a failure by raising
    ``InnerJobError`` or one of its subclasses. A job should stop once ``CANCEL_FILE`` appears in its ``out``.
    """

    def preload(self) -> None:
        """Import what the other methods need, in the process from which they are forked. Start no thread."""

    def train(self, job: Job, files: JobFiles, out: Path) -> None:
        """Train at the hospitals, and write ``adapter.safetensors`` and ``report.json`` to ``out``."""

    def evaluate(self, job: Job, files: JobFiles, out: Path) -> EvaluationResult:
        """Evaluate the parent and the named adapters, given as files or recipes, on held-out records."""

    def validate(self, job: Job, files: JobFiles, out: Path, min_sites: int = 1) -> NetworkValidation:
        """Evaluate the job's parent on the hospitals' test patients, if `min_sites` accept the job."""

    def deliver(self, job: Job, files: JobFiles, out: Path, sites: Collection[str]) -> set[str]:
        """Have `sites` store the job's parent as the task's final model, and return those to try again."""

    def offer(self, offers: Sequence[Offer], file: bytes, chain_unix_s: float) -> NetworkReports:
        """Offer the hospitals these tasks instead of the earlier ones, and return their reports.

        Args:
            offers: The tasks.
            file: One of the `missing_files` of the previous result, or no bytes.
            chain_unix_s: The chain's time, with which the hospitals compare their clocks.
        """

    def count(self, spec: TaskSpec) -> DatasetStatistics:
        """Return the sum of the counts of the hospitals that are ready to count their records for a task."""

    def network_policy(self) -> NetworkPolicy:
        """Return the digest of each hospital's policy, which the node signs when it approves a task."""

    def checks(self, spec: TaskSpec | None, folder: Path, *, must_run: bool, rounds: int = 1) -> list[Check]:
        """Check the network's server and hospitals for ``collegium node doctor``.

        Args:
            spec: A task that the hospitals must be ready for, or None.
            folder: An empty folder for temporary files.
            must_run: Whether an unreachable server counts as a failure.
            rounds: The task's rounds, which the hospitals must have approved.
        """

    def status(self) -> NetworkStatus:
        """Return which sites are connected and when the network's certificates expire."""


class InnerProcess:
    """Calls a backend in a fork of this process, which is replaced if a call fails or misses its deadline.

    Args:
        backend: Does the work.
        state_folder: Receives the backend's output in ``inner.log``, and the hospitals' heartbeats.
    """

    def __init__(self, backend: InnerBackend, state_folder: Path) -> None:
        self._worker = InnerWorker(lambda: backend, state_folder, Fork())
        self._state_folder = state_folder

    def start(self) -> None:
        """Fork now, because a fork at the first call would keep that round's files in its memory."""
        self._worker.start()

    def train(self, job: Job, files: JobFiles, out: Path) -> TrainingResult:
        """Train on the network's hospitals; return the adapter and report, unvalidated.

        Raises:
            InnerJobError: The job failed, was refused by a hospital's policy, or was killed at its deadline.
        """
        self._run_job(job, out, methodcaller("train", job, files, out), NoneType)
        return read_training_result(out)

    def evaluate(self, job: Job, files: JobFiles, out: Path) -> EvaluationResult:
        """Evaluate the job's parent and the candidates, given as files or recipes, at the hospitals.

        Returns:
            The held-out loss in nats, under "parent" and under each candidate's name.
        """
        result = self._run_job(job, out, methodcaller("evaluate", job, files, out), EvaluationResult)
        if not job.evaluated_adapters <= result.losses_nats.keys():
            raise InnerJobError("the inner job did not return the requested losses")
        return result

    def network_policy(self) -> NetworkPolicy:
        """Return the digest of each hospital's current policy, and end the fork.

        Raises:
            SetupError: The network's settings or a hospital's policy cannot be read.
        """
        try:
            with closing(self._worker) as worker:
                return worker.call(methodcaller("network_policy"), NetworkPolicy, _NETWORK_POLICY_TIMEOUT_S)
        except InnerJobError as error:
            raise SetupError(f"the inner tier returned no network policy: {error.detail}") from error

    def _run_job(self, job: Job, out: Path, call: Callable[[InnerBackend], T], result_type: type[T]) -> T:
        out.mkdir(parents=True, exist_ok=True)
        try:
            return self._worker.call(call, result_type, job.deadline_unix_s + _DEADLINE_GRACE_S - time.time())
        finally:
            save_heartbeats(out, self._state_folder / HEARTBEAT_FOLDER)


def write_evaluation_result(result: EvaluationResult, file: Path) -> None:
    """Write the file that `read_evaluation_result` reads."""
    file.parent.mkdir(exist_ok=True)
    atomic_write(file, TypeAdapter(EvaluationResult).dump_json(result))


def read_evaluation_result(file: Path) -> EvaluationResult | None:
    """Return a stored result, or None if there is no intact one."""
    try:
        return TypeAdapter(EvaluationResult).validate_json(file.read_bytes())
    except (FileNotFoundError, ValueError):
        return None


def write_training_result(result: TrainingResult, out: Path) -> None:
    """Write the files that `read_training_result` reads. It fails unless both are complete."""
    out.mkdir(exist_ok=True)
    atomic_write(out / "adapter.safetensors", result.adapter)
    atomic_write(out / "report.json", result.report)


def read_training_result(out: Path) -> TrainingResult:
    """Read the files that ``InnerBackend.train`` wrote to ``out``, without the names of hospitals.

    Raises:
        InnerJobError: A file is missing, or the report is malformed.
    """
    try:
        with (out / "adapter.safetensors").open("rb") as file:
            adapter = map_file(file)
        with (out / "report.json").open("rb") as file:
            report = file.read(MAX_REPORT_BYTES + 1)
    except OSError as error:
        raise InnerJobError("the inner job produced no adapter or no report", str(error)) from error
    if len(report) > MAX_REPORT_BYTES:
        raise InnerJobError(f"the inner job's report has more than {MAX_REPORT_BYTES} bytes")
    try:
        counts = _ReportedCounts.model_validate_json(report)
    except ValueError as error:
        raise InnerJobError("the inner job's report is malformed") from error
    # Every network can read the report, and a hospital may keep its name and state from them.
    if (fields := json.loads(report)).pop("sites_left_out", None) is not None:
        report = json.dumps(fields, ensure_ascii=False, separators=(",", ":")).encode()
    return TrainingResult(adapter, report, counts.records, counts.label_mix)
