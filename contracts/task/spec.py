"""The complete task spec, its canonical JSON and its digest.

The digest is the SHA-256 of the spec's canonical JSON (RFC 8785) and is recorded on chain. It covers only
fields that were set explicitly, so adding an optional field in a later version changes no existing digest.
Payments, deadlines and quorums are not in the spec but in the on-chain ``Terms``.
"""

import json
from functools import lru_cache
from pathlib import PurePosixPath
from typing import Annotated, Literal, Self

import rfc8785
from pydantic import Field, ValidationError, ValidationInfo, field_validator, model_validator
from pydantic.json_schema import SkipJsonSchema
from pydantic_core import PydanticCustomError

from contracts.adapter.manifest import Manifest
from contracts.aggregation.factors import validate_lora_shapes
from contracts.aggregation.spec import COORDINATE_WISE_RULES, AggregationRule, get_weighting
from contracts.digests import Digest, sha256_digest
from contracts.errors import InvalidTaskSpecError
from contracts.names import TaskName
from contracts.protocol.terms import (
    DEFAULT_TERMS,
    MAX_ROUNDS,
    MIN_SEATS,
    InvalidTermsError,
    Terms,
    convert_nats,
)
from contracts.sanitize import sanitize_excerpt
from contracts.spec_model import SpecModel
from contracts.task.adapter import Adapter, FullFineTuning, Lora, PrefixTuning
from contracts.task.base_model import BaseModelSpec, NoSource
from contracts.task.compatibility import MIN_PRIVATE_CLIP_NORM, Feature, find_conflict
from contracts.task.compression import Compression, NoCompression
from contracts.task.data import Data, ExampleRecord, get_label_shares, get_strata, is_builtin_kind
from contracts.task.outer_optimiser import (
    FORMAT_WITH_OPTIMISERS,
    MomentumManifest,
    NoOuterOptimiser,
    OuterOptimiser,
    OuterOptimiserError,
)
from contracts.task.privacy import SPARE_ROUNDS, VOTE_JOBS, DifferentialPrivacy
from contracts.task.probes import NO_SCORES_NOTICE, Probes
from contracts.task.training import BUILTIN_TRAINER, Training, can_average_shares, has_intercept
from contracts.versions import SCHEMA_KEY, TASK_SPEC, FormatError

MAX_SPEC_BYTES = 1 << 20
_EARLIER_FORMATS = ("collegium.task/2", "collegium.task/3")
PLACEHOLDER_NAME, PLACEHOLDER_PURPOSE = "my-task", "One sentence."
"""What a new draft says until its author describes the task."""


class UndescribedTaskError(InvalidTaskSpecError):
    """A new task lacks a name or a purpose. The message starts with that field's name."""

    code = "undescribed_task"

    def __init__(self, field: str, remedy: str) -> None:
        self.field = field
        super().__init__(f"{field}: {remedy}; hospitals read it before they decide")


