"""Site side of a job: trains or evaluates on the hospital's records, under its policy.

This code is installed at the hospital; a job only supplies an assignment. `executor` connects it to NVFlare.
Records stay in this process and its `workers`; only an adapter, a gradient, loss sums or counts leave.

Errors, refusals and dry runs must not depend on the content of any one record (ADR 0069). So everything that
can fail without records runs before they are read, and records that do not fit the task are skipped and
logged locally.
"""

import hashlib
import json
import logging
import tempfile
import time
import traceback
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

import numpy as np

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.api.status import SiteHeartbeat
from contracts.errors import ProtocolError
from contracts.task import TaskSpec
from contracts.task.data import get_strata
from contracts.task.privacy import DifferentialPrivacy
from contracts.task.training import BUILTIN_TRAINER, StepRange
from tier_local.data.records import (
    HELDOUT_FILE,
    TRAINING_FILE,
    Record,
    count_lines,
    export_record,
    group_by_unit,
    names_patients,
    read_records,
)
from tier_local.devices import DeviceType, describe_device, may_use_gpu, require_attention
from tier_local.errors import (
    InnerRoundError,
    InvalidInputError,
    JobFailedError,
    PolicyRefusalError,
    redact_error,
)
from tier_local.kinds import load_kind
from tier_local.kinds.base import AnyKind, EncodedDataset
from tier_local.messages import (
    PARENT,
    Assignment,
    LossSums,
    MaskRequest,
    Meta,
    Reply,
    SiteFile,
    decode_assignment,
    encode_failure,
    encode_heartbeat,
    encode_reply,
    is_failure,
)
from tier_local.models import model_cache
from tier_local.plugins.context import TrainingContext
from tier_local.plugins.store import find_kind_plugin, find_plugin
from tier_local.plugins.trainers import run_trainer
from tier_local.privacy.accounting import find_epsilon_violation
from tier_local.privacy.noise import sample_patients
from tier_local.privacy.votes import release_loss_sums
from tier_local.report import Progress, Stage
from tier_local.rules import Rule
from tier_local.site.adapters import AdapterLoader
from tier_local.site.cache import BatchStream, SiteCache
from tier_local.site.checkpoints import open_checkpoints
from tier_local.site.idle import evict_idle_models, return_freed_memory
from tier_local.site.policy.approval import store_offered_task
from tier_local.site.policy.enforcer import (
    Enforcer,
    JobContext,
    SiteResult,
    create_enforcer,
    round_down_count,
)
from tier_local.site.policy.resources import (
    has_lost_gpus,
    limit_to_free_memory,
    require_gpu_permission,
    to_memory_refusal,
)
from tier_local.site.policy.schema import read_policy
from tier_local.site.secure_aggregation import PendingResult, require_pinned_peers
from tier_local.site.statistics import compute_private_statistics, compute_statistics
from tier_local.site.swarm import SwarmRound, select_aggregator
from tier_local.training.schedule import compute_learning_rates
from tier_local.training.scoring import LOSS_DECIMALS, MAX_LOSS_NATS, StratumSums, average_groups, clip_losses
from tier_local.training.task_model import AnyExample
from tier_local.transfers import FileTransport, publish_adapter, publish_chunks
from tier_local.workers.agent import WorkerPlan
from tier_local.workers.group import WorkerGroup
from tier_local.workers.settings import WorkerSettings

if TYPE_CHECKING:
    from tier_local.training.learner import Learner, TrainedAdapter
    from tier_local.workers.remote_learner import RemoteLearner

_SECONDS_BETWEEN_PROGRESS = 0.5
_MAX_LOGGED_REASONS = 3
_DEVICE_TYPES: Mapping[float | None, DeviceType] = {0: "cpu", 1: "cuda"}
"""The device by the value of the metric `on_gpu`, which a private task withholds."""
_log = logging.getLogger(__name__)


class _ProgressFile:
    """Progress callback that re-checks the policy and rewrites the progress file, rate-limited."""

    def __init__(
        self,
        path: Path,
        stage: Stage,
        unit: Literal["steps", "records"],
        enforcer: Enforcer,
        on_progress: Callable[[Progress], None],
    ) -> None:
        self._on_progress = on_progress
        self._path, self._stage, self._unit, self._enforcer = path, stage, unit, enforcer
        self._next_unix_s = 0.0

    def __call__(self, done: int, total: int) -> None:
        self._enforcer.check_still_permitted()
        if done < total and time.monotonic() < self._next_unix_s:
            return
        self._next_unix_s = time.monotonic() + _SECONDS_BETWEEN_PROGRESS
        progress = Progress(stage=self._stage, done=done, total=total, unit=self._unit)
        progress.write(self._path)
        self._on_progress(progress)


