"""The local tier's commands without argument parsing: they read and write files, and raise on error."""

import math
import tempfile
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from importlib.machinery import PathFinder
from pathlib import Path
from typing import Any

from pydantic import ValidationError

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.system.files import atomic_write
from contracts.adapter.manifest import Buffer
from contracts.api.statistics import DatasetStatistics
from contracts.api.status import HEARTBEATS, HEARTBEATS_FILE
from contracts.digests import file_digest, sha256_digest
from contracts.job import Job, JobFiles, JobKind
from contracts.sanitize import describe_validation_error
from contracts.task import TaskSpec
from contracts.task.recipe import Recipe
from contracts.validation.statistics import NetworkValidation
from tier_local.common.errors import InvalidInputError, JobFailedError, SiteRefusalError, check_deadline
from tier_local.common.files import make_output_folder, mmap_copy
from tier_local.common.network import Network
from tier_local.common.report import ADAPTER_FILE, EvaluateReport, RoundReport, TrainReport
from tier_local.common.rules import Rule
from tier_local.extras.tracking import log_round_metrics
from tier_local.learning.models import model_cache as models
from tier_local.learning.training.saved_adapter import SavedAdapter, load_for_task, map_adapter
from tier_local.nvflare.runners.production import run_deployed
from tier_local.runners.in_process import InProcessRunner
from tier_local.server.outcome import Outcome
from tier_local.site.policy.network_policy import pin_approved_policies

Runner = Callable[[Network, Job, Mapping[str, Buffer], Path], tuple[Outcome, memoryview | None]]
"""Runs a job, given its inputs by digest and its output folder; returns the outcome and any trained adapter.

All runners use the same server and site code. On a CPU and without noise, equal jobs give identical results.
"""


@dataclass(frozen=True)
class JobResult:
    """A job's outcome and, for a training job, the aggregated adapter as a canonical file."""

    outcome: Outcome
    adapter: Buffer | None
    seconds: float


def describe_job(
    kind: JobKind, spec: TaskSpec, parent: Path, candidates: Mapping[str, Path] | None = None, **fields: Any
) -> tuple[Job, JobFiles]:
    """Build a job from adapter files whose digests are not known yet.

    Args:
        kind: Training, evaluation or validation.
        spec: The task.
        parent: The adapter from which the round starts.
        candidates: Further adapters to evaluate, by name.
        **fields: The other attributes of `Job`.

    Raises:
        InvalidInputError: A file is unreadable, or a field is invalid.
    """
    candidates = candidates or {}
    try:
        digests = {file: file_digest(file) for file in (parent, *candidates.values())}
        named: dict[str, str | Recipe] = {name: digests[file] for name, file in candidates.items()}
        job = Job(kind=kind, spec=spec, parent_digest=digests[parent], candidates=named, **fields)
    except OSError as error:
        raise InvalidInputError(f"cannot read the adapter {error.filename}: {error.strerror}") from error
    except ValidationError as error:
        raise InvalidInputError(describe_validation_error(error, "the job")) from error
    return job, {digest: file for file, digest in digests.items()}


def train(
    network: Network, job: Job, files: JobFiles, out: Path, runner: Runner | None = None
) -> TrainReport:
    """Run one round of federated training at the network's sites, and return its report.

    Writes the averaged adapter and `report.json` to `out`, and sends the metrics to the network's
    experiment tracker, if it has one. Arguments and errors are those of `run_job`.
    """
    spec, result = job.spec, run_job(network, job, files, out, runner)
    if result.adapter is None:
        raise JobFailedError("the job ended without an adapter")
    training = spec.training
    report = TrainReport(
        **dict(_summarize(network, job, result)),
        adapter_digest=sha256_digest(result.adapter),
        adapter_bytes=len(result.adapter),
        records_too_long=result.outcome.records_too_long,
        trainer=training.trainer,
        precision=spec.base_model.precision,
        devices=result.outcome.devices,
        steps_per_site=training.steps,
        epochs=training.epochs,
        inner_rounds=training.inner_rounds,
        gradient_averaging=training.gradient_averaging,
        batch_size=training.batch_size,
        micro_batch_size=min(training.micro_batch_size or training.batch_size, training.batch_size),
        gradient_checkpointing=training.gradient_checkpointing,
        learning_rate=training.learning_rate,
        schedule=training.schedule,
        trained_tokens=result.outcome.trained_tokens,
        first_loss_nats=result.outcome.losses_nats["first"],
        last_loss_nats=result.outcome.losses_nats["last"],
        label_mix=result.outcome.label_mix,
    )
    atomic_write(out / ADAPTER_FILE, result.adapter)
    report.write(out)
    log_round_metrics(network, spec, job.round_number, report)
    return report


