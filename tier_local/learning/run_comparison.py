"""`collegium.compare_runs`: the models of several runs on one test set, in one table and plot."""

import gc
import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from contracts.sanitize import sanitize_line
from contracts.task import TaskSpec
from contracts.task.defaults import get_setting, list_differing_keys
from contracts.verdict import TrivialVerdict
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import DEFAULT_CACHE
from tier_local.learning.data.tables import DataSource
from tier_local.learning.evaluation.resamples import Resamples
from tier_local.learning.evaluation.results import (
    BASE,
    LOSS,
    CompletionSample,
    Evaluation,
    MetricResult,
    TrivialAnswer,
)
from tier_local.learning.run import Run

_COMPUTED_KEYS = {"manifest", "initial_adapter_digest", "name", "purpose", "author"}
_MAX_SETTINGS, _MAX_VALUE_CHARACTERS = 12, 40


@dataclass(frozen=True)
class _EvaluatedRun:
    """A run's own evaluation. `names` has the row of each of its models in the comparison."""

    name: str
    run: Run
    evaluation: Evaluation
    resamples: Resamples
    names: dict[str, str]

    def is_paired_with(self, other: Self) -> bool:
        """Return whether both used the same records. Tasks with other inputs store them differently."""
        both = self.evaluation, other.evaluation
        if len({(each.records, each.patients) for each in both}) > 1:
            return False
        is_whole = not any(each.too_long or each.rejected for each in both)
        return is_whole or self.resamples.has_same_records(other.resamples)


def compare_runs(
    runs: Sequence[Run | str | Path] | Mapping[str, Run | str | Path],
    data: DataSource,
    *,
    model_cache: str | Path = DEFAULT_CACHE,
    **options: Any,
) -> Evaluation:
    """Evaluate several runs on the same records, with differences from the first run's model.

    Each run reads the records with its own task, so they may differ in the base model, the instruction or the
    inputs. The notes list the settings in which they differ.

    Example:
        ```python
        results = collegium.compare_runs(["private", "no-noise"], "test.csv")
        results.plot("results.png")
        ```

    Args:
        runs: The runs or their folders, optionally by name. Default names: those of the folders.
        data: Records of patients who were in no run's training data.
        model_cache: The folder of base models and plugins, for the runs that are given as folders.
        **options: Those of `Run.evaluate`. The adapters of `compare` belong to the first run's base model.

    Raises:
        InvalidInputError: There are fewer than two runs, or they predict different things.
    """
    named = _name_runs(runs, model_cache)
    (first_name, first_run), *others = named.items()
    for name, run in others:
        if not _have_same_outcome(first_run.spec, run.spec):
            raise InvalidInputError(
                f"{first_name} and {name} differ in what they predict or in their labels, so their metrics "
                "cannot be compared; evaluate each alone"
            )
    evaluated: list[_EvaluatedRun] = []
    for name, run in named.items():
        evaluated.append(_evaluate(name, run, data, options, evaluated))
        options.pop("compare", None)
        # Two large models may not fit into memory together.
        gc.collect()
    return _combine(evaluated)


def _name_runs(
    runs: Sequence[Run | str | Path] | Mapping[str, Run | str | Path], model_cache: str | Path
) -> dict[str, Run]:
    if isinstance(runs, str | Path | Run) or len(runs) < 2:
        raise InvalidInputError("name at least two runs to compare; for one, use `Run.evaluate`")
    given = runs.values() if isinstance(runs, Mapping) else runs
    loaded = [each if isinstance(each, Run) else Run.load(each, model_cache) for each in given]
    names = list(runs) if isinstance(runs, Mapping) else [each.folder.resolve().name for each in loaded]
    if not isinstance(runs, Mapping) and len({*names, BASE}) <= len(names):
        names = [str(each.folder.resolve()) for each in loaded]
    if len({*names, BASE}) <= len(names):
        raise InvalidInputError(f"name each run only once, and none {BASE!r}")
    return dict(zip(names, loaded, strict=True))


def _have_same_outcome(first: TaskSpec, second: TaskSpec) -> bool:
    one, other = first.data, second.data
    if one.outcomes and other.outcomes and one.outcomes != other.outcomes:
        return False
    if not (one.labels and other.labels):
        return one.kind == other.kind and one.labels == other.labels
    # Of two labels, the second is the positive one.
    return one.labels == other.labels or (len(one.labels) > 2 and set(one.labels) == set(other.labels))


def _evaluate(
    name: str, run: Run, data: DataSource, options: Mapping[str, Any], earlier: Sequence[_EvaluatedRun]
) -> _EvaluatedRun:
    resamples: list[Resamples] = []
    try:
        evaluation = run.evaluate(data, on_resamples=resamples.append, **options)
    except InvalidInputError as error:
        raise InvalidInputError(f"{name}: {error}") from error
    names = {model: f"{name}: {model}" for model in evaluation.models} | {run.default_adapter: name}
    if not earlier:
        names[BASE] = BASE
    elif any(_get_values(each.evaluation, BASE) == _get_values(evaluation, BASE) for each in earlier):
        del names[BASE]
    return _EvaluatedRun(name, run, evaluation, resamples[0], names)


