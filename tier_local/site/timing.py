"""A short trial of a task's training steps and votes on synthetic examples, scaled to a whole round.

It gets only the sizes of a hospital's records. Its permit can read none.
"""

import math
import tempfile
import time
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

from contracts.job import PARENT
from contracts.task import TaskSpec
from contracts.task.data import get_strata
from contracts.task.training import BUILTIN_TRAINER, StepRange
from tier_local.common.devices import describe_device
from tier_local.common.errors import (
    InnerRoundError,
    ModelNotFoundError,
    NoForecastError,
    PolicyRefusalError,
    redact_error,
)
from tier_local.common.report import PROGRESS_FILE, JobStage, Progress
from tier_local.learning.data.records import HELDOUT_FILE, TRAINING_FILE
from tier_local.learning.kinds.base import AnyKind
from tier_local.learning.training.task_model import AnyExample
from tier_local.site.cache import SiteCache
from tier_local.site.forecast import DataSize, Forecast, NoForecast, Shape, read_forecast, write_forecast
from tier_local.site.model import ProgressReporter, SiteModel, load_model, load_task_kind
from tier_local.site.permit import Inventory, LocalPermit, LocalWork, SitePolicy
from tier_local.site.policy.resources import to_memory_refusal
from tier_local.site.settings import SiteFile
from tier_local.site.trial import build_zeros

_MIN_STEP_S, _MAX_STEP_S = 1.0, 10.0
"""A batch grows until its step takes the first time. To fill a pass, it may grow on to the second."""
_GROWTH = 4
_MAX_SCORED = 16
_RECORD_COPIES = 4
"""A record takes this many times its stored size in memory, as objects and as an example."""


class _StepTime(NamedTuple):
    """The time of a step on some patients or examples, before and after the model has cached them."""

    units: int
    length: int
    cold_s: float
    warm_s: float


def forecast_round(
    site: SiteFile,
    spec: TaskSpec,
    cache: SiteCache,
    measure_size: Callable[[AnyKind], DataSize],
    on_waiting: Callable[[], None] = lambda: None,
    *,
    reuses: bool = False,
) -> None:
    """Time a task on the site's device, within the policy's limits, and store the result for its review.

    Args:
        site: The site's settings.
        spec: The task, approved or not.
        cache: Keeps the model afterwards. It must be in use.
        measure_size: Returns the size of the hospital's data.
        on_waiting: Called while other work has the GPU. May raise `NoForecastError`.
        reuses: Keep a recent forecast for data of about this size.
    """
    result: Forecast | NoForecast
    with tempfile.TemporaryDirectory() as folder:
        site = site.model_copy(update={"progress_file": Path(folder, PROGRESS_FILE)})
        try:
            if spec.training.trainer != BUILTIN_TRAINER:
                raise NoForecastError(f"the trainer {spec.training.trainer} runs only on records")
            permit = SitePolicy(site).admit(LocalWork("forecast", spec))
            cache.select_limits(permit.read_policy().resources)
            cache.kind = load_task_kind(site, spec)
            size, result = measure_size(cache.kind), read_forecast(site.state_folder, spec)
            if not (reuses and isinstance(result, Forecast) and result.holds_for(size)):
                result = _measure(permit, spec, cache, size, on_waiting)
        except ModelNotFoundError:
            result = NoForecast(reason="it needs the base model, and follows with the records' registration")
        except PolicyRefusalError as error:
            result = NoForecast(reason=error.detail)
        except InnerRoundError as error:
            result = NoForecast(reason=str(error))
        except Exception as error:  # Libraries can raise anything, and the approval must not fail with them.
            refusal = to_memory_refusal(error)
            reason = f"{refusal.detail}: {refusal}" if refusal else str(redact_error("the trial", error))
            result = NoForecast(reason=reason, has_failed=refusal is not None)
    write_forecast(site.state_folder, spec, result)