class _SiteJob:
    """One assignment at one site. The constructor admits the task and loads adapters and model."""

    def __init__(
        self,
        site: SiteFile,
        assignment: Assignment,
        enforcer: Enforcer,
        transport: FileTransport,
        cache: SiteCache,
        on_progress: Callable[[Progress], None],
    ) -> None:
        self._on_progress = on_progress
        self._site, self._assignment, self._enforcer, self._transport = site, assignment, enforcer, transport
        self._spec = _admit_task(site, assignment, enforcer)
        self._checkpoints = open_checkpoints(site, self._spec, assignment, enforcer.log_locally)
        self._work_folder = site.progress_file.parent
        self._cache = cache
        cache.select_task(self._spec.digest)
        loaded = AdapterLoader(site, assignment, self._spec, transport, cache.adapters).load(
            enforcer.check_still_permitted
        )
        self._loaded, self._adapters, self._aliases = loaded, loaded.distinct, loaded.aliases
        cache.advance(site, assignment)
        cache.select_limits(enforcer.resource_limits())
        cache.is_mid_round = assignment.inner_round < assignment.inner_rounds
        evict_idle_models(site.state_folder)
        self._kind = cache.kind = cache.kind or _load_kind(site, self._spec)
        plan = _select_workers(site, assignment, self._spec)
        self._device = enforcer.select_device(site.device if plan is None else "cpu")
        is_builtin = assignment.kind == "evaluate" or self._spec.training.trainer == BUILTIN_TRAINER
        if not is_builtin or (cache.workers is not None and not cache.workers.is_usable()):
            cache.drop_learner()
        if self._spec.training.trainer != BUILTIN_TRAINER:
            # A plugin's trainer loads its own model, and reference cycles keep the last vote's alive.
            return_freed_memory()
        limit_to_free_memory()
        self._learner = cache.learner = (cache.learner or self._load_learner(plan)) if is_builtin else None

    def run(self) -> Reply:
        """Train or evaluate, and return the reply that the policy permits."""
        parent = self._adapters[PARENT]
        if self._assignment.kind == "train" and self._spec.training.gradient_averaging:
            return self._release(self._compute_gradient(parent))
        if self._checkpoints is not None and self._assignment.kind == "train":
            self._checkpoints.prepare(parent, self._read_records_version())
        elif self._checkpoints is not None:
            # A round's vote begins when its training is over.
            self._checkpoints.delete()
        if (privacy := self._spec.privacy) is not None:
            result, records = self._run_privately(privacy)
        else:
            encoded = self._encode_records()
            records = encoded.records
            self._begin_work(len(records))
            if self._assignment.kind == "train":
                result = self._train(parent, encoded, len(records))
            else:
                selected = self._enforcer.select_for_vote(records, self._spec.data)
                result, records = self._evaluate(encoded, selected), [records[index] for index in selected]
        self._enforcer.log_record_use(records, self._assignment.round_number)
        return self._release(result)

    def _run_privately(self, privacy: DifferentialPrivacy) -> tuple[SiteResult, list[Record]]:
        """Train or vote with differential privacy; return the result and the records used."""
        # A refusal has no noise, so it must not depend on how many records the task finds usable.
        self._begin_work(lines := count_lines(_records_file(self._site, self._assignment)))
        encoded = self._encode_records()
        is_free = self._enforcer.claim_units([each.get_unit_id(privacy.unit) for each in encoded.records])
        if not all(is_free):
            self._enforcer.log_locally(
                f"left out {is_free.count(False)} records: no {privacy.unit} is both trained and voted on"
            )
        encoded = encoded.filter(is_free)
        if self._assignment.kind == "train":
            trained = self._train(self._adapters[PARENT], encoded, lines)
            return SiteResult(adapter=trained.adapter, result_id=trained.result_id), encoded.records
        self._enforcer.charge_privacy()
        return self._evaluate_privately(encoded, privacy), encoded.records

    def _begin_work(self, records: int) -> None:
        """Check the policy for this many records, and charge the steps unless an earlier attempt has."""
        if self._checkpoints is None or self._assignment.kind != "train":
            self._enforcer.begin_work(records)
        else:
            steps = len(self._select_steps(records))
            self._checkpoints.begin(
                steps, lambda is_paid: self._enforcer.begin_work(records, is_paid=is_paid)
            )

    def _select_steps(self, records: int) -> StepRange:
        rounded = round_down_count(records, self._enforcer.min_group_records())
        return self._spec.training.select_steps(rounded, self._assignment.inner_round)

    def _read_records_version(self) -> str:
        """Return a text that changes with the records file, the policy and the withdrawals of consent."""
        version = self._enforcer.hash_permissions()
        # Reading the records reports a missing file.
        with suppress(OSError):
            status = _records_file(self._site, self._assignment).stat()
            version += f" {status.st_size} {status.st_mtime_ns}"
        return version

    def _encode_records(self, assignment: Assignment | None = None) -> EncodedDataset[AnyExample]:
        # Without a policy the whole network is one machine, and an error is more useful than a skipped line.
        strict = self._site.policy_file is None
        return _encode(
            self._site,
            assignment or self._assignment,
            self._spec,
            self._kind,
            self._enforcer,
            self._cache,
            strict=strict,
        )

    def _compute_gradient(self, adapter: Tensors) -> SiteResult:
        """Compute the gradient of the site's next batch, for one step with gradient averaging."""
        assert self._learner is not None
        step, steps = self._assignment.inner_round, self._assignment.inner_rounds
        stream = self._open_batch_stream()
        self._enforcer.begin_work(len(stream.encoded.records))
        progress = _ProgressFile(
            self._site.progress_file, Stage.TRAINING, "steps", self._enforcer, self._on_progress
        )
        gradient = self._learner.compute_gradient(
            adapter,
            stream.encoded.examples,
            next(stream.batches),
            lambda *_: self._enforcer.check_still_permitted(),
        )
        progress(step, steps)
        if self._read_records_version() != stream.version:
            # Raises if a record was withdrawn during the step.
            self._enforcer.log_record_use(stream.encoded.records, self._assignment.round_number)
        return SiteResult(adapter=gradient.tensors, metrics=self._log_metrics(stream.encoded, gradient))

    def _open_batch_stream(self) -> BatchStream:
        """Return the round's remaining batches. Reads the records in the first step and after any change."""
        from tier_local.training.learner import infinite_batches

        assignment, enforcer = self._assignment, self._enforcer
        version = self._read_records_version()
        stream = self._cache.streams.pop(self._site.data_folder, None)
        if stream is None or stream.version != version or assignment.inner_round == 1:
            encoded, min_records = self._encode_records(), enforcer.min_group_records()
            enforcer.check_record_count(len(encoded.records))
            enforcer.log_record_use(encoded.records, assignment.round_number)
            batches = infinite_batches(encoded.examples, self._spec.training.batch_size, self._derive_seed())
            # A batch that spans two epochs can hold an example twice.
            permitted = (batch for batch in batches if len(set(batch)) >= min(min_records, len(batch)))
            remaining = islice(permitted, assignment.inner_round - 1, None)
            indices = {example: index for index, example in enumerate(encoded.examples)}
            stream = BatchStream(version, encoded, ([indices[each] for each in batch] for batch in remaining))
        self._cache.streams[self._site.data_folder] = stream
        return stream

    def _derive_seed(self) -> str:
        from tier_local.training.learner import batch_seed

        assignment, seed = self._assignment, self._spec.training.seed
        return batch_seed(seed, self._site.site, assignment.parent_digest, assignment.round_number)

    def _train(
        self, parent: Mapping[str, FloatArray], encoded: EncodedDataset[AnyExample], records: int
    ) -> SiteResult:
        """Train for the inner round's steps, which follow from the count given to `begin_work`."""
        assignment, checkpoints = self._assignment, self._checkpoints
        seed, steps = self._derive_seed(), self._select_steps(records)
        progress = _ProgressFile(
            self._site.progress_file, Stage.TRAINING, "steps", self._enforcer, self._on_progress
        )
        examples, trained = encoded.examples, None
        saved = None if checkpoints is None else checkpoints.load(examples)
        if isinstance(saved, SiteResult):
            self._enforcer.log_locally(
                f"inner round {assignment.inner_round} is replayed from its checkpoint"
            )
            progress(steps.stop, steps.total)
            return saved
        if saved is not None:
            self._enforcer.log_locally(
                f"resuming after step {steps.start + len(saved.losses_nats)} of {steps.total}"
            )
        self._enforcer.charge_privacy()
        if self._learner is None:
            # It will hold records. A site empties its temporary folder when it starts, as after a power cut.
            with tempfile.TemporaryDirectory(prefix="trainer-") as folder:
                adapter = self._train_with_plugin(parent, encoded, seed, steps, progress, Path(folder))
        else:
            save = None if checkpoints is None else checkpoints.save_state
            privacy = self._spec.privacy
            patients = None if privacy is None else group_by_unit(encoded.records, privacy.unit)
            trained = self._learner.train(
                parent,
                examples,
                seed,
                assignment.round_number,
                progress,
                steps,
                resume=saved,
                save=save,
                patients=patients,
            )
            adapter = trained.tensors
        result = SiteResult(adapter=adapter, metrics=self._log_metrics(encoded, trained))
        if checkpoints is not None:
            checkpoints.save_result(result)
        return result

    def _log_metrics(
        self, encoded: EncodedDataset[AnyExample], trained: "TrainedAdapter | None"
    ) -> dict[str, float]:
        """Write the training metrics to the site's local log, and return them."""
        training, min_records = self._spec.training, self._enforcer.min_group_records()
        if trained is not None and trained.dropped_examples:
            self._enforcer.log_locally(
                f"{trained.dropped_examples} examples diverged and were left out of steps"
            )
        metrics = _training_metrics(encoded, trained, training.batch_size, min_records)
        workers = self._cache.workers
        metrics["on_gpu"] = int((workers.device_type if workers else self._device.type) == "cuda")
        device = workers.description if workers else describe_device(self._device)
        description = ", ".join(f"{name} {value:g}" for name, value in metrics.items())
        self._enforcer.log_locally(
            f"trained by {training.trainer} on {device}, "
            f"base model in {self._spec.base_model.precision}: {description}"
        )
        return metrics

    def _train_with_plugin(
        self,
        parent: Tensors,
        encoded: EncodedDataset[AnyExample],
        seed: str,
        steps: StepRange,
        progress: Callable[[int, int], None],
        folder: Path,
    ) -> Tensors:
        spec, site, assignment = self._spec, self._site, self._assignment
        plugin, limits = find_plugin(spec, site.model_cache), self._enforcer.resource_limits()
        assert plugin is not None
        context = TrainingContext(
            task=json.loads(spec.canonical_bytes()),
            args=spec.training.trainer_args,
            site=site.site,
            round_index=assignment.count_earlier_inner_rounds(spec),
            model_folder=self._kind.model_folder,
            parent=parent,
            examples=encoded.examples,
            records=[export_record(record, spec.data) for record in encoded.records],
            # A plugin shuffles anew in every call, so the same seed would repeat the same batches.
            seed=int.from_bytes(hashlib.sha256(f"{seed}\n{steps.start}".encode()).digest()[:4]),
            learning_rates=compute_learning_rates(spec.training, assignment.round_number, steps),
            threads=site.threads,
            device=self._device,
            attn_implementation=site.attn_implementation,
            folder=folder,
        )
        return run_trainer(
            plugin,
            self._kind,
            context,
            lambda done: progress(steps.start + done, steps.total),
            gpu_memory_fraction=limits.gpu_memory_fraction if limits else None,
            show_output=site.policy_file is None,
        )

    def _check_while_loading(self) -> None:
        self._enforcer.check_still_permitted()
        # Another task's workers may have become idle since, and hold the allocation that these wait for.
        evict_idle_models(self._site.state_folder)
        unit: Literal["steps", "records"] = "steps" if self._assignment.kind == "train" else "records"
        self._on_progress(Progress(stage=Stage.LOADING, done=0, total=1, unit=unit))

    def _load_learner(self, plan: WorkerPlan | None) -> "Learner | RemoteLearner":
        from tier_local.training.learner import Learner
        from tier_local.workers.remote_learner import RemoteLearner

        folder, spec, attention = self._kind.model_folder, self._spec, self._site.attn_implementation
        learner: Learner | RemoteLearner
        if plan is None:
            learner = Learner(self._kind, spec, self._site.threads, self._device, attention)
        else:
            self._enforcer.log_locally(f"waiting for {plan.settings.world_size} workers to start")
            check = self._check_while_loading
            group = self._cache.workers = WorkerGroup(plan, self._cache.limits, check)
            learner = RemoteLearner(group, folder, spec, plan.settings.strategy, attention, check)
        # Raises if the manifest does not fit the model. No record is open yet, so the cause can still be
        # reported.
        learner.with_adapter(self._adapters[PARENT])
        # Recompute the limit now that the model file is mapped.
        limit_to_free_memory()
        return learner

    def _evaluate(self, encoded: EncodedDataset[AnyExample], selected: Mapping[int, bool]) -> SiteResult:
        assert self._learner is not None
        empty = StratumSums.zeros(len(get_strata(self._spec.data)))
        if not selected:
            # Report empty sums instead of refusing, so that the network can vote with its other hospitals.
            return SiteResult(sums=dict.fromkeys(self._aliases, empty))
        progress = _ProgressFile(
            self._site.progress_file, Stage.EVALUATING, "records", self._enforcer, self._on_progress
        )
        examples = [encoded.examples[index] for index in selected]
        sums = self._learner.evaluate(self._adapters, examples, progress, list(selected.values()))
        return SiteResult(
            sums={
                name: empty if alias is None else sums[alias].rounded()
                for name, alias in self._aliases.items()
            }
        )

    def _evaluate_privately(
        self, encoded: EncodedDataset[AnyExample], privacy: DifferentialPrivacy
    ) -> SiteResult:
        assert self._learner is not None
        patients = sample_patients(
            group_by_unit(encoded.records, privacy.unit), 1.0, privacy.max_records_per_patient
        )
        losses_PA = np.zeros((len(patients), len(self._adapters)))
        if patients:
            progress = _ProgressFile(
                self._site.progress_file, Stage.EVALUATING, "records", self._enforcer, self._on_progress
            )
            examples = [encoded.examples[index] for patient in patients for index in patient]
            # Separately, so that no adapter can make one patient's loss depend on another.
            metrics = self._learner.evaluate_per_example(self._adapters, examples, progress, separately=True)
            sizes = list(map(len, patients))
            for column, name in enumerate(self._adapters):
                losses_PA[:, column] = average_groups(clip_losses(metrics[name].losses_nats), sizes)
        count, sums_A = release_loss_sums(losses_PA, MAX_LOSS_NATS, privacy)
        empty = StratumSums.zeros(len(get_strata(self._spec.data)))
        sums = {
            name: replace(empty, pooled_loss_sum=float(total), pooled_records=count).rounded()
            for name, total in zip(self._adapters, sums_A, strict=True)
        }
        return SiteResult(
            sums={name: empty if alias is None else sums[alias] for name, alias in self._aliases.items()}
        )

    def _release(self, result: SiteResult) -> Reply:
        """Have the policy release a result, publish its adapter if it has one, and return the reply."""
        if self._spec.training.secure_aggregation:
            pending = PendingResult(
                self._site, self._spec, self._assignment, self._loaded, result, self._enforcer
            )
            self._cache.pending[self._site.site] = pending
            return pending.reply
        result = self._enforcer.release_result(result)
        if result.adapter is None:
            return Reply(sums={name: LossSums.from_stratum_sums(sums) for name, sums in result.sums.items()})
        spec, assignment, records = self._spec, self._assignment, int(result.metrics.get("records", 0))
        if spec.training.workflow == "swarm":
            keyring = self._enforcer.load_keyring(self._site.site, assignment.members)
            swarm = SwarmRound(spec, assignment, keyring, self._adapters[PARENT])
            file = publish_chunks(
                self._transport, swarm.encrypt_update(result.adapter, records), self._work_folder
            )
        else:
            file = publish_adapter(self._transport, spec.manifest, result.adapter, self._work_folder)
        return Reply(
            adapter=file,
            records=records,
            records_too_long=int(result.metrics.get("records_too_long", 0)),
            trained_tokens=int(result.metrics.get("trained_tokens", 0)),
            device=_DEVICE_TYPES.get(result.metrics.get("on_gpu")),
            first_loss_nats=result.metrics.get("first"),
            last_loss_nats=result.metrics.get("last"),
        )


