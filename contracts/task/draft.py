"""Drafts: the short form of a task spec and its terms, which people read and edit.

A draft has the keys of a spec, but names the model in one string, has one ``rounds``, writes fractions as
decimals, and leaves out what can be computed or recommended.
"""

import json
import math
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from copy import deepcopy
from typing import Annotated, Any, Self

from pydantic import BaseModel, ConfigDict, Field, TypeAdapter, ValidationError, field_validator

from contracts.digests import ZERO_DIGEST, Digest
from contracts.errors import InvalidTaskSpecError
from contracts.protocol.terms import DEFAULT_ROUNDS, Terms
from contracts.sanitize import describe_validation_error
from contracts.task.base_model import Source, parse_source
from contracts.task.defaults import (
    JSON_KEYS,
    DraftSettings,
    get_setting,
    merge_settings,
    recommend_budget,
    recommend_settings,
)
from contracts.task.privacy import MAX_NOISE, DifferentialPrivacy, find_delta_violation
from contracts.task.probes import NO_SCORES_NOTICE
from contracts.task.spec import PLACEHOLDER_PURPOSE, TaskSpec
from contracts.versions import TASK_SPEC

COMPUTED_KEYS = ("base_model.digest", "manifest", "initial_adapter_digest")
"""Building a task computes these. A draft that states one builds only to that value."""
WAIVER_NOTICE = (
    "This task has no differential privacy, so each hospital will have to waive it for its data set."
)

_DECIMALS = {
    "tolerance": "tolerance_micronats",
    "terms.tolerance": "terms.tolerance_micronats",
    "min_improvement": "min_improvement_micronats",
    "terms.min_improvement": "terms.min_improvement_micronats",
    "aggregation.ridge": "aggregation.ridge_millionths",
    "aggregation.max_norm": "aggregation.max_norm_millionths",
    "aggregation.smoothing": "aggregation.smoothing_millionths",
}
_OPTIONAL_KEYS = ("training.epochs", "training.micro_batch_size", "data.max_vote_examples")
"""TOML has no null, so ``false`` turns these recommendations off."""
# Two tensors, because aggregation in the `updates` space needs both LoRA factors.
_PLACEHOLDER_TENSORS = [{"name": f"stand-in.lora_{x}.weight", "dtype": "F32", "shape": [1, 1]} for x in "AB"]

_SHOWN_KEYS = ("adapter.rank", "training.epochs", "training.batch_size")
_HEADER = f"""\
# A Collegium task. Edit it as needed; the task spec reference lists all other keys.
# Every network will read these settings, including the labels and scales that come from your data.
# Before you submit it, choose a name and add `purpose = "{PLACEHOLDER_PURPOSE}"`.
# Add `author = "your name and institution"` too. Hospitals read all three."""
_COMMENTS = {
    "name": 'letters, digits and "-"',
    "hospital_size": "records at a typical hospital (patients, if ε protects them); sets the defaults",
    "tolerance": "voters refuse a proposal if a step towards it raises the loss by more nats than this",
    "aggregation.rule": "how the accepted proposals are combined",
    "public_texts": "LoRA's A is fitted to these; never use patients' data",
    "probes": "voters score on these public records; building copies them from the model cache",
    "start_from": "training continues from this adapter, which every network will get",
    "columns": "as your files name them; this table stays on your machine",
    "data.template": 'without the chat template, "plain" ends each message with a newline; "raw" does not',
    "data.max_tokens": "the longest record that is read whole; only such records need its memory",
    "data.expected_tokens": "most records are shorter; this only tunes the speed",
    "data.stratum_weights": 'probabilities hold for this mix of labels; "examples" is the hospitals\' own',
    "data.expected_shares": "the sample's, only for planning; the model learns the hospitals' own mix",
    "data.test_share": "of the patients, for the validation; a study larger than the sample may need less",
    "data.dictionary": 'hospitals must match this; add each unit = "…", and narrow the ranges',
    "adapter.rank": "of LoRA; a higher one has more capacity and a larger file",
    "adapter.trainable_token_indices": "added tokens that the base model has not learnt",
    "training.single_pass": "against memorization: a hospital that repeats its records lowers the rate",
    "training.epochs": "passes over a hospital's records per round",
    "training.inner_rounds": "averages in a network per round; each costs a hospital two transfers",
    "training.secure_aggregation": "needs three hospitals per network",
    "min_improvement": "the task stops early once its rounds lower the loss by fewer nats than this",
    "privacy.epsilon": "of the whole task; the noise follows from it",
}
_INLINE_TABLES = ("data.expected_shares", "data.stratum_weights", "data.trainer_roles", "data.trainer_types")
_ORDER = (
    "name",
    "purpose",
    "author",
    "model",
    "rounds",
    "hospital_size",
    "columns",
    "data",
    "adapter",
    "training",
)