def measure_dataset(kind: AnyKind, site: SiteFile, spec: TaskSpec) -> DataSize:
    """Return the size of the data set in a site's `data_folder`, or the task's if it has no records."""
    inventory = SitePolicy(site).admit(Inventory(site.data_folder))
    if not (lines := list(inventory.read_unparsed([TRAINING_FILE]))):
        return DataSize.assume(spec)
    patients = inventory.count_units(spec.privacy.unit if spec.privacy else "record", [TRAINING_FILE])
    return DataSize.measure(kind, lines, patients, inventory.count_units("record", [HELDOUT_FILE]))


def _measure(
    permit: LocalPermit, spec: TaskSpec, cache: SiteCache, size: DataSize, on_waiting: Callable[[], None]
) -> Forecast:
    """Run the trial. The permit's own spec differs from `spec`, in that it samples every patient."""
    started_s = time.perf_counter()

    def on_progress(progress: Progress) -> None:
        nonlocal started_s
        if progress.stage is JobStage.LOADING:
            # Only a wait reports this stage, and it is no part of a round.
            on_waiting()
            started_s = time.perf_counter()

    model = load_model(permit, cache, build_zeros(spec), progress := ProgressReporter(permit, on_progress))
    loading_s, trial = time.perf_counter() - started_s, _Trial(spec, model, size, progress)
    training_s = loading_s + size.records * size.encoding_s + trial.time_training()
    scoring_s = trial.time_scoring()
    is_gpu = (model.workers.device_type if model.workers else model.device.type) == "cuda"
    return Forecast(
        time_unix_s=int(time.time()),
        device=model.workers.description if model.workers else describe_device(model.device),
        size=size,
        training_s=training_s,
        scoring_s=scoring_s,
        peak_bytes=trial.measure_peak_bytes() + (0 if is_gpu else trial.estimate_data_bytes()),
        memory=f"{'GPU' if is_gpu else 'main'} memory{' per worker' if model.workers else ''}",
    )


