"""One inner round of training at a site: by the built-in learner, by a plugin, or as a single gradient."""

import hashlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import islice
from typing import TYPE_CHECKING

from contracts.adapter.manifest import Tensors
from tier_local.common.devices import describe_device
from tier_local.learning.plugins.store import find_plugin
from tier_local.learning.plugins.trainers import TrainerProcess, TrainerRound, TrainerSetup
from tier_local.learning.training.batches import batch_seed, infinite_batches
from tier_local.learning.training.error_boundary import ErrorBoundary
from tier_local.learning.training.label_offsets import compute_offsets
from tier_local.learning.training.label_prior import Shift, apply_shift
from tier_local.learning.training.schedule import compute_learning_rates
from tier_local.learning.training.scoring import LOSS_DECIMALS
from tier_local.learning.training.task_model import ProgressCallback
from tier_local.site.cache import SiteCache
from tier_local.site.label_mix import add_training_offsets
from tier_local.site.model import SiteModel
from tier_local.site.permit import PermittedRecords, TaskPermit
from tier_local.site.policy.budgets import round_down_count
from tier_local.site.records import SiteDataset
from tier_local.site.results import Update

if TYPE_CHECKING:
    from tier_local.learning.training.learner import TrainedAdapter


class Trainer:
    """The work of one `Train` request.

    Args:
        permit: The request's permit.
        model: The task's model.
        start: The adapter to start from.
        records: The permit's records and steps.
        progress: Called between steps.
    """

    def __init__(
        self,
        permit: TaskPermit,
        model: SiteModel,
        start: Tensors,
        records: PermittedRecords,
        progress: ProgressCallback,
    ) -> None:
        assert records.steps is not None
        self._permit, self._model, self._start, self._progress = permit, model, start, progress
        self._site, self._spec, self._request = permit.site, permit.spec, permit.request
        self._dataset, self._steps, self._saved = records.selection.training, records.steps, records.saved
        self._selection, job = records.selection, permit.request.job
        self._seed = batch_seed(
            self._spec.training.seed, self._site.site, job.parent_digest, job.round_number
        )

    def run(self, cache: SiteCache) -> Update:
        """Return the trained adapter, or with gradient averaging a gradient."""
        return self._compute_gradient(cache) if self._spec.training.gradient_averaging else self._train(cache)

    def _train(self, cache: SiteCache) -> Update:
        """Train for the inner round's steps, or for those that an earlier attempt left."""
        saved, steps, log = self._saved, self._steps, self._site.log_locally
        checkpoints = self._permit.checkpoints
        if isinstance(saved, Update):
            log(f"inner round {self._request.inner_round.number} is replayed from its checkpoint")
            self._progress(steps.stop, steps.total)
            return saved
        if saved is not None:
            log(f"resuming after step {steps.start + len(saved.losses_nats)} of {steps.total}")
        self._start = apply_shift(self._start, self._fit_label_prior())
        if self._model.learner is None:
            update, optimizer = self._finish(self._run_plugin(cache), None), None
        else:
            trained = self._model.learner.train(
                self._start,
                add_training_offsets(self._permit, self._dataset),
                self._seed,
                self._request.job.round_number,
                self._progress,
                steps,
                optimizer=None if checkpoints is None else checkpoints.load_optimizer(),
                resume=saved,
                save=None if checkpoints is None else checkpoints.save_state,
                patients=self._permit.mechanism.group(self._dataset),
            )
            update, optimizer = self._finish(trained.tensors, trained), trained.optimizer
        if checkpoints is not None:
            checkpoints.save_result(update, optimizer)
        return update

    def _compute_gradient(self, cache: SiteCache) -> Update:
        """Compute the gradient of the round's next step. A private one gets its noise when it is masked."""
        learner, dataset, mechanism = self._model.learner, self._dataset, self._permit.mechanism
        assert learner is not None

        def check(*_: int) -> None:
            self._permit.check()

        shift: Shift = {}
        if self._selection not in cache.private_inputs and (patients := mechanism.group(dataset)) is not None:
            cache.private_inputs[self._selection] = add_training_offsets(self._permit, dataset), patients
        if (private := cache.private_inputs.get(self._selection)) is None:
            gradient = learner.compute_gradient(self._start, dataset.examples, self._next_batch(cache), check)
        else:
            # The server takes the steps, so it gets the shift. Without noise, it would reveal counts.
            shift = self._fit_label_prior()
            gradient = learner.sum_clipped_gradients(apply_shift(self._start, shift), *private, check)
        self._progress(self._request.inner_round.number, self._request.inner_round.total)
        return replace(self._finish(gradient.tensors, gradient), shift=shift)

    def _fit_label_prior(self) -> Shift:
        """Return the shift to the site's frequencies of the labels, if the task asks for one now."""
        request, learner, training = self._request, self._model.learner, self._spec.training
        is_untrained = request.job.parent_digest == self._spec.initial_adapter_digest
        is_first = is_untrained and request.inner_round.start_digest is None
        # Summed gradients fit one bias for all sites, which needs the same frequencies at all of them.
        is_common = training.gradient_averaging and request.inner_round.number > 1
        is_due = (
            not is_common if training.averages_label_shares else is_first and training.start_at_label_counts
        )
        if learner is None or not is_due:
            return {}
        return learner.fit_label_prior(self._start, self._permit.mechanism.count_shares(self._dataset))

    def _next_batch(self, cache: SiteCache) -> Sequence[int]:
        if self._selection not in cache.batches:
            step = self._request.inner_round.number - 1
            cache.batches[self._selection] = islice(self._iter_batches(), step, None)
        return next(cache.batches[self._selection])

    def _iter_batches(self) -> Iterator[Sequence[int]]:
        examples, min_records = self._dataset.examples, self._permit.read_policy().min_group_records
        indices = {example: index for index, example in enumerate(examples)}
        return (
            [indices[each] for each in batch]
            for batch in infinite_batches(examples, self._spec.training.batch_size, self._seed)
            # A batch that spans two epochs can hold an example twice.
            if len(set(batch)) >= min(min_records, len(batch))
        )

    def _run_plugin(self, cache: SiteCache) -> Tensors:
        request, steps, folder = self._request, self._steps, self._site.data_folder
        last, trainer = cache.trainers.get(folder, (request, None))
        # A trainer remembers its records, so it must not outlast a withdrawal of consent.
        if trainer is not None and not (
            (last.job, last.inner_round.number + 1) == (request.job, request.inner_round.number)
            and trainer.setup.records == self._dataset.records
        ):
            trainer.close()
            trainer = None
        if trainer is None:
            if request.inner_round.number > 1:
                self._site.log_locally(f"the trainer starts anew in inner round {request.inner_round.number}")
            trainer = self._create_plugin_trainer()
        cache.trainers[folder] = request, trainer
        training = self._spec.training
        share = training.compute_rate_share(len(self._dataset.examples), steps.total)
        rates = compute_learning_rates(training, request.job.round_number, steps)
        inner_round = TrainerRound(
            round_index=request.count_earlier_inner_rounds(self._spec),
            parent=self._start,
            # A plugin shuffles anew in every call, so the same seed would repeat the same batches.
            seed=int.from_bytes(hashlib.sha256(f"{self._seed}\n{steps.start}".encode()).digest()[:4]),
            learning_rates=[share * each for each in rates],
        )
        trained = trainer.train(inner_round, lambda done: self._progress(steps.start + done, steps.total))
        # A masked result must not depend on earlier requests; see `TaskSpec.keeps_optimizer`.
        if request.inner_round.number == request.inner_round.total or self._spec.training.secure_aggregation:
            del cache.trainers[folder]
            trainer.close()
        return trained

    def _create_plugin_trainer(self) -> TrainerProcess:
        spec, site, kind = self._spec, self._site, self._model.kind
        plugin = find_plugin(spec, site.model_cache)
        assert plugin is not None
        boundary = ErrorBoundary()
        offsets = compute_offsets(kind, self._dataset.examples, mask=True, boundary=boundary)
        site.log_skipped(boundary.pop_causes())
        setup = TrainerSetup(
            spec=spec,
            site=site.site,
            model_folder=kind.model_folder,
            records=self._dataset.records,
            examples=self._dataset.examples,
            label_offsets=None if offsets is None else offsets.tolist(),
            # Some inner rounds have one more, but a script reads its arguments only once.
            steps=min(len(self._steps), self._steps.total // spec.training.inner_rounds) or 1,
            compute=site.build_compute_options(self._model.device),
            gpu_memory_fraction=self._permit.read_policy().resources.gpu_memory_fraction,
            show_output=site.log_trainer_output,
        )
        return TrainerProcess(plugin, kind, setup)

    def _finish(self, adapter: Tensors, trained: "TrainedAdapter | None") -> Update:
        """Write the metrics to the local log, and attach those that the mechanism permits."""
        training, workers, device = self._spec.training, self._model.workers, self._model.device
        if trained is not None and trained.dropped_examples:
            self._site.log_locally(
                f"{trained.dropped_examples} examples diverged or failed, and were left out of steps"
            )
        min_records = self._permit.read_policy().min_group_records
        metrics = _build_metrics(self._dataset, trained, training.batch_size, min_records)
        metrics["on_gpu"] = int((workers.device_type if workers else device.type) == "cuda")
        place = workers.description if workers else describe_device(device)
        description = ", ".join(f"{name} {value:g}" for name, value in metrics.items())
        self._site.log_locally(
            f"trained by {training.trainer} on {place}, "
            f"base model in {self._spec.base_model.precision}: {description}"
        )
        learner = self._model.learner if self._request.inner_round.number == 1 else None
        if learner is not None and (step := learner.describe_step()):
            self._site.log_locally(f"the training step: {step}")
        return Update(adapter, self._permit.mechanism.filter_metrics(metrics))


def _build_metrics(
    dataset: SiteDataset, trained: "TrainedAdapter | None", batch_size: int, min_records: int
) -> dict[str, float]:
    """Build the metrics of a training run, none of which describes fewer than `min_records` records."""
    counts = {"records": len(dataset.examples), "records_too_long": dataset.too_long}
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