class Draft(BaseModel):
    """A task as its author describes it. Any key other than the attributes is a key of the spec.

    Attributes:
        model: The base model: ``NAME@COMMIT`` on Hugging Face, ``package:NAME`` or ``folder:NAME``. Without
            one, the task trains from scratch.
        rounds: The rounds to play, which the learning rate schedule and the privacy budget also cover.
        hospital_size: Records, or protected patients, at a typical hospital. With it, a key that the draft
            omits gets its recommended value. Without it, only the spec's own defaults apply.
        public_texts: A file to which LoRA's A matrices are fitted.
        public_texts_digest: Its SHA-256. It keeps a draft from publishing a file that its author never had.
        start_from: A PEFT folder or a run, whose adapter becomes the initial one.
        start_from_digest: The SHA-256 of its weights, for the same purpose.
        columns: The author's column names by role. They are not part of the spec.
        terms: On-chain terms that differ from the defaults.
    """

    model_config = ConfigDict(frozen=True, extra="allow", strict=True)

    model: str | None = None
    rounds: Annotated[int, Field(ge=1)] | None = None
    hospital_size: Annotated[int, Field(ge=1, le=10**9)] | None = None
    public_texts: str | None = None
    public_texts_digest: Digest | None = None
    start_from: str | None = None
    start_from_digest: Digest | None = None
    columns: dict[str, str] = {}
    terms: dict[str, int | float | str] = {}

    @field_validator("model")
    @classmethod
    def _check_model(cls, model: str | None) -> str | None:
        return model if model is None else str(parse_source(model)).removeprefix("hub:")

    @classmethod
    def parse(cls, settings: object) -> Self:
        """Read a draft, or a complete spec, from parsed TOML or JSON. Raises `InvalidTaskSpecError`."""
        if not isinstance(settings, Mapping):
            raise InvalidTaskSpecError("expected a table of settings")
        try:
            return cls.model_validate(_abbreviate(settings))
        except ValidationError as error:
            raise InvalidTaskSpecError(describe_validation_error(error)) from error

    @property
    def settings(self) -> dict[str, Any]:
        """A copy of the keys that the draft states."""
        return self.model_dump(exclude_defaults=True)

    @property
    def notice(self) -> str | None:
        """The protection that the task lacks, if any, in a sentence for its author."""
        if not (settings := self.settings).get("privacy"):
            return WAIVER_NOTICE
        try:
            pays_for_votes = get_setting(self.expand(), "privacy.max_votes")
        except InvalidTaskSpecError:
            # Validating the draft reports that.
            return None
        return None if settings.get("probes") or pays_for_votes else NO_SCORES_NOTICE

    def update(self, changes: DraftSettings) -> Self:
        """Return a copy with some keys changed, table by table. None removes a key, or turns it off."""
        settings = self.settings
        # A rate that the author chooses is not lowered, unless they ask for that too.
        keeps_pass = get_setting(
            changes, "training.single_pass", not get_setting(changes, "training.learning_rate")
        )
        if not keeps_pass and _take(settings, "training.single_pass"):
            drafted = get_setting(self._recommend(), "training.epochs")
            if get_setting(settings, "training.epochs") == drafted:
                _take(settings, "training.epochs")
        settings = merge_settings(settings, _abbreviate(changes))
        for path in _OPTIONAL_KEYS:
            if "hospital_size" in settings and get_setting(changes, path, False) is None:
                _put(settings, path, False)
        return self.parse(settings)

    def shorten(self) -> Self:
        """Return the same task without the keys that have their recommended value, but for the main ones."""
        settings, recommended = self.settings, self._recommend()
        for path in _list_paths(recommended):
            value = get_setting(recommended, path)
            if get_setting(settings, path, value) == value:
                # A private task's batch size only reports what its sample rate gives.
                if path in _SHOWN_KEYS and not (path == "training.batch_size" and "privacy" in settings):
                    _put(settings, path, value)
                else:
                    _take(settings, path)
        return self.parse({key: value for key, value in settings.items() if value != {}})

    def expand(self) -> dict[str, Any]:
        """Return the spec as unvalidated JSON data, with placeholders for the computed keys and the noise."""
        spec, rounds = deepcopy(self.model_extra or {}), self.rounds or DEFAULT_ROUNDS
        _fill(spec, self._recommend())
        source = {"kind": "none"} if self.model is None else parse_source(self.model).model_dump()
        _fill(
            spec,
            {
                "schema": TASK_SPEC.tag,
                "base_model": {"source": source, "digest": ZERO_DIGEST},
                "manifest": {"tensors": _PLACEHOLDER_TENSORS},
                "initial_adapter_digest": ZERO_DIGEST,
            },
        )
        for path in _OPTIONAL_KEYS:
            if get_setting(spec, path) is False:
                _take(spec, path)
        decays = get_setting(spec, "training.schedule.shape", "constant") != "constant"
        if decays or get_setting(spec, "training.single_pass"):
            _put(spec, "training.schedule.rounds", rounds)
        if spec.get("privacy"):
            noise = dict.fromkeys(_list_noise_keys(spec), MAX_NOISE)
            _fill(spec, {"privacy": recommend_budget(spec, rounds, self.hospital_size or 1) | noise})
        for decimal, integer in _DECIMALS.items():
            if (value := _take(spec, decimal)) is not None:
                if type(value) not in (int, float) or not math.isfinite(value * 1e6):
                    raise InvalidTaskSpecError(f"{decimal}: expected a number, such as 0.05")
                _put(spec, integer, round(value * 1e6))
        return spec

    def to_spec(self) -> TaskSpec:
        """Validate the result of `expand`. Raises `InvalidTaskSpecError`."""
        privacy = (spec := TaskSpec.parse(json.dumps(self.expand()).encode())).privacy
        if privacy and (
            problem := find_delta_violation(privacy.delta, self.hospital_size or 0, privacy.unit)
        ):
            raise InvalidTaskSpecError(f"privacy/delta: {problem}; omit it, so that it follows hospital_size")
        return spec

    def to_terms(self, spec: TaskSpec) -> Terms:
        """Return the on-chain terms for this draft's spec. Raises `InvalidTermsError`."""
        return spec.build_terms(**self.terms, **self.model_dump(include={"rounds"}, exclude_none=True))

    def add_noise(self, calibrate: Callable[[DifferentialPrivacy], DifferentialPrivacy]) -> Self:
        """Return a copy with the noise multipliers that it lacks."""
        spec, settings = self.to_spec(), self.settings
        if spec.privacy is None or not (missing := _list_noise_keys(self.expand()) - {*settings["privacy"]}):
            return self
        noise = calibrate(spec.privacy).model_dump(include={*missing, "max_validations", "max_votes"})
        return self.update({"privacy": noise})

    def to_toml(self) -> str:
        """Format the draft as commented TOML."""
        settings = self.settings
        # TOML has no null, so a document with one is written as JSON in a string.
        for key in JSON_KEYS:
            if (document := get_setting(settings, key)) and _has_null(document):
                _put(settings, key, json.dumps(document, ensure_ascii=False))
        ordered = {key: settings[key] for key in (*_ORDER, *settings) if key in settings}
        notice = [f"# {self.notice}"] if self.notice else []
        return "\n".join([_HEADER, *notice, *_format_table(ordered, "")]) + "\n"

    def _recommend(self) -> DraftSettings:
        return recommend_settings(self.settings, self.hospital_size) if self.hospital_size else {}