class _Trial:
    """Runs a loaded model on new synthetic examples with the shapes of a hospital's."""

    def __init__(self, spec: TaskSpec, model: SiteModel, size: DataSize, progress: ProgressReporter) -> None:
        if (largest := model.kind.build_synthetic_example(0)) is None:
            raise NoForecastError(f"the kind {spec.data.kind} has no `synthesize`")
        assert model.learner is not None
        self._spec, self._kind, self._learner = spec, model.kind, model.learner
        self._size, self._progress, self._seeds, self._start = size, progress, count(), build_zeros(spec)
        # Without records, half of the expected length, of which a completion takes half.
        length = largest.length // 2 if spec.data.max_tokens else largest.length
        self._shapes = size.shapes or [Shape(length, length // 2)]
        self._mean_length = fmean(each.length for each in self._shapes)
        self._cache = self._kind.estimate_cache(spec, size.records * self._mean_length)
        self._records_per_unit = 1.0
        if spec.privacy is not None:
            self._records_per_unit = min(size.records / size.patients, spec.privacy.max_records_per_patient)

    def time_training(self) -> float:
        """Return the time of a round's steps. It is linear in their examples' lengths, plus an overhead."""
        spec, records = self._spec, self._size.records
        steps = spec.training.select_steps(records, 1).total
        if spec.training.gradient_averaging:
            steps = spec.training.count_steps(records)
        if spec.privacy is None:
            units = min(spec.training.batch_size, records)
            visits, distinct = steps * units, float(min(records, steps * units))
        else:
            units = math.ceil(spec.privacy.sample_rate * self._size.patients)
            rate = min(1, units * self._records_per_unit / records)
            visits, distinct = round(steps * rate * records), records * (1 - (1 - rate) ** steps)
        warm_share = self._cache.share * max(0, 1 - distinct / max(1, visits))

        # The first step also pays for what is set up once, such as compiling.
        first = self._time_step(1)
        small = large = self._time_step(1) if first.cold_s < _MAX_STEP_S else first
        while large.units < units and self._should_grow(large):
            large = self._time_step(min(units, _GROWTH * large.units))
        small_s, large_s = (
            warm_share * each.warm_s + (1 - warm_share) * each.cold_s for each in (small, large)
        )
        slope = (
            (large_s - small_s) / (large.length - small.length) if large.length > small.length else math.inf
        )
        # Noise in the small step must not make further examples look free.
        overhead_s = min(max(0.0, small_s - slope * small.length), large_s / 2)
        step_s = overhead_s + (large_s - overhead_s) * visits / steps * self._mean_length / large.length
        return max(0, first.cold_s - small.cold_s) + steps * step_s

    def time_scoring(self) -> float:
        """Return the time to score one model on the probes or the held-out records."""
        spec = self._spec
        examples = spec.probes.records if spec.probes else self._size.heldout
        if not (examples and (spec.has_scores or spec.has_noisy_votes)):
            return 0.0
        examples, batch_size, per_length_s = min(examples, spec.data.max_vote_examples or examples), 1, 0.0
        while True:
            batch, started_s = self._build(self._select_shapes(batch_size)), time.perf_counter()
            self._learner.evaluate_per_example(
                {PARENT: self._start}, batch, self._progress, separately=spec.has_noisy_votes
            )
            elapsed_s = time.perf_counter() - started_s
            per_length_s = elapsed_s / sum(each.length for each in batch)
            if elapsed_s >= _MIN_STEP_S / _GROWTH or batch_size >= min(examples, _MAX_SCORED):
                return per_length_s * examples * self._mean_length
            batch_size *= _GROWTH

    def measure_peak_bytes(self) -> int:
        """Return the device's peak, after a step on the largest record."""
        if (longest := self._size.longest) and longest.length > self._mean_length:
            self._train(self._build([longest]), 1, 1)
        return self._learner.measure_peak_bytes()

    def estimate_data_bytes(self) -> int:
        """Return the main memory of the records, and of their cached activations."""
        return int(_RECORD_COPIES * self._size.records * self._size.record_bytes + self._cache.size_bytes)

    def _should_grow(self, last: _StepTime) -> bool:
        # Patients share few passes, whereas an ordinary step needs a full pass for its speed and its peak.
        is_full = self._spec.privacy is not None or last.length >= (
            self._learner.get_budget().max_tokens or 0
        )
        return last.cold_s < (_MIN_STEP_S if is_full else _MAX_STEP_S)

    def _time_step(self, units: int) -> _StepTime:
        examples = self._build(self._select_shapes(round(units * self._records_per_unit)))
        return _StepTime(units, sum(each.length for each in examples), *self._train(examples, units, 2))

    def _train(self, examples: Sequence[AnyExample], units: int, steps: int) -> list[float]:
        """Return the time of each of some steps on all the examples."""
        patients = [range(first, len(examples), units) for first in range(units)]
        ends_s = {0: time.perf_counter()}

        def note(done: int, total: int) -> None:
            ends_s.setdefault(done, time.perf_counter())
            self._progress(done, total)

        part = StepRange(0, steps, max(steps, self._spec.training.steps))
        self._learner.train(
            self._start, examples, "trial", 1, note, part, patients=patients if self._spec.privacy else None
        )
        if len(ends_s) <= steps:
            # Workers report only some of their steps.
            return [(time.perf_counter() - ends_s[0]) / steps] * steps
        return [ends_s[step + 1] - ends_s[step] for step in range(steps)]

    def _select_shapes(self, number: int) -> list[Shape]:
        """Return the middle shape of each of `number` equal parts of the sorted sample."""
        return [self._shapes[(2 * part + 1) * len(self._shapes) // (2 * number)] for part in range(number)]

    def _build(self, shapes: Sequence[Shape]) -> list[AnyExample]:
        strata = len(get_strata(self._spec.data))
        return [
            self._kind.build_trial_example(*each, index % strata, next(self._seeds))
            for index, each in enumerate(shapes)
        ]