def _admit_task(site: SiteFile, assignment: Assignment, enforcer: Enforcer) -> TaskSpec:
    """Parse the task spec, and check that the policy permits it and its plugin is installed."""
    spec = TaskSpec.parse(assignment.spec.encode())
    if assignment.inner_round > (spec.training.max_inner_rounds if assignment.kind == "train" else 1):
        raise InvalidInputError(f"the task has no inner round {assignment.inner_round}")
    workflow = spec.training.workflow if assignment.kind == "train" else None
    if assignment.inner_round == 1 and assignment.average_digest and workflow != "cyclic":
        raise InvalidInputError("the first inner round must start from the parent")
    if assignment.updates and (workflow != "swarm" or assignment.is_precheck or assignment.is_dry_run):
        raise InvalidInputError("updates are relayed only to the aggregator of a swarm")
    if spec.privacy is not None:
        # The accountant imports torch. See `_load_kind` for why the learner must come first.
        import tier_local.training.learner  # noqa: F401
    checkpoints = open_checkpoints(site, spec, assignment, enforcer.log_locally)
    enforcer.admit(spec, paid_steps=0 if checkpoints is None else checkpoints.count_paid_steps())
    if spec.privacy is not None and assignment.masking is None:
        if problem := find_epsilon_violation(spec.privacy):
            raise PolicyRefusalError(Rule.PRIVACY, problem)
        if spec.privacy.unit == "patient" and not names_patients(_records_file(site, assignment)):
            raise PolicyRefusalError(Rule.PRIVACY, "register the records with a patient column")
    if spec.training.secure_aggregation:
        require_pinned_peers(site, assignment.members, enforcer)
    find_plugin(spec, site.model_cache)
    if workflow == "swarm":
        enforcer.load_keyring(site.site, assignment.members)
    return spec


