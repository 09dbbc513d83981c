"""The checks that `collegium hospital doctor` runs in a subprocess, inside the site's sandbox.

They read the records as a real round would, and run a `trial`.
"""

import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

from collegium.common.system.checks import Check, failed, note, ok
from collegium.common.system.garbage_collection import reduce_full_collections
from contracts.job import JobKind
from contracts.task import TaskSpec
from tier_local.common.devices import describe_device, require_attention
from tier_local.common.errors import InnerRoundError, ModelNotFoundError, PolicyRefusalError, redact_error
from tier_local.common.report import PROGRESS_FILE
from tier_local.learning.data.mapping import DEFAULT_MAX_LEFT_OUT
from tier_local.learning.kinds.base import AnyKind
from tier_local.learning.tasks.left_out import explain_left_out
from tier_local.messages import JOB_KIND_LABELS
from tier_local.site.cache import SiteCache
from tier_local.site.forecast import DataSize, Forecast, read_forecast, review_forecast
from tier_local.site.gpu_queue import is_gpu_in_use
from tier_local.site.idle import evict_idle_models
from tier_local.site.model import load_task_kind, select_workers
from tier_local.site.permit import LocalWork, SitePolicy
from tier_local.site.policy.resources import select_permitted_device, to_memory_refusal
from tier_local.site.policy.schema import Policy, read_policy
from tier_local.site.records import SiteDataset
from tier_local.site.settings import SiteFile
from tier_local.site.timing import forecast_round, measure_dataset
from tier_local.site.trial import TrialJob, run_trial
from tier_local.site.weights import require_known_weights
from tier_local.site.workers.group import WorkerGroup


def _check_device(site: SiteFile) -> Check:
    try:
        limits = read_policy(site.policy_file).resources
        evict_idle_models(site.state_folder)
        if site.worker_plan is not None:
            with closing(WorkerGroup(site.worker_plan, limits, lambda: None)) as group:
                return ok("device", group.description)
        device = select_permitted_device(site.device, limits)
        require_attention(site.attn_implementation, device)
        return ok("device", describe_device(device))
    except InnerRoundError as error:
        if is_gpu_in_use(site.state_folder):
            # CUDA cannot start on a full GPU. A trial waits for its turn, and then checks the device itself.
            return note("device", "not checked, because other work of this site is using the GPU")
        return failed("device", str(error.for_operator()))


def _check_lengths(work: str, encoded: SiteDataset, policy: Policy) -> Check:
    usable, losses = len(encoded.examples), {"longer than max_tokens": encoded.too_long}
    problem = explain_left_out(losses, usable + encoded.too_long, DEFAULT_MAX_LEFT_OUT)
    # The hospital's own limit on completions is counted with them.
    if problem and policy.max_completion_tokens is None:
        return failed(work, problem)
    return ok(work, f"{usable} records fit the task, {encoded.too_long} are too long")


def check_task(site: SiteFile, spec: TaskSpec) -> Iterator[Check]:
    """Check a task's records and run a trial round, in this process, with a progress file of its own."""
    with tempfile.TemporaryDirectory() as folder, closing(SiteCache()) as cache, cache.use(site):
        site = site.model_copy(update={"progress_file": Path(folder, PROGRESS_FILE)})
        yield from _check_task(site, spec, cache)


def _check_forecast(site: SiteFile, spec: TaskSpec, cache: SiteCache) -> Iterator[Check]:
    def measure_size(kind: AnyKind) -> DataSize:
        own = site.select_dataset(spec.digest)
        return DataSize.assume(spec) if own.dataset is None else measure_dataset(kind, own, spec)

    forecast_round(site, spec, cache, measure_size)
    text, risks = review_forecast(site.state_folder, spec, read_policy(site.policy_file))
    is_measured = isinstance(read_forecast(site.state_folder, spec), Forecast)
    yield (ok if is_measured else note)("forecast", text)
    # The trial round reports a failure, and a task can wait for the next day.
    for risk in (each for each in risks if each.code != "trial_failed"):
        yield (note if risk.code == "reaches_daily_limit" else failed)("limits", risk.message)


def _check_task(site: SiteFile, spec: TaskSpec, cache: SiteCache) -> Iterator[Check]:
    jobs: dict[JobKind, TrialJob] = {}
    labels = JOB_KIND_LABELS
    with suppress(PolicyRefusalError):  # Admission reports an unusable policy.
        if read_policy(site.policy_file).validates_only(spec.digest):
            labels = {"validate": "validation"}
    for kind, work in labels.items():
        try:
            select_workers(site, spec, kind)
            permit = SitePolicy(site).admit(LocalWork("rehearse", spec, kind))
            require_known_weights(site, spec, permit.read_policy())
            encoded = permit.rehearse(load_task_kind(site, spec))
        except ModelNotFoundError:
            at = " --path FOLDER" if spec.base_model.source.kind == "folder" else ""
            problem = f"{spec.base_model.source} is not in {site.model_cache}"
            yield failed("base model", f"{problem}: run `collegium hospital fetch-model{at}`")
            return
        except PolicyRefusalError as error:
            yield failed(work, f"{error.detail} (rule {error.rule.value} of {site.policy_file})")
        except InnerRoundError as error:
            yield failed(work, str(error))
        else:
            jobs[kind] = TrialJob(permit, encoded)
            yield _check_lengths(work, encoded, permit.read_policy())
    if len(jobs) < len(JOB_KIND_LABELS):
        # It can inform the decision about a task that is not approved yet.
        if labels is JOB_KIND_LABELS and not read_policy(site.policy_file).approves(spec.digest):
            yield from _check_forecast(site, spec, cache)
        return
    examples = {kind: job.dataset.examples for kind, job in jobs.items()}
    if spec.data.labels and len({each.stratum for each in examples["train"]}) == 1:
        yield note(
            "training", "all records have one label, so they cannot teach the model to tell labels apart"
        )
    min_stratum_records = spec.data.min_stratum_records
    if (
        spec.has_exact_votes
        and spec.data.loss_weights == "equal"
        and max(Counter(each.stratum for each in examples["evaluate"]).values()) < min_stratum_records
    ):
        yield note(
            "voting",
            f"no stratum has {min_stratum_records} held-out records here; the network can vote only if "
            "its hospitals together have that many in one stratum",
        )
    min_records = read_policy(site.policy_file).min_group_records
    if spec.has_exact_votes and len(examples["evaluate"]) < min_records:
        yield note("voting", f"with fewer than {min_records} held-out records, this site adds none to votes")
    yield from _check_forecast(site, spec, cache)
    try:
        result = run_trial(jobs["train"], jobs["evaluate"], cache)
        if site.workers is not None:
            yield ok("device", result.devices)
        yield ok("trial round", result.summary)
    except PolicyRefusalError as error:
        yield failed("trial round", f"{error.detail}: {error}")
    except InnerRoundError as error:
        yield failed("trial round", str(error))
    except Exception as error:  # Libraries can raise anything, and messages may quote a record.
        refusal = to_memory_refusal(error)
        reason = f"{refusal.detail}: {refusal}" if refusal else str(redact_error("the trial", error))
        yield failed("trial round", reason)


def run_site_checks(site: SiteFile, spec: TaskSpec | None) -> Iterator[Check]:
    """Yield the checks of a task or, without one, of the site's device. For a process of its own."""
    reduce_full_collections()
    yield from [_check_device(site)] if spec is None else check_task(site, spec)