class TaskSpec(SpecModel):
    """Everything a node needs to train and score a task. Load one with ``TaskSpec.parse``.

    Example:
        ```python
        spec = TaskSpec.parse(Path("task.json").read_bytes())
        print(spec.name, spec.digest)
        ```
    """

    schema_version: Literal["collegium.task/2", "collegium.task/3", "collegium.task/4"] = Field(
        alias="schema"
    )
    """The format's version."""
    name: TaskName
    """The task's name: up to 64 letters, digits and hyphens."""
    purpose: Annotated[str, Field(min_length=1, max_length=300, pattern=r"^[^\x00-\x1f\x7f]*$")] | None = None
    """A one-line description of what the model is for. A hub creates no task without it."""
    author: Annotated[str, Field(min_length=1, max_length=200, pattern=r"^[^\x00-\x1f\x7f]*$")] | None = None
    """The author, such as a person and their institution. Hospitals see it, but cannot verify it."""
    plugin: Digest | None = None
    """The SHA-256 of the wheel that provides the task's kind or trainer. Each hospital must approve it."""
    base_model: BaseModelSpec
    """The pretrained model, if any."""
    adapter: Adapter
    """What is trained."""
    manifest: Manifest
    """The tensors of every adapter file. Building a draft computes them."""
    initial_adapter_digest: Digest
    """The SHA-256 of the adapter that round 1 starts from. Building a draft computes it."""
    data: Data
    """The kind of task, and how records become examples."""
    example: ExampleRecord | None = None
    training: Training
    """The work at each hospital."""
    privacy: DifferentialPrivacy | None = None
    """Without it, each hospital must waive differential privacy for its data set."""
    probes: Probes | None = None
    """Public records on which voters score, instead of on their held-out patients."""
    tolerance_micronats: Annotated[int, Field(ge=0, le=2_000_000)] | None = None
    """The tolerance that suits this task's loss. It is a default for the terms, which alone are binding."""
    min_improvement_micronats: Annotated[int, Field(ge=0, le=2_000_000)] | None = None
    """Likewise, the default for the improvement below which the task stops early."""
    aggregation: AggregationRule
    """How a round's accepted proposals are combined."""
    outer_optimiser: NoOuterOptimiser | SkipJsonSchema[OuterOptimiser] = NoOuterOptimiser()
    """Has no effect. A spec of release 0.2.0 that names an optimiser opens, but cannot be trained."""
    compression: Compression = NoCompression()
    """The form in which proposals and inner updates are sent."""

    @field_validator("example")
    @classmethod
    def _check_example_label(
        cls, example: ExampleRecord | None, info: ValidationInfo
    ) -> ExampleRecord | None:
        data = info.data.get("data")
        if example is not None and data and data.labels and example.completion not in data.labels:
            raise ValueError("the example's completion must be one of the labels")
        return example

    @field_validator("outer_optimiser", mode="before")
    @classmethod
    def _refuse_new_optimisers(cls, value: object, info: ValidationInfo) -> object:
        name = value.get("name", "none") if isinstance(value, dict) else getattr(value, "name", "none")
        if name != "none" and info.data.get("schema_version") != FORMAT_WITH_OPTIMISERS:
            raise ValueError("outer optimisers were removed in release 0.3.0; delete this key")
        return value

    @model_validator(mode="after")
    def _expect_momentum(self) -> Self:
        if isinstance(self.outer_optimiser, OuterOptimiser):
            # The model is frozen. Both classes serialize alike, so the digest stays.
            vars(self)["manifest"] = MomentumManifest(tensors=self.manifest.tensors)
        return self

    @model_validator(mode="after")
    def _check_compatibility(self) -> Self:
        if conflict := find_conflict(self.features):
            # Unlike a `ValueError`, this names the field.
            error = PydanticCustomError("incompatible", "{conflict}", {"conflict": str(conflict)})
            path = tuple(conflict.features[0].key.split("."))
            raise ValidationError.from_exception_data(
                "TaskSpec", [{"type": error, "loc": path, "input": None}]
            )
        return self

    @model_validator(mode="after")
    def _check_plugin(self) -> Self:
        is_builtin = is_builtin_kind(self.data.kind) and self.training.trainer == BUILTIN_TRAINER
        if is_builtin != (self.plugin is None):
            raise ValueError("set plugin if, and only if, data.kind or training.trainer is not built in")
        return self

    @model_validator(mode="after")
    def _check_privacy(self) -> Self:
        if self.privacy is None:
            return self
        if self.training.steps > self.privacy.max_steps:
            raise ValueError("privacy.max_steps must be at least training.steps")
        needs_counts = get_label_shares(self.data) or self.training.counts_labels
        if needs_counts and self.privacy.label_noise_multiplier is None:
            raise ValueError(
                "a mix of labels, whether stated or counted, needs privacy.label_noise_multiplier"
            )
        if self.has_noisy_votes and self.privacy.max_votes < VOTE_JOBS:
            raise ValueError(f"privacy.max_votes must be 0, or {VOTE_JOBS} for each round")
        tags = self.data.tags
        is_known = tags.generates_text or self.data.labels or tags.is_tabular
        if self.privacy.calibrated and self.has_earlier_format and not is_known:
            raise ValueError("in this format, privacy.calibrated needs a language model, labels or a table")
        return self

    @model_validator(mode="after")
    def _check_label_counts(self) -> Self:
        is_learnt = self.data.labels and self.data.stratum_weights == "examples"
        training = self.training
        if training.counts_labels and not is_learnt:
            raise ValueError(
                "remove training.averages_label_shares and start_at_label_counts, which need labels and "
                'data.stratum_weights = "examples"'
            )
        is_averaged = can_average_shares(self.data.tags, dict(training), is_private=self.privacy is not None)
        if training.averages_label_shares and (training.start_at_label_counts or not is_averaged):
            raise ValueError(
                "training.averages_label_shares is for tables and the built-in trainer. It excludes "
                "start_at_label_counts, the cyclic workflow, and gradient averaging without privacy"
            )
        freezes_a = self.features[Feature.FREEZE_A]
        can_pool = has_intercept(self.data.tags, has_labels=bool(self.data.labels), freezes_a=freezes_a)
        if training.pools_intercepts and (training.averages_label_shares or not can_pool):
            raise ValueError(
                "remove training.pools_intercepts, which is for tables and classifiers. It excludes "
                "averages_label_shares, and a language model needs adapter.freeze_a"
            )
        return self

    @model_validator(mode="after")
    def _check_aggregation_space(self) -> Self:
        if self.aggregation.space == "updates":
            validate_lora_shapes({tensor.name: tensor.shape for tensor in self.manifest.tensors})
        return self

    @property
    def is_from_scratch(self) -> bool:
        """Whether the task has no base model."""
        return isinstance(self.base_model.source, NoSource)

    @property
    def features(self) -> dict[Feature, bool]:
        """Whether the task uses each of the settings that exclude others."""
        data, adapter, training, model = self.data, self.adapter, self.training, self.base_model
        return {
            Feature.LANGUAGE_MODEL: data.tags.generates_text,
            Feature.OTHER_MODEL: not data.tags.generates_text,
            Feature.NO_BASE_MODEL: self.is_from_scratch,
            Feature.LOW_PRECISION: model.precision != "float32",
            Feature.NF4: model.precision == "nf4",
            Feature.FULL: isinstance(adapter, FullFineTuning),
            Feature.PREFIX_TUNING: isinstance(adapter, PrefixTuning),
            Feature.DECODER_METHOD: not isinstance(adapter, Lora | FullFineTuning),
            Feature.NO_LORA_PRODUCT: adapter.method not in ("lora", "rslora"),
            Feature.FREEZE_A: isinstance(adapter, Lora) and adapter.freeze_a,
            Feature.TRAINED_TOKENS: isinstance(adapter, Lora) and bool(adapter.trainable_token_indices),
            Feature.EXAMPLE: self.example is not None,
            Feature.STRATUM_WEIGHTS: len(get_strata(data)) > 1 and data.loss_weights == "equal",
            Feature.VOTE_LIMIT: data.max_vote_examples is not None,
            Feature.PLUGIN_KIND: not is_builtin_kind(data.kind),
            Feature.PLUGIN_TRAINER: training.trainer != BUILTIN_TRAINER,
            Feature.PEER_WORKFLOW: training.workflow != "fedavg",
            Feature.MASKING: training.secure_aggregation,
            Feature.GRADIENT_AVERAGING: training.gradient_averaging,
            Feature.CHECKPOINTING: training.gradient_checkpointing,
            Feature.INNER_ROUNDS: training.inner_rounds > 1,
            Feature.EPOCHS: training.epochs is not None,
            Feature.SITE_WEIGHTS: training.site_weights != "equal",
            Feature.WEIGHT_DECAY: training.weight_decay > 0,
            Feature.TINY_CLIP_NORM: training.max_grad_norm < MIN_PRIVATE_CLIP_NORM,
            Feature.PRIVACY: self.privacy is not None,
            Feature.UNCOUNTED_PRIVACY: self.privacy is not None and not self.privacy.label_noise_multiplier,
            Feature.UPDATE_SPACE: self.aggregation.space == "updates",
            Feature.COORDINATE_WISE: self.aggregation.rule in COORDINATE_WISE_RULES,
            Feature.NETWORK_WEIGHTS: get_weighting(self.aggregation) == "size",
        }

    # What differential privacy means for other code, which asks these instead of testing `privacy`.

    @property
    def has_noisy_updates(self) -> bool:
        """Whether sites train with DP-SGD, which samples patients and adds noise to every step."""
        return self.privacy is not None

    @property
    def has_noisy_counts(self) -> bool:
        """Whether sites add noise to their statistics and validations, instead of rounding small cells."""
        return self.privacy is not None

    @property
    def shares_noise(self) -> bool:
        """Whether a network's server takes each DP-SGD step, on a masked sum of its sites' gradients.

        Hospitals that rely on each other then add one noise between them, instead of one each (ADR 0132).
        """
        return self.has_noisy_updates and self.training.gradient_averaging

    @property
    def sends_noisy_size(self) -> bool:
        """Whether a site's private updates state its noisy number of patients, for their weights."""
        is_weighted = self.training.site_weights != "equal" or get_weighting(self.aggregation) == "size"
        return self.privacy is not None and is_weighted

    @property
    def corrects_label_mix(self) -> bool:
        """Whether networks of unequal size train with the offsets of `contracts.task.label_correction`."""
        data, training = self.data, self.training
        learns_mix = bool(data.labels) and data.stratum_weights == "examples" and not self.has_earlier_format
        is_builtin = is_builtin_kind(data.kind) and training.trainer == BUILTIN_TRAINER
        # Tables pool their frequencies. The other two hide a hospital's from its server.
        is_excluded = (
            training.averages_label_shares or training.secure_aggregation or training.workflow == "swarm"
        )
        if self.privacy is None:
            can_state = not training.gradient_averaging
        else:
            can_state = bool(self.privacy.label_noise_multiplier) and training.steps > training.inner_rounds
        is_weighted = get_weighting(self.aggregation) == "size"
        return learns_mix and is_builtin and is_weighted and can_state and not is_excluded

    @property
    def masks_updates(self) -> bool:
        """Whether a network's server gets only the sum of its sites' updates or gradients."""
        return self.training.secure_aggregation or self.shares_noise

    def masks(self, job_kind: str) -> bool:
        """Return whether the results of this kind of job leave a site only as part of a sum."""
        masks_votes = self.training.secure_aggregation and self.has_exact_votes
        return {"train": self.masks_updates, "evaluate": masks_votes}.get(job_kind, False)

    @property
    def has_noisy_votes(self) -> bool:
        """Whether voters test proposals on held-out patients with noise, and measure each new model on them.

        The `max_votes` of an earlier format paid for another kind of vote, which no site runs.
        """
        is_paid = self.privacy is not None and self.privacy.max_votes > 0
        return is_paid and self.probes is None and not self.has_earlier_format

    @property
    def has_earlier_format(self) -> bool:
        """Whether the spec is from before release 0.4.0."""
        return self.schema_version in _EARLIER_FORMATS

    @property
    def has_exact_votes(self) -> bool:
        """Whether voters score by their held-out patients' losses, without noise."""
        return self.privacy is None and self.probes is None

    @property
    def votes_on_patients(self) -> bool:
        """Whether voters score on their held-out patients, in either way."""
        return self.has_exact_votes or self.has_noisy_votes

    @property
    def heldout_metric(self) -> Literal["accuracy", "auroc"] | None:
        """The metric of a classifier that voters also measure on their held-out records, for the curve.

        An AUROC comes with a rounded count of events, which no task of an earlier format was approved with.
        """
        if not (self.has_exact_votes and self.data.labels):
            return None
        if len(self.data.labels) > 2:
            return "accuracy"
        return None if self.has_earlier_format else "auroc"

    @property
    def has_scores(self) -> bool:
        """Whether voters evaluate proposals at all. Otherwise they check only their files and lengths."""
        return self.votes_on_patients or self.probes is not None

    @property
    def isolates_patients(self) -> bool:
        """Whether nothing that is computed for one patient may depend on another's records.

        That excludes batch statistics, shared padding, exact label counts, and a split that balances strata.
        """
        return self.privacy is not None

    @property
    def limits_validations(self) -> bool:
        """Whether each validation spends one of a fixed number at every hospital that takes part."""
        return self.privacy is not None

    @property
    def is_calibrated(self) -> bool:
        """Whether the task has `privacy.calibrated`."""
        return self.privacy is not None and self.privacy.calibrated

    @property
    def keeps_optimizer(self) -> bool:
        """Whether a site's optimizer continues from one inner round to the next, for the whole task.

        A protected update must depend only on its own request. Through the optimizer, steps that no budget
        paid for would reach a private one, and a server could silence all but one site of a masked sum
        (arXiv:2111.07380). Format 2 was approved with a new optimizer in every inner round.
        """
        is_protected = self.has_noisy_updates or self.training.secure_aggregation
        is_local = not self.training.gradient_averaging
        return is_local and not is_protected and self.schema_version != "collegium.task/2"

    @property
    def can_validate(self) -> bool:
        """Whether the task's privacy budget, if it has one, pays for a validation."""
        return self.privacy is None or self.privacy.max_validations > 0

    @property
    def max_rounds(self) -> int | None:
        """The rounds of training that the privacy budget pays for; None without differential privacy."""
        if self.privacy is None:
            return None
        spare_rounds = SPARE_ROUNDS if self.shares_noise else 0
        rounds = max(1, self.privacy.max_steps // self.training.steps - spare_rounds)
        return min(rounds, self.privacy.max_votes // VOTE_JOBS) if self.has_noisy_votes else rounds

    @property
    def default_terms(self) -> dict[str, object]:
        """The fields of the task's on-chain terms, before its creator overrides any."""
        own = self.model_dump(
            include={"initial_adapter_digest", "tolerance_micronats", "min_improvement_micronats"},
            exclude_none=True,
        )
        # A stagnant round says little if updates have noise, or if a held learning rate has yet to fall.
        if self.has_noisy_updates or self.training.schedule.shape == "warmup_stable_decay":
            own["early_stopping_rounds"] = 0
        if limits := list(filter(None, (self.training.schedule.rounds, self.max_rounds))):
            own["rounds"] = min(*limits, MAX_ROUNDS)
        own["min_seats"] = max(MIN_SEATS, self.aggregation.min_contributions)
        return DEFAULT_TERMS | own | {"spec_digest": self.digest}

    @property
    def has_name(self) -> bool:
        """Whether the author has replaced the draft's placeholder name."""
        return self.name != PLACEHOLDER_NAME

    @property
    def has_purpose(self) -> bool:
        """Whether the author has stated a purpose."""
        return (self.purpose or "").strip() not in ("", PLACEHOLDER_PURPOSE)

    def require_privacy(self) -> DifferentialPrivacy:
        """Return the `privacy` section, or raise `InvalidTaskSpecError` if the task has none."""
        if self.privacy is None:
            raise InvalidTaskSpecError("this needs a task with differential privacy")
        return self.privacy

    def require_name_and_purpose(self) -> None:
        """Raise `UndescribedTaskError` unless the task has both, as a new one must. Any spec still parses."""
        if not self.has_name:
            raise UndescribedTaskError("name", f"replace the placeholder {self.name} with the task's name")
        if not self.has_purpose:
            raise UndescribedTaskError("purpose", "say in one sentence what the model is for")

    def require_trainable(self) -> None:
        """Raise `OuterOptimiserError` if the task has an outer optimiser, so that it can only be read."""
        if isinstance(self.outer_optimiser, OuterOptimiser):
            raise OuterOptimiserError

    def assess_fault_tolerance(self, terms: Terms) -> tuple[int, str]:
        """Return how many dishonest networks the task's smallest round survives, and a sentence on that."""
        if not self.has_scores:
            return 0, NO_SCORES_NOTICE
        return terms.tolerated_dishonest, terms.describe_fault_tolerance()

    def build_terms(self, /, **overrides: object) -> Terms:
        """Return the task's on-chain terms: `default_terms` with some values, but not the digests, replaced.

        Raises:
            InvalidTermsError: A term is unknown or invalid, or the privacy budget does not cover the rounds.
            OuterOptimiserError: The task has an outer optimiser.
        """
        self.require_trainable()
        digests = {"spec_digest": self.digest, "initial_adapter_digest": self.initial_adapter_digest}
        terms = Terms.parse(self.default_terms | convert_nats(overrides) | digests)
        if self.max_rounds is not None and terms.rounds > self.max_rounds:
            raise InvalidTermsError(f"the task's privacy budget covers only {self.max_rounds} rounds")
        return terms

    @classmethod
    def parse(cls, data: bytes) -> Self:
        """Parse and validate a spec from JSON.

        Raises:
            InvalidTaskSpecError: ``data`` is too large, is not JSON or violates the schema. The message names
                the field.
        """
        if len(data) > MAX_SPEC_BYTES:
            raise InvalidTaskSpecError(
                f"a task spec has at most {MAX_SPEC_BYTES} bytes, this one {len(data)}"
            )
        try:
            return cls.model_validate_json(data)
        except ValidationError as error:
            _require_current_format(error)
            first, *others = error.errors()
            if others and any(str(part).startswith("literal[") for part in first["loc"]):
                # The field is a keyword or a list, and the list's error says more.
                first = max(first, others[0], key=lambda each: len(each["loc"]))
            where = PurePosixPath(*(str(part) for part in first["loc"])) if first["loc"] else "the spec"
            raise InvalidTaskSpecError(sanitize_excerpt(f"{where}: {first['msg']}")) from error

    def canonical_bytes(self) -> bytes:
        """Serialize the explicitly set fields as canonical JSON (RFC 8785)."""
        return _canonicalize(json.dumps(self.model_dump(mode="json", by_alias=True, exclude_unset=True)))

    @property
    def digest(self) -> str:
        """The hash that identifies this task spec: the SHA-256 of its canonical JSON."""
        return sha256_digest(self.canonical_bytes())


def _require_current_format(error: ValidationError) -> None:
    """Raise `InvalidTaskSpecError` if a spec has another format, which would explain its other faults."""
    for each in error.errors():
        if each["loc"] == (SCHEMA_KEY,) and each["type"] == "literal_error":
            try:
                TASK_SPEC.require_current(each["input"], "draft the task again")
            except FormatError as cause:
                raise InvalidTaskSpecError(str(cause), cause.code) from error


# RFC 8785 is slow in Python, and a site needs the digest at every check of its policy.
@lru_cache(maxsize=8)
def _canonicalize(text: str) -> bytes:
    return rfc8785.dumps(json.loads(text))