def evaluate(
    network: Network, job: Job, files: JobFiles, out: Path, runner: Runner | None = None
) -> EvaluateReport:
    """Compute the loss of the parent and of each candidate adapter on held-out or on probe records.

    Writes the returned report to `report.json` in `out`, and sends the metrics to the network's experiment
    tracker, if it has one. Arguments and errors are those of `run_job`.
    """
    spec, result = job.spec, run_job(network, job, files, out, runner)
    report = EvaluateReport(
        **dict(_summarize(network, job, result)),
        candidates={name: each for name, each in job.candidates.items() if isinstance(each, str)},
        recipes=job.recipes,
        losses_nats=result.outcome.losses_nats,
        strata=result.outcome.strata,
        voter_metric=result.outcome.voter_metric,
    )
    report.write(out)
    log_round_metrics(network, spec, job.round_number, report)
    return report


def _summarize(network: Network, job: Job, result: JobResult) -> RoundReport:
    return RoundReport(
        task_digest=job.spec.digest,
        network=network.name,
        seconds=round(result.seconds, 3),
        parent_digest=job.parent_digest,
        sites=len(result.outcome.sites),
        sites_left_out=result.outcome.sites_left_out,
        records=result.outcome.records,
    )


def validate(
    network: Network, job: Job, files: JobFiles, out: Path, runner: Runner | None = None, min_sites: int = 1
) -> NetworkValidation:
    """Evaluate the job's parent on the test patients of every site, also of those that only validate.

    A site that refuses, fails or does not reply is counted as absent. Unless `min_sites` accept the job, it
    fails before any spends its budget. The other arguments and the errors are those of `run_job`.
    """
    if not job.spec.can_validate:
        raise InvalidInputError("the task's budget pays for no validation: privacy.max_validations is 0")
    if min_sites > len(network.sites):
        raise InvalidInputError(f"this needs {min_sites} hospitals, but the network has {len(network.sites)}")
    # No round follows, so the sites' processes need not stay.
    overrides = {"min_sites": min_sites, "reply_timeout_seconds": math.inf, "standing_job_timeout_seconds": 1}
    validation = run_job(network.model_copy(update=overrides), job, files, out, runner).outcome.validation
    expected = job.spec.digest, job.parent_digest
    if validation is None or (validation.task_digest, validation.model_digest) != expected:
        raise JobFailedError("the job ended without a validation of this model")
    return validation


def deliver(
    network: Network,
    job: Job,
    files: JobFiles,
    out: Path,
    sites: Collection[str],
    runner: Runner | None = None,
) -> set[str]:
    """Have `sites` store the job's parent as the task's final model, and return those to try again.

    A site that has not approved the task is not among them. The rest is as in `run_job`.
    """
    overrides = {
        "sites": tuple(each for each in network.sites if each.name in sites),
        "min_sites": 1,
        "reply_timeout_seconds": math.inf,
        # Just long enough for a validation to take over the sites' processes.
        "standing_job_timeout_seconds": 15,
    }
    return set(run_job(network.model_copy(update=overrides), job, files, out, runner).outcome.sites_left_out)


def validate_adapter(
    network: Network, spec: TaskSpec, adapter: Path, out: Path, timeout_s: float = 3600
) -> NetworkValidation:
    """Run `validate` for any PEFT folder, run or adapter file that fits the task."""
    with tempfile.TemporaryDirectory() as scratch:
        file = _write_for_task(spec, adapter, Path(scratch, ADAPTER_FILE))
        job, files = describe_job("validate", spec, file, deadline_unix_s=time.time() + timeout_s)
        return validate(network, job, files, out)