def _get_values(evaluation: Evaluation, model: str) -> dict[str, str]:
    return {metric: f"{each:.6f}" for metric, each in evaluation.models[model].items()}


def _combine(runs: Sequence[_EvaluatedRun]) -> Evaluation:
    first = runs[0]
    metrics = [
        name for name in first.evaluation.metrics if all(name in each.evaluation.metrics for each in runs)
    ]
    models: dict[str, dict[str, MetricResult]] = {}
    for each in runs:
        is_paired, reference = each.is_paired_with(first), first.run.default_adapter
        for model, row in each.names.items():
            differences = each.resamples.subtract(model, first.resamples, reference) if is_paired else {}
            results = each.evaluation.models[model]
            models[row] = {
                name: results[name].model_copy(update={"difference": differences.get(name)})
                for name in metrics
            }

    def merge(by_model: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
        pairs = zip(runs, by_model, strict=True)
        return {row: own[model] for each, own in pairs for model, row in each.names.items() if model in own}

    evaluations = [each.evaluation for each in runs]
    combined = {
        key: merge([getattr(each, key) for each in evaluations])
        for key in ("strata", "calibrations", "adapter_digests")
    }
    combined |= {"models": models}
    samples = [
        CompletionSample(
            prompt=own[0].prompt,
            reference=own[0].reference,
            completions=merge([each.completions for each in own]),
        )
        for own in zip(*(each.samples for each in evaluations), strict=False)
        if all(each.reference == own[0].reference for each in own)
    ]
    trivial, warnings = _combine_verdicts(runs)
    own_notes = (f"{each.name}: {note}" for each in runs for note in each.evaluation.notes)
    changes = {
        "reference": first.name,
        "trivial": trivial,
        "samples": tuple(samples),
        "relaxed_rules": tuple(f"{each.name}: {rule}" for each in runs for rule in each.run.relaxed_rules),
        "notes": (*warnings, *own_notes, *_list_caveats(runs), *_describe_settings(runs)),
    }
    return first.evaluation.model_copy(update=combined | changes)


def _combine_verdicts(runs: Sequence[_EvaluatedRun]) -> tuple[TrivialAnswer | None, list[str]]:
    """Return the first run's trivial answer with all verdicts on it, and warnings on runs with another."""
    first, verdicts, warnings = runs[0].evaluation.trivial, dict[str, TrivialVerdict](), list[str]()
    for each in runs:
        if (own := each.evaluation.trivial) is None:
            continue
        renamed = {each.names[model]: verdict for model, verdict in own.verdicts.items()}
        if first and (own.metric, own.metrics[own.metric]) == (first.metric, first.metrics[first.metric]):
            verdicts |= renamed
        else:
            warnings += own.model_copy(update={"verdicts": renamed}).list_warnings(renamed)
    return first and first.model_copy(update={"verdicts": verdicts}), warnings


def _list_caveats(runs: Sequence[_EvaluatedRun]) -> Iterator[str]:
    first, *others = runs
    for each in others:
        if not each.is_paired_with(first):
            yield (
                f"{each.name} could use {each.evaluation.records:,} records, which are not those of "
                f"{first.name}, so it has no differences, and its values are not comparable"
            )
        spec, other = each.run.spec, first.run.spec
        if spec.data.tags.learns_free_text and spec.base_model.digest != other.base_model.digest:
            yield f"{each.name} has another base model; {LOSS} is per token, so it needs the same tokenizer"


def _describe_settings(runs: Sequence[_EvaluatedRun]) -> Iterator[str]:
    """Yield the values of each setting in which the runs differ."""
    settings = [
        each.run.spec.model_dump(mode="json", exclude=_COMPUTED_KEYS)
        | {"rounds": len(each.run.rounds) or None}
        for each in runs
    ]
    keys = list_differing_keys(settings)
    for key in keys[:_MAX_SETTINGS]:
        values = (_format_value(get_setting(each, key)) for each in settings)
        listed = ", ".join(f"{value} in {each.name}" for each, value in zip(runs, values, strict=True))
        yield sanitize_line(f"{key}: {listed}")
    if more := keys[_MAX_SETTINGS:]:
        yield f"the runs differ in {len(more)} more setting(s)"


def _format_value(value: object) -> str:
    text = json.dumps(value, ensure_ascii=False)
    return text if len(text) <= _MAX_VALUE_CHARACTERS else f"{text[:_MAX_VALUE_CHARACTERS]}…"