def _training_metrics(
    encoded: EncodedDataset[AnyExample], trained: "TrainedAdapter | None", batch_size: int, min_records: int
) -> dict[str, float]:
    """Build the metrics of a training run, none of which describes fewer than ``min_records`` records."""
    counts = {"records": len(encoded.examples), "records_too_long": encoded.too_long}
    metrics: dict[str, float] = {name: round_down_count(count, min_records) for name, count in counts.items()}
    if trained is not None and trained.records_per_loss >= min_records:
        # Scale the token count to the rounded record count: if one batch holds all records, it would
        # otherwise reveal their exact number.
        exact, rounded = min(batch_size, counts["records"]), min(batch_size, int(metrics["records"]))
        tokens = trained.trained_tokens * rounded // exact
        metrics |= {
            # Two significant digits: the exact total changes with the length of a single completion.
            "trained_tokens": round(tokens, 2 - len(str(tokens))),
            "first": round(trained.first_loss_nats, LOSS_DECIMALS),
            "last": round(trained.last_loss_nats, LOSS_DECIMALS),
        }
    return metrics


def _select_workers(site: SiteFile, assignment: Assignment, spec: TaskSpec) -> WorkerPlan | None:
    """Return the workers for an assignment, or None to work in this process. Raises if they cannot do it."""
    if site.workers is not None:
        site.workers.check_task(spec, is_training=assignment.kind == "train")
    elif has_lost_gpus() and may_use_gpu(site.device) and spec.training.trainer == BUILTIN_TRAINER:
        site = site.model_copy(update={"workers": WorkerSettings()})
    return site.worker_plan