def _abbreviate(settings: DraftSettings) -> dict[str, Any]:
    """Return a copy in which the keys of a spec or its terms have their draft's form."""
    try:
        draft: dict[str, Any] = json.loads(json.dumps(dict(settings)))
    except TypeError as error:
        raise InvalidTaskSpecError(f"{error}; write dates, times and paths in quotation marks") from error

    def rename(old: str, new: str, convert: Callable[[Any], Any] = lambda value: value) -> None:
        if (value := get_setting(draft, old)) is not None:
            if get_setting(draft, new) is not None:
                raise InvalidTaskSpecError(f"{old}: remove this key, because {new} sets it")
            _put(draft, new, convert(value))
            _take(draft, old)

    # An invalid value stays where it is, so that the spec's validation reports it.
    for key in JSON_KEYS:
        if isinstance(document := get_setting(draft, key), str):
            with suppress(ValueError, RecursionError):
                _put(draft, key, json.loads(document))
    with suppress(ValidationError):
        rename("base_model.source", "model", lambda source: str(TypeAdapter(Source).validate_python(source)))
    rename("training.schedule.rounds", "rounds")
    rename("terms.rounds", "rounds")
    for decimal, integer in _DECIMALS.items():
        if type(value := get_setting(draft, integer)) is int and abs(value) < 1 << 50:
            rename(integer, decimal, lambda millionths: millionths / 1e6)
        elif value is not None:
            raise InvalidTaskSpecError(f"{integer}: write it as a decimal, such as {decimal} = 0.05")
    return draft


