"""A trained model and its baselines in a folder, and what an engineer does with them.

    task.json                  the task's spec
    adapter.safetensors        the federated model
    run.json                   the columns, the rounds, the relaxed rules, and whether it is unfinished
    validation.json            the federated model's metrics at all hospitals
    learning-curve.json        the metrics of each round's model, if the simulation evaluated them
    recalibration.json         a hospital's own recalibrations, by the model's digest
    adapters/NAME.safetensors  the baselines
    hospitals/NETWORK/NAME/    each hospital's own run, if it personalized the model

Only the first two files are required. The folder does not name a model cache: a cache holds
plugins, so whoever wrote the folder could then choose the code that runs.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self
from urllib.parse import quote

import numpy as np
from pydantic import RootModel
from pydantic_core import to_json

from collegium.common.cli.output import print_status, progress_bars
from collegium.common.system.files import atomic_write
from contracts.adapter.manifest import Buffer, Tensors
from contracts.api.alerts import QualityAlert
from contracts.digests import file_digest
from contracts.sanitize import sanitize_text
from contracts.task import TaskSpec
from contracts.validation.results import VALIDATION_FILE, Validation
from contracts.validation.risks import MIN_EVENTS
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import DEFAULT_CACHE, make_output_folder, read_spec
from tier_local.common.report import ADAPTER_FILE, SPEC_FILE
from tier_local.learning.chat import Chat
from tier_local.learning.data.mapping import SiteMapping, TomlSource
from tier_local.learning.data.records import Record, sample_evenly
from tier_local.learning.data.tables import DataSource, open_tables
from tier_local.learning.evaluation import card
from tier_local.learning.evaluation.calibration import Calibration, fit_calibration
from tier_local.learning.evaluation.evaluator import Evaluator, Metric
from tier_local.learning.evaluation.resamples import Resamples
from tier_local.learning.evaluation.results import (
    BASE,
    CENTRAL,
    COMPARISON_FILE,
    FEDERATED,
    SHARED,
    Evaluation,
)
from tier_local.learning.kinds.base import AnyKind, ExportOptions, is_merged_by_default
from tier_local.learning.kinds.registry import load_exam, load_kind
from tier_local.learning.models.model_cache import find as find_base_model
from tier_local.learning.models.model_files import require_same_model
from tier_local.learning.plugins.store import find_kind_plugin
from tier_local.learning.prediction_inputs import read_inputs
from tier_local.learning.round_summary import RoundSummary, collect_losses
from tier_local.learning.run_file import RUN_FILE, Owner, RunFile, list_run_warnings, read_json
from tier_local.learning.tasks.check import PatientHasher, load_records, refuse_test_part
from tier_local.learning.training.saved_adapter import SavedAdapter, load_adapter_tensors
from tier_local.learning.training.task_model import TaskModel

if TYPE_CHECKING:
    from matplotlib.figure import Figure

RECALIBRATION_FILE, HOSPITALS_FOLDER = "recalibration.json", "hospitals"
_LEARNING_CURVE_FILE = "learning-curve.json"
_FLAT_SLOPE = 0.1


class Run:
    """A trained model with any baselines. `collegium.simulate` returns one, and `Run.load` opens one.

    A hospital's own run has the models `alone`, `shared` and `personalized`, which all use its label offsets.
    `evaluate`, `predict` and `export` apply the recalibration from `recalibrate`, and no other.

    Its methods raise `InvalidInputError` if a file is unreadable or does not fit the task.

    Attributes:
        folder: The run's folder.
        spec: The task.
        model_cache: The folder that holds the task's base model and plugin, if it has any.

    Example:
        ```python
        run = collegium.Run.load("run")
        print(run.evaluate("test.csv"))
        run.export("model")
        ```
    """

    def __init__(self, folder: Path, spec: TaskSpec, model_cache: Path, contents: RunFile) -> None:
        self.folder, self.spec, self.model_cache, self._contents = folder, spec, model_cache, contents

    @classmethod
    def load(cls, folder: str | Path, model_cache: str | Path = DEFAULT_CACHE) -> Self:
        """Open the folder of a simulation, or one with `task.json` and `adapter.safetensors` from a hub."""
        contents = RunFile.read(folder := Path(folder))
        if missing := [name for name in (SPEC_FILE, ADAPTER_FILE) if not (folder / name).is_file()]:
            if contents.unfinished_rounds:
                raise InvalidInputError(f"{folder} has no model yet: {contents.list_warnings()[-1]}")
            raise InvalidInputError(
                f"{folder} has no {missing[0]}; name the folder of a simulation, or of a download from a hub"
            )
        return cls(folder, read_spec(folder / SPEC_FILE), Path(model_cache), contents)

    @classmethod
    def create(
        cls,
        folder: Path,
        spec: TaskSpec,
        *,
        model_cache: Path,
        columns: Mapping[str, str] | None = None,
        relaxed_rules: Sequence[str] = (),
        owner: Owner | None = None,
        unfinished_rounds: int | None = None,
        omits_noise: bool = False,
    ) -> Self:
        """Start a run without adapters, in a folder that holds no run yet.

        Args:
            folder: The run's folder, which is created if needed.
            spec: The task.
            model_cache: The folder of base models and plugins.
            columns: The training data's column for each role, by which test data is read too.
            relaxed_rules: The default rules that do not apply. They are printed with every result.
            owner: The hospital, if the run will hold its own models.
            unfinished_rounds: The planned rounds of a simulation, which is then unfinished until `finish`.
            omits_noise: Whether a private task is trained without its noise.
        """
        if (folder / RUN_FILE).exists():
            raise InvalidInputError(f"{folder} already holds a run; choose another folder")
        make_output_folder(folder)
        atomic_write(folder / SPEC_FILE, spec.canonical_bytes())
        run = cls(
            folder,
            spec,
            model_cache,
            RunFile(
                columns=dict(columns or {}),
                relaxed_rules=tuple(relaxed_rules),
                owner=owner,
                unfinished_rounds=unfinished_rounds,
                omits_noise=omits_noise,
            ),
        )
        run._save()
        return run

    @property
    def rounds(self) -> Sequence[RoundSummary]:
        """What happened in each round. Empty for a download from a hub."""
        return self._contents.rounds

    @property
    def is_finished(self) -> bool:
        """False while the simulation is running, and if it was interrupted."""
        return self._contents.unfinished_rounds is None

    @property
    def omits_noise(self) -> bool:
        """Whether the run has no privacy although its task has, after `simulate(noise=False)`."""
        return self._contents.omits_noise

    @property
    def warnings(self) -> list[str]:
        """The warnings that every result of the run carries, such as that it is unfinished."""
        return self._contents.list_warnings()

    @property
    def alert(self) -> QualityAlert | None:
        """Why a private task paused or ended badly: work was refused, or the model is harmed or trivial."""
        return self.rounds[-1].alert if self.rounds else None

    @property
    def relaxed_rules(self) -> Sequence[str]:
        """The default rules of hospitals and of the consortium that did not apply in this run."""
        return self._contents.relaxed_rules

    @property
    def adapters(self) -> dict[str, Path]:
        """The file of each trained model by name: those trained alone, `federated`, and `central`."""
        names = sorted(self._contents.adapters, key=lambda name: (name == CENTRAL, name == FEDERATED))
        return {name: self._adapter_file(name) for name in names}

    @property
    def default_adapter(self) -> str:
        """The model that predicts and is exported: `federated`, or the one that `personalize` chose."""
        return FEDERATED if self._contents.owner is None else self._contents.owner.default_adapter

    @property
    def hospitals(self) -> dict[str, Run]:
        """Each hospital's own run by `NETWORK/HOSPITAL`, after `simulate(personalize=True)`."""
        folders = sorted((self.folder / HOSPITALS_FOLDER).glob("*/[!.]*/"))
        return {f"{each.parent.name}/{each.name}": Run.load(each, self.model_cache) for each in folders}

    @property
    def validation(self) -> Validation | None:
        """The federated model's metrics on all hospitals' test patients; None if it was not validated."""
        if not (file := self.folder / VALIDATION_FILE).exists():
            return None
        if self._is_validated_by(validation := read_json(Validation, file, "the validation")):
            return validation
        print_status(f"warning: {file} is of another model, so it is ignored")
        return None

    @property
    def learning_curve(self) -> Evaluation | None:
        """Each round's model and any baselines on the test records, after `simulate(learning_curve=True)`."""
        file = self.folder / _LEARNING_CURVE_FILE
        return read_json(Evaluation, file, "the learning curve") if file.exists() else None

    def read_comparison(self) -> Evaluation:
        """Return the comparison of a hospital's own models on its test patients, relative to `alone`."""
        if self._contents.owner is None:
            raise InvalidInputError(f"{self.folder} is not a hospital's own run; see `Run.hospitals`")
        return read_json(Evaluation, self.folder / COMPARISON_FILE, "the comparison")

    def add_validation(self, validation: Validation) -> None:
        """Store the consortium's validation of the federated model."""
        if not self._is_validated_by(validation):
            raise InvalidInputError(f"the validation is of another model than the one in {self.folder}")
        atomic_write(self.folder / VALIDATION_FILE, validation.model_dump_json(indent=2).encode())

    def add_learning_curve(self, evaluation: Evaluation) -> None:
        """Store the evaluation of each round's model."""
        atomic_write(self.folder / _LEARNING_CURVE_FILE, evaluation.model_dump_json(indent=2).encode())

    def add_comparison(self, comparison: Evaluation) -> None:
        """Store the comparison of a hospital's own models."""
        atomic_write(self.folder / COMPARISON_FILE, comparison.model_dump_json(indent=2).encode())

    def add_round(self, summary: RoundSummary) -> None:
        """Record a round."""
        self._contents.rounds.append(summary)
        self._save()

    def finish(self) -> None:
        """Record that the simulation has done all that it was asked to."""
        self._contents.unfinished_rounds = None
        self._save()

    def add_adapter(self, name: str, data: Buffer) -> None:
        """Store the contents of an adapter's file, replacing any adapter of that name."""
        if name == BASE:
            raise InvalidInputError(f"the name {BASE!r} is reserved for the untrained model")
        make_output_folder(self._adapter_file(name).parent)
        atomic_write(self._adapter_file(name), data)
        if name not in self._contents.adapters:
            self._contents.adapters.append(name)
            self._save()

    def load_adapter(self, name: str | None = None) -> Tensors:
        """Return a trained model's float32 tensors."""
        if (name := name or self.default_adapter) not in self.adapters:
            raise InvalidInputError(f"the run has no adapter {name!r}, only: {', '.join(self.adapters)}")
        return load_adapter_tensors(self.spec, self.adapters[name], name)

    def recalibrate(
        self,
        data: DataSource,
        *,
        columns: Mapping[str, str] | None = None,
        mapping: TomlSource | None = None,
        adapter: str | None = None,
    ) -> Calibration | None:
        """Fit the risks of a model with two labels to a hospital's own patients, and store the result.

        It replaces any earlier one. A correction that chance could explain is left out.

        Args:
            data: Records with outcomes, of patients who neither trained the model nor will test it.
            columns: The column for each role, where it differs from the training data's.
            mapping: A mapping file, or its tables, for data with other names, units or spellings.
            adapter: One of `adapters`. Default: `default_adapter`.

        Returns:
            The `scale` and the `offsets` of the logits; None if the records show no need for a correction.
        """
        name = adapter or self.default_adapter
        fitted = self.fit_recalibration(self.read_outcomes(data, columns, mapping), name)
        self.set_recalibration(name, fitted)
        return fitted

    def read_outcomes(
        self,
        data: DataSource,
        columns: Mapping[str, str] | None,
        mapping: TomlSource | None,
        hash_patients: PatientHasher | None = None,
    ) -> list[Record]:
        """Read the records for `fit_recalibration`. A site passes `hash_patients`, to find withdrawn ones."""
        if len(self.spec.data.labels or ()) != 2:
            raise InvalidInputError("only a model with two labels can be recalibrated")
        if not os.access(self.folder, os.W_OK):
            raise InvalidInputError(f"{self.folder} is read-only; recalibrate a copy of it")
        refuse_test_part(files := open_tables(data))
        rules = SiteMapping.load(mapping)
        named = self._contents.columns | rules.name_columns(columns)
        return load_records(
            self._kind, files, named, lambda why: print_status(f"warning: {why}"), rules, hash_patients
        )

    def fit_recalibration(self, records: Sequence[Record], adapter: str) -> Calibration | None:
        """Return what `recalibrate` would store for these records."""
        kind, labels, tensors = self._kind, self.spec.data.labels or (), self.load_adapter(adapter)
        own = kind.encode(records)
        if (counts := np.bincount([each.stratum for each in own.examples], minlength=2)).min() < MIN_EVENTS:
            raise InvalidInputError(
                f"only {counts.min()} record(s) have the label {labels[counts.argmin()]!r}; recalibration "
                f"needs at least {MIN_EVENTS}, and about 100 to be precise"
            )
        with progress_bars() as update:
            start = self._label_offsets
            fitted = fit_calibration(kind, self._model, tensors, own, start, partial(update, "recalibrating"))
        if fitted and fitted.scale < _FLAT_SLOPE * (start or Calibration()).scale:
            print_status(
                "warning: the outcomes hardly rise with the model's risks, so recalibration flattens them; "
                "check that the labels are not swapped, and see `collegium evaluate`"
            )
        return fitted

    def set_recalibration(self, adapter: str, calibration: Calibration | None) -> None:
        """Store a hospital's own recalibration of one of `adapters`. None removes it."""
        if (stored := self._read_recalibrations()) or calibration:
            changed = {**stored, file_digest(self._adapter_file(adapter)): calibration}
            kept = {digest: each for digest, each in changed.items() if each}
            atomic_write(self.folder / RECALIBRATION_FILE, to_json(kept, indent=2))

    def evaluate(
        self,
        data: DataSource,
        *,
        columns: Mapping[str, str] | None = None,
        mapping: TomlSource | None = None,
        metrics: Mapping[str, Metric] | None = None,
        compare: Mapping[str, str | Path] | None = None,
        medical_set: str | None = None,
        limit: int | None = None,
        num_generated: int = 32,
        num_samples: int = 0,
        intervals: bool = True,
        recalibration: bool = True,
        on_resamples: Callable[[Resamples], None] | None = None,
    ) -> Evaluation:
        """Compare the base model and all trained ones, with 95% intervals that resample patients.

        Args:
            data: Records of patients who were not in the training data: a file, a DataFrame or a Dataset.
            columns: The column for each role, where it differs from the training data's.
            mapping: A mapping file, or its tables, for data with other names, units or spellings.
            metrics: More metrics by name. Each is a function of two NumPy arrays with one row per record,
                `(outputs, targets)`: logits and label indices, predictions and true values, or a chat
                model's completions and the references.
            compare: More adapters for the same base model, by name: PEFT folders, runs or their files.
            medical_set: Read the file `data` as the exam `pubmedqa`, `medmcqa`, `medqa` or `careqa`.
            limit: Evaluate only this many records, spread over the data.
            num_generated: The number of records for which a chat model generates a completion.
            num_samples: The number of records to show with each language model's completion.
            intervals: False skips the resampling, which takes most of a small model's time.
            recalibration: False leaves out any recalibration. The models of `compare` never have one.
            on_resamples: Receives the metrics on every resample, as `collegium.compare_runs` needs them.
        """
        if (limit is not None and limit < 1) or min(num_generated, num_samples) < 0:
            raise InvalidInputError("limit must be positive, and num_generated and num_samples at least 0")
        if num_samples and not self.spec.data.tags.generates_text:
            raise InvalidInputError(f"a {self.spec.data.kind} model has no completions to show as samples")
        others = {
            name: SavedAdapter.read(
                Path(path), self.spec, model_folder=find_base_model(self.spec.base_model, self.model_cache)
            )
            for name, path in (compare or {}).items()
        }
        if taken := others.keys() & {BASE, FEDERATED, *self.adapters}:
            raise InvalidInputError(f"the run already has a model {min(taken)!r}; choose another name")
        files = self.adapters | {self.default_adapter: self._adapter_file(self.default_adapter)}
        adapters = {name: load_adapter_tensors(self.spec, file, name) for name, file in files.items()}
        files |= {name: each.file for name, each in others.items()}
        rejected: list[str] = []
        if medical_set is None:
            kind, own = self._kind, SiteMapping.load(mapping)
            named = self._contents.columns | own.name_columns(columns)
            records = load_records(kind, data, named, rejected.append, own)
        elif columns or mapping or not isinstance(data, str | Path):
            raise InvalidInputError("a medical set is one file in its published format, and takes no columns")
        else:
            kind, records = load_exam(self._kind, medical_set, Path(data))
        names = () if medical_set else (BASE, *files)
        calibrations = {name: each for name in names if (each := self._find_calibration(name, recalibration))}
        with progress_bars() as on_progress:
            test = sample_evenly(records, limit)
            evaluator = Evaluator(
                self.spec,
                kind,
                test,
                metrics=metrics,
                calibrations=calibrations,
                intervals=intervals,
                on_progress=on_progress,
            )
            evaluation = evaluator.evaluate(
                {**adapters, **others},
                self.default_adapter,
                num_generated=num_generated,
                num_samples=num_samples,
                on_resamples=on_resamples,
            )
        warned = (f"{name}: {text}" for name, each in others.items() for text in list_run_warnings(each.file))
        return evaluation.model_copy(
            update={
                "rejected": tuple(rejected),
                "notes": (*evaluation.notes, *self._list_alerts(), *warned),
                "relaxed_rules": self.relaxed_rules,
                "adapter_digests": {name: file_digest(file) for name, file in files.items()},
            }
        )

    def predict(
        self,
        data: DataSource,
        *,
        columns: Mapping[str, str] | None = None,
        mapping: TomlSource | None = None,
        adapter: str | None = None,
        recalibration: bool = True,
    ) -> list[dict[str, Any]]:
        """Apply a model to new records, which need no target.

        Args:
            data: A file, a DataFrame, a Dataset or a list of dicts.
            columns: The column for each role, where it differs from the training data's.
            mapping: A mapping file, or its tables, for data with other names, units or spellings.
            adapter: The model: `base`, or one of `adapters`. Default: `default_adapter`.
            recalibration: False leaves out any recalibration.

        Returns:
            One dict for each record, in order: `prediction`, a classifier's `probability_LABEL` for each
            label, and `patient` if the data names one. A record that the model cannot judge, as with a value
            outside the task's range, has an `error` instead of a prediction.
        """
        self._print_warnings()
        tensors = None if adapter == BASE else self.load_adapter(adapter)
        results, examples = read_inputs(
            self._kind, data, self._contents.columns, columns, SiteMapping.load(mapping)
        )
        if calibration := self._find_calibration(adapter or self.default_adapter, recalibration):
            examples = calibration.apply(examples)
            if text := calibration.describe():
                print_status(sanitize_text(text))
        elif self.spec.data.labels and self.spec.data.stratum_weights == "equal":
            print_status("warning: the probabilities assume equally frequent labels, so they are not risks")
        with progress_bars() as update:
            found = iter(self._kind.predict(self._model, tensors, examples, partial(update, "predicting")))
        return [each if "error" in each else each | next(found) for each in results]

    def chat(self, adapter: str | None = None) -> Chat:
        """Start a conversation with a language model: `base`, or one of `adapters`."""
        if not self.spec.data.can_chat:
            raise InvalidInputError(
                "this model cannot chat: it reads or writes more than text; use `predict`"
            )
        tensors = None if adapter == BASE else self.load_adapter(adapter)
        self._print_warnings()
        return Chat(self._kind, self._model, tensors)

    def export(
        self,
        out: str | Path,
        *,
        adapter: str | None = None,
        merged: bool = False,
        base: str | None = None,
        rounds: int | None = None,
        recalibration: bool = True,
    ) -> Path:
        """Write a model and its card for PEFT, Transformers or ONNX, and return the folder.

        Args:
            out: A new or empty folder.
            adapter: One of `adapters`. Default: `default_adapter`.
            merged: Merge the adapter into the base model. A task that trains all weights always does, and
                one that trains tokens' rows does without `base`.
            base: Where users of the adapter find the base model: a Hugging Face `NAME` or `NAME@REVISION`,
                or a folder, which must have the same weights. Default: the task's, if it is from there.
            rounds: The number of rounds that the card states. Default: the run's, if known.
            recalibration: False leaves out any recalibration.
        """
        if any(Path(out).glob("*")):
            raise InvalidInputError(f"{out} is not empty: choose a new folder for the export")
        is_whole = merged or self.spec.adapter.method == "full"
        is_whole |= base is None and is_merged_by_default(self.spec.adapter)
        if is_whole and base is not None:
            raise InvalidInputError("this export is a complete model, which needs no base; omit --base")
        name, revision = (None, None) if is_whole else self._name_base_model(base)
        hospital = None if self._contents.owner is None else self._contents.owner.name
        options = ExportOptions(name, revision, rounds or len(self.rounds) or None, hospital=hospital)
        options = replace(options, warnings=self.warnings, omits_noise=self.omits_noise)
        self._print_warnings()
        if calibration := self._find_calibration(adapter or self.default_adapter, recalibration):
            options = replace(
                options,
                label_offsets=np.array(calibration.offsets),
                logit_scale=calibration.scale,
                recalibration=calibration.describe(),
            )
        tensors, kind = self.load_adapter(adapter), self._kind
        make_output_folder(Path(out))
        if hospital is not None:
            Path(out).chmod(0o700)
        results = self._describe_results(adapter or self.default_adapter)
        kind.export(self.spec, tensors, options, Path(out))
        card.add_results(Path(out), results)
        return Path(out)

    def report(self, file: str | Path, *, notes: Sequence[str] = ()) -> Path:
        """Write the validated model's study report, an HTML file organised by TRIPOD+AI; return its path.

        `notes` come first in it, such as that a site pools several hospitals.
        """
        from collegium.study.report import Study

        if self.validation is None:
            raise InvalidInputError(
                f"{self.folder} has no validation; download the model again once it is validated"
            )
        study = Study(
            self.spec,
            self.validation,
            rounds=sum(each.outcome == "final" for each in self.rounds) if self.rounds else None,
            is_simulation=bool(self.rounds),
            omits_noise=self.omits_noise,
            warnings=[
                *notes,
                *self._list_alerts(),
                *(f"Relaxed rule: {rule}" for rule in self.relaxed_rules),
            ],
            coefficients=(
                self._kind.list_coefficients(self.spec, self.load_adapter(FEDERATED))
                if self.spec.data.tags.is_tabular and FEDERATED in self.adapters
                else ()
            ),
        )
        make_output_folder(Path(file).parent)
        try:
            atomic_write(Path(file), study.render().encode())
        except OSError as error:
            raise InvalidInputError(f"cannot write {file}: {error.strerror}") from None
        return Path(file)

    def plot(self, file: str | Path | None = None) -> Figure:
        """Return a Matplotlib figure of each network's validation loss by round; save it to any `file`."""
        from tier_local.learning.evaluation.figures import plot_losses

        curves = collect_losses(self.rounds)
        if not curves:
            raise InvalidInputError(
                f"{self.folder} records no validation losses; a private task has them only with probes"
            )
        return plot_losses(curves, [*self.warnings, *self._list_relaxed_rules()]).finish(file)

    def __repr__(self) -> str:
        title = f"{self.folder}: task {self.spec.name}, with the models {', '.join(self.adapters)}"
        lines = [title, *map(str, self.rounds), *self._list_alerts(), *self._list_relaxed_rules()]
        return sanitize_text("\n".join(lines))

    @cached_property
    def _kind(self) -> AnyKind:
        spec, cache = self.spec, self.model_cache
        folder, plugin = find_base_model(spec.base_model, cache), find_kind_plugin(spec, cache)
        return load_kind(spec.data, folder, plugin, show_plugin_messages=True)

    @cached_property
    def _model(self) -> TaskModel[Any]:
        return self._kind.load_model(self.spec, ComputeOptions())

    def _describe_results(self, adapter: str) -> str | None:
        """Return what is known about a model's quality, for its card."""
        if (self.folder / COMPARISON_FILE).exists() and self._contents.owner:
            return card.describe_comparison(self.read_comparison(), adapter)
        if adapter != FEDERATED:
            return None
        # A validation that no longer holds must not keep the model from being exported again.
        with suppress(InvalidInputError):
            if (validation := self.validation) and (text := card.describe_validation(validation)):
                return text
        digest = file_digest(self._adapter_file(adapter))
        metrics = (each.voter_metric for each in self.rounds if each.model_digest == digest)
        return card.describe_voter_metric(next(filter(None, metrics), None))

    def _find_calibration(self, adapter: str, with_recalibration: bool) -> Calibration | None:
        if not with_recalibration or adapter not in self.adapters:
            return self._label_offsets
        if (own := self._read_recalibrations()) and (digest := file_digest(self.adapters[adapter])) in own:
            return own[digest]
        if own and not own.keys() & set(map(file_digest, self.adapters.values())):
            print_status(
                f"warning: {self.folder / RECALIBRATION_FILE} is of another model, and does not apply"
            )
        return self._label_offsets

    @property
    def _label_offsets(self) -> Calibration | None:
        """The offsets for the mix of labels at the hospital that owns this run, if one does."""
        return self._contents.owner.calibration if self._contents.owner else None

    def _read_recalibrations(self) -> dict[str, Calibration]:
        if not (file := self.folder / RECALIBRATION_FILE).exists():
            return {}
        return read_json(RootModel[dict[str, Calibration]], file, "the recalibration").root

    def _is_validated_by(self, validation: Validation) -> bool:
        file = self.folder / ADAPTER_FILE
        return file.is_file() and validation.model_digest == file_digest(file)

    def _list_alerts(self) -> list[str]:
        return [*self.warnings, *([self.alert.describe()] if self.alert else [])]

    def _print_warnings(self) -> None:
        for warning in self.warnings:
            print_status(f"warning: {warning}")

    def _list_relaxed_rules(self) -> list[str]:
        return [f"relaxed: {rule}" for rule in self.relaxed_rules]

    def _adapter_file(self, adapter: str) -> Path:
        if adapter == (FEDERATED if self._contents.owner is None else SHARED):
            return self.folder / ADAPTER_FILE
        return self.folder / "adapters" / f"{quote(adapter, safe=' ')}.safetensors"

    def _save(self) -> None:
        atomic_write(self.folder / RUN_FILE, self._contents.model_dump_json(indent=2).encode())

    def _name_base_model(self, requested: str | None) -> tuple[str, str | None]:
        """Return the name and revision by which other machines can load the base model."""
        if requested is not None and Path(requested).is_dir():
            if own := find_base_model(self.spec.base_model, self.model_cache):
                require_same_model(Path(requested), own)
            return str(Path(requested).resolve()), None
        if requested is not None:
            name, _, revision = requested.partition("@")
            return name, revision or None
        source = self.spec.base_model.source
        if source.kind != "hub":
            raise InvalidInputError(
                f"other machines cannot find the base model {source}: pass its name there with --base, "
                "or use --merged, which needs no base model"
            )
        return source.name, source.revision