def _records_file(site: SiteFile, assignment: Assignment) -> Path:
    return site.data_folder / (HELDOUT_FILE if assignment.kind == "evaluate" else TRAINING_FILE)


def _load_kind(site: SiteFile, spec: TaskSpec) -> AnyKind:
    folder = model_cache.find(spec.base_model, site.model_cache)
    # Imported late, so that refusals do not wait for torch. The learner comes first, because `job_process`
    # may be importing it in another thread, and any other route into transformers would find it half
    # initialized.
    import tier_local.training.learner  # noqa: F401

    return load_kind(spec.data, folder, find_kind_plugin(spec, site.model_cache))


def _encode(
    site: SiteFile,
    assignment: Assignment,
    spec: TaskSpec,
    kind: AnyKind,
    enforcer: Enforcer,
    cache: SiteCache,
    *,
    strict: bool,
) -> EncodedDataset[AnyExample]:
    """Read and tokenize the records that the policy permits. Unusable ones raise only if `strict`.

    Raising would let a task that omits one label probe whether any patient has that label.
    """
    reasons: list[str] = []
    on_unusable = None if strict else reasons.append
    file = _records_file(site, assignment)
    # Read even if cached, so that an edit or a withdrawal takes effect in the next inner round.
    records = enforcer.drop_withdrawn(read_records(file, spec.data, on_unusable))
    if not strict and spec.privacy is not None and spec.privacy.unit == "patient":
        reasons += ["the record names no patient" for record in records if record.patient is None]
        records = [record for record in records if record.patient is not None]
    if strict and not records:
        # The encoder would misreport an empty list as records that are too long.
        raise PolicyRefusalError(Rule.MIN_RECORDS, "there are 0 usable records: all were withdrawn")
    if file not in cache.datasets or cache.datasets[file][0] != records:
        cache.datasets[file] = records, kind.encode(records, enforcer.check_still_permitted, on_unusable)
    _, encoded = cache.datasets[file]
    if reasons:
        first = "; ".join(reasons[:_MAX_LOGGED_REASONS])
        enforcer.log_locally(f"skipped {len(reasons)} records that do not fit the task, first: {first}")
    if assignment.kind == "train":
        encoded = encoded.filter(enforcer.trainable_mask(encoded.completion_lengths))
    return encoded