def _list_noise_keys(spec: DraftSettings) -> set[str]:
    keys = {"noise_multiplier", "vote_noise_multiplier", "statistics_noise_multiplier"}
    has_mix = get_setting(spec, "data.labels") and get_setting(spec, "data.stratum_weights") != "examples"
    is_counted = get_setting(spec, "training.site_weights") == "examples" or any(
        get_setting(spec, f"training.{key}") for key in ("averages_label_shares", "start_at_label_counts")
    )
    return keys | {"label_noise_multiplier"} if has_mix or is_counted else keys


def _fill(settings: dict[str, Any], defaults: DraftSettings) -> None:
    for key, default in defaults.items():
        if key not in settings:
            settings[key] = deepcopy(default)
        elif isinstance(default, Mapping) and isinstance(settings[key], dict):
            _fill(settings[key], default)


def _put(settings: dict[str, Any], path: str, value: object) -> None:
    *tables, key = path.split(".")
    for name in tables:
        settings = settings.setdefault(name, {})
    settings[key] = value


def _take(settings: dict[str, Any], path: str) -> Any:
    name, _, key = path.rpartition(".")
    table = get_setting(settings, name) if name else settings
    return table.pop(key, None) if isinstance(table, dict) else None


def _list_paths(settings: DraftSettings, prefix: str = "") -> Iterator[str]:
    for key, value in settings.items():
        is_table = value and isinstance(value, Mapping)
        yield from _list_paths(value, f"{prefix}{key}.") if is_table else [prefix + key]


def _has_null(value: object) -> bool:
    parts = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return value is None or any(map(_has_null, parts))


def _format_table(table: DraftSettings, prefix: str) -> Iterator[str]:
    def is_section(key: str, value: object) -> bool:
        is_inline = prefix + key in _INLINE_TABLES or prefix in ("data.dictionary.", "data.subgroups.")
        return isinstance(value, dict) and prefix.count(".") < 3 and not is_inline

    for key, value in sorted(table.items(), key=lambda item: is_section(*item)):
        path = prefix + _format_key(key)
        comment = f"  # {_COMMENTS[path]}" if path in _COMMENTS else ""
        if is_section(key, value):
            yield f"\n[{path}]{comment}"
            yield from _format_table(value, f"{path}.")
        elif value is not None:
            yield f"{_format_key(key)} = {_format_value(value)}{comment}"


def _format_key(key: str) -> str:
    return key if key.isascii() and key.isidentifier() else _format_value(key)


def _format_value(value: object) -> str:
    if isinstance(value, dict):
        pairs = (f"{_format_key(key)} = {_format_value(part)}" for key, part in value.items())
        return f"{{ {', '.join(pairs)} }}" if value else "{}"
    if isinstance(value, list):
        return f"[{', '.join(map(_format_value, value))}]"
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