def collect_statistics(spec: TaskSpec, network: Network, timeout_s: float = 3600) -> DatasetStatistics:
    """Have the sites count their records for a task, and return the sum. Raises the errors of `run_job`."""
    job = Job(
        kind="statistics",
        spec=spec,
        parent_digest=spec.initial_adapter_digest,
        deadline_unix_s=time.time() + timeout_s,
    )
    # No round follows, so the sites' processes need not stay.
    network = network.model_copy(update={"standing_job_timeout_seconds": 1})
    with tempfile.TemporaryDirectory() as folder:
        statistics = run_job(network, job, {}, Path(folder)).outcome.statistics
    if statistics is None:
        raise JobFailedError("the job ended without statistics")
    return statistics


def _read_inputs(job: Job, files: JobFiles, folder: Path) -> dict[str, Buffer]:
    """Return copies of a job's files, by digest. Only the sites can validate proposals and probe records."""
    unchecked = (*job.proposal_digests, *job.probe_digests)
    inputs: dict[str, Buffer] = {digest: mmap_copy(files[digest], folder) for digest in unchecked}
    for name, digest in job.adapters.items():
        inputs[digest], _ = map_adapter(job.spec, files[digest], name, folder)
        if sha256_digest(inputs[digest]) != digest:
            raise InvalidInputError(f"adapter {name} ({files[digest]}): its digest is not {digest}")
    return inputs


def run_job(
    network: Network, job: Job, files: JobFiles, out: Path, runner: Runner | None = None
) -> JobResult:
    """Run a job at the network's sites, wait for it, and return its result.

    Args:
        network: The network's settings.
        job: The work.
        files: Its input files.
        out: Receives the job's progress and the sites' status, which replace those of an earlier job.
        runner: Default: this process if the network's `environment` is `simulator`, else its NVFlare server.

    Raises:
        InvalidInputError: An input is invalid, or the sites run locally and torch is not installed.
        PolicyRefusalError: The hospitals' policies are not those that `job.policy_digest` approves.
        DeadlineExceededError: The deadline passed.
        JobFailedError: The job ended without a result.
        SiteRefusalError: A site's policy forbids the job.
    """
    # Look for torch without importing it.
    if network.environment != "production" and PathFinder.find_spec("torch") is None:
        raise InvalidInputError(
            "the simulator runs the sites on this machine: install collegium[hospital] here"
        )
    if job.kind not in ("validate", "deliver"):
        network = network.select_training_sites()
    network = pin_approved_policies(network, job.policy_digest)
    make_output_folder(out)
    inputs = _read_inputs(job, files, out)
    if network.model_cache is not None and job.adapters:
        # Fail with one clear error, which the sites' policies might withhold.
        models.find(job.spec.base_model, network.model_cache)
    started = time.monotonic()
    check_deadline(job.deadline_unix_s)
    out.joinpath(HEARTBEATS_FILE).unlink(missing_ok=True)
    run = runner or (run_deployed if network.environment == "production" else InProcessRunner())
    outcome, adapter = run(network, job, inputs, out)
    names = {site.name for site in network.sites}
    if heartbeats := tuple(each for each in outcome.heartbeats if each.name in names):
        # Only the node's status uses this file, so a write error must not fail the job.
        with suppress(OSError):
            atomic_write(out / HEARTBEATS_FILE, HEARTBEATS.dump_json(heartbeats))
    if outcome.exit_code is ExitCode.BAD_INPUT:
        raise InvalidInputError(str(outcome.failure))
    if outcome.refused_by is not None and outcome.rule is not None:
        raise SiteRefusalError(outcome.refused_by, Rule(outcome.rule))
    if outcome.failure is not None:
        raise JobFailedError(outcome.failure)
    return JobResult(outcome=outcome, adapter=adapter, seconds=time.monotonic() - started)


def _write_for_task(spec: TaskSpec, path: Path, spare_file: Path) -> Path:
    """Return a user's adapter as a file of the task: its own, to keep its digest, or else `spare_file`."""
    if (saved := SavedAdapter.read(path, spec)).is_native_to(spec):
        return saved.file
    atomic_write(spare_file, spec.manifest.encode(load_for_task(saved, spec)))
    return spare_file