def check_records(site: SiteFile, assignment: Assignment, enforcer: Enforcer) -> EncodedDataset[AnyExample]:
    """Check that a site could run an assignment, and return its tokenized records without training.

    Checks the task against the policy, applies the policy's memory limit to this process, drops withdrawn
    records, and checks how many remain. Used by `collegium hospital doctor`; the result and any error depend
    on the records, so they must stay at the hospital.

    Args:
        site: The site's local settings.
        assignment: The task, and whether to read training or held-out records.
        enforcer: The site's policy enforcer.

    Raises:
        InnerRoundError: The policy refuses, the base model is missing, or a record does not fit the task.
    """
    spec = _admit_task(site, assignment, enforcer)
    _select_workers(site, assignment, spec)
    encoded = _encode(site, assignment, spec, _load_kind(site, spec), enforcer, SiteCache(), strict=True)
    enforcer.check_record_count(len(encoded.examples))
    return encoded


def _dry_run(site: SiteFile, assignment: Assignment, enforcer: Enforcer) -> None:
    """Raise if the site could not do the work. Counts the lines of the records file but parses none."""
    spec = _admit_task(site, assignment, enforcer)
    plan = _select_workers(site, assignment, spec)
    if assignment.is_dry_run:
        _load_kind(site, spec)
        # Workers are not started: they might have to wait in a queue.
        if plan is None:
            require_attention(site.attn_implementation, enforcer.select_device(site.device))
        elif (limits := enforcer.resource_limits()) is not None:
            require_gpu_permission(site.device, limits)
    enforcer.check_record_count(count_lines(_records_file(site, assignment)))
    enforcer.log_dry_run()


def _report_statistics(site: SiteFile, assignment: Assignment, enforcer: Enforcer) -> Reply:
    spec = _admit_task(site, assignment, enforcer)
    kind, strict = _load_kind(site, spec), site.policy_file is None
    training, heldout = (
        _encode(
            site,
            assignment.model_copy(update={"kind": use}),
            spec,
            kind,
            enforcer,
            SiteCache(),
            strict=strict,
        )
        for use in ("train", "evaluate")
    )
    records, strata = training.records + heldout.records, get_strata(spec.data)
    if spec.privacy is None:
        enforcer.begin_work(len(records))
        statistics = compute_statistics(kind, strata, training, heldout, enforcer.min_group_records())
    else:
        enforcer.begin_work(count_lines(_records_file(site, assignment)))
        enforcer.charge_privacy()
        statistics = compute_private_statistics(kind, strata, training, heldout, spec.privacy)
    enforcer.log_record_use(records, assignment.round_number)
    return Reply(statistics=enforcer.release_result(SiteResult(statistics=statistics)).statistics)


def _continue_masking(
    site: SiteFile, assignment: Assignment, enforcer: Enforcer, transport: FileTransport, cache: SiteCache
) -> Reply:
    _admit_task(site, assignment, enforcer)
    if (pending := cache.pending.get(site.site)) is None:
        raise JobFailedError("the site has no result to mask; its process may have restarted")
    return pending.respond(assignment, enforcer, transport)


def _aggregate_updates(
    site: SiteFile, assignment: Assignment, enforcer: Enforcer, transport: FileTransport, cache: SiteCache
) -> Reply:
    spec, folder = _admit_task(site, assignment, enforcer), site.progress_file.parent
    cache.select_task(spec.digest)
    loaded = AdapterLoader(site, assignment, spec, transport, cache.adapters).load(
        enforcer.check_still_permitted
    )
    keyring = enforcer.load_keyring(site.site, assignment.members)
    average = SwarmRound(spec, assignment, keyring, loaded.distinct[PARENT]).aggregate(transport, folder)
    enforcer.log_average(average)
    return Reply(adapter=publish_adapter(transport, spec.manifest, average, folder))


def select_dataset(site: SiteFile, spec_json: str) -> SiteFile:
    """Return the site's settings with the folder of the data set to which its policy maps a task."""
    if site.policy_file is not None:
        # Admitting the task meets the same errors, and logs them.
        with suppress(PolicyRefusalError, ProtocolError, UnicodeError):
            digest = TaskSpec.parse(spec_json.encode()).digest
            if name := read_policy(site.policy_file).task_datasets.get(digest):
                return site.model_copy(update={"data_folder": site.data_folder / name, "dataset": name})
    return site


def handle_assignment(
    site: SiteFile,
    task: Mapping[str, Any],
    transport: FileTransport,
    cache: SiteCache | None = None,
    on_progress: Callable[[Progress], None] = lambda _: None,
) -> Meta:
    """Train, evaluate, count or do a dry run at a site, as the server requests, and return the reply.

    Failures are returned, not raised. The hospital's policy is enforced throughout: it may refuse the work
    or redact an error, and what is sent is first written to the egress log. The task spec is also
    stored in the site's state folder, for the hospital's staff to review.

    Args:
        site: The site's local settings.
        task: Message metadata that holds the `Assignment`.
        transport: Fetches the input adapters and publishes the trained one.
        cache: Keeps the model loaded until the site's idle timeout. Default: keep nothing.
        on_progress: Called between steps with what was just written to the site's progress file.

    Returns:
        Message metadata with a `Reply` or a failure, and the site's status (`SiteHeartbeat`).
    """
    try:
        assignment = decode_assignment(task)
    except InvalidInputError as error:
        # No hospital data was touched, so this error is safe to send.
        return encode_failure(error)
    site = select_dataset(site, assignment.spec)
    enforcer = create_enforcer(
        build_job_context(site, assignment),
        site.policy_file,
        site.state_folder,
        is_simulated=site.is_simulated,
    )
    cache = cache or SiteCache(_is_closed=True)
    with cache.use(site):
        meta = _run_assignment(site, assignment, enforcer, transport, cache, on_progress)
        if is_failure(meta):
            cache.free()
    heartbeat = SiteHeartbeat(name=site.site, certificate_expires_unix_s=site.certificate_expires_unix_s)
    # Dry runs are not counted in the summary. It covers the whole log, which is too slow for every step.
    is_due = assignment.inner_round in (1, assignment.inner_rounds)
    is_preliminary = (
        assignment.is_precheck or assignment.is_dry_run or isinstance(assignment.masking, MaskRequest)
    )
    if is_failure(meta) or (is_due and not is_preliminary):
        # ValueError: a value exceeds the summary's limits. The reply is already charged, so send it without a
        # summary.
        with suppress(PolicyRefusalError, ValueError):
            heartbeat = heartbeat.model_copy(
                update={"summary": enforcer.export_summary(), "keeps_summary": False}
            )
    return meta | encode_heartbeat(heartbeat)


def _run_assignment(
    site: SiteFile,
    assignment: Assignment,
    enforcer: Enforcer,
    transport: FileTransport,
    cache: SiteCache,
    on_progress: Callable[[Progress], None],
) -> Meta:
    try:
        if site.state_folder is not None:
            store_offered_task(site.state_folder, TaskSpec.parse(assignment.spec.encode()))
        if assignment.masking is not None:
            return encode_reply(_continue_masking(site, assignment, enforcer, transport, cache))
        if assignment.is_dry_run or assignment.is_precheck:
            _dry_run(site, assignment, enforcer)
            return encode_reply(Reply())
        if assignment.updates:
            return encode_reply(_aggregate_updates(site, assignment, enforcer, transport, cache))
        if assignment.kind == "statistics":
            return encode_reply(_report_statistics(site, assignment, enforcer))
        unit: Literal["steps", "records"] = "steps" if assignment.kind == "train" else "records"
        if assignment.inner_round == 1:
            Progress(stage=Stage.LOADING, done=0, total=1, unit=unit).write(site.progress_file)
        return encode_reply(_SiteJob(site, assignment, enforcer, transport, cache, on_progress).run())
    except ProtocolError as error:
        return encode_failure(enforcer.redact_error(InvalidInputError(str(error))))
    except InnerRoundError as error:
        return encode_failure(enforcer.redact_error(error))
    except OSError as error:
        # Omit the file name, which is private to the hospital.
        reason = error.strerror or type(error).__name__
        return encode_failure(
            enforcer.redact_error(JobFailedError(f"a file cannot be read or written: {reason}"))
        )
    except Exception as error:  # Libraries can raise anything, and messages may quote a record.
        frames = "".join(traceback.format_tb(error.__traceback__))
        _log.error("the work failed with %s:\n%s", type(error).__name__, frames)
        return encode_failure(
            enforcer.redact_error(to_memory_refusal(error) or redact_error("the work", error))
        )


def build_job_context(site: SiteFile, assignment: Assignment) -> JobContext:
    """Collect the facts about a job that the hospital's policy enforcer checks and logs.

    Args:
        site: The site's local settings, which supply its name, data folder and the reply's recipient.
        assignment: The server's request, which supplies the kind of work, the round, the parent's
            digest and the approved policy digest.
    """
    return JobContext(
        site=site.site,
        use=assignment.kind,
        parent_digest=assignment.parent_digest,
        data_folder=site.data_folder,
        dataset=site.dataset,
        recipient=_describe_recipient(site, assignment),
        destination=assignment.destination,
        is_aggregation=bool(assignment.updates or assignment.masking),
        approved_policy_digest=assignment.approved_policy_digests.get(site.site),
        round_number=assignment.round_number,
        inner_round=assignment.inner_round,
        average_digest=assignment.average_digest,
    )


def _describe_recipient(site: SiteFile, assignment: Assignment) -> str:
    parts = [site.recipient]
    if assignment.kind == "train" and not (assignment.is_precheck or assignment.updates):
        # Admitting the task meets the same errors, and logs them.
        with suppress(ProtocolError, UnicodeError):
            spec = TaskSpec.parse(assignment.spec.encode())
            if spec.training.workflow == "cyclic":
                parts.append("then the next hospital")
            elif spec.training.workflow == "swarm" and assignment.members:
                parts.append(f"update encrypted for {select_aggregator(spec, assignment)}")
    if assignment.destination != "consortium":
        parts.append(f"for {assignment.destination}")
    return ", ".join(parts)
