"""The whole spec as one document: canonical JSON → digest.

A spec is JSON under RFC 8785 (JSON Canonicalization Scheme); its digest is the SHA-256 of those bytes
and goes on chain. It is of what was written and of nothing else: a field that a later version adds is in
no digest of a spec that does not name it. Money, deadlines and quorums are not here: they are the chain's
(``Terms``).
"""

from pathlib import PurePosixPath
from typing import Annotated, Literal, Self

import rfc8785
from pydantic import Field, ValidationError, ValidationInfo, field_validator, model_validator

from contracts.adapter.manifest import MOMENTUM_PREFIX, Manifest
from contracts.aggregation.factors import validate_lora_shapes
from contracts.aggregation.spec import AggregationRule, NoOuterOptimiser, OuterOptimiser
from contracts.digests import Digest, sha256_digest
from contracts.errors import InvalidTaskSpecError
from contracts.part import SpecModel
from contracts.sanitize import sanitize_excerpt
from contracts.task.adapter import Adapter, FullFineTuning, PrefixTuning
from contracts.task.base_model import BaseModelSpec
from contracts.task.data import ChoicesData, Data
from contracts.task.example import ExampleRecord
from contracts.task.training import Training

MAX_SPEC_BYTES = 1 << 20


class TaskSpec(SpecModel):
    """Everything a node needs to know to train and to score; read with ``TaskSpec.parse``."""

    schema_version: Literal["collegium.task/2"] = Field(alias="schema")
    name: Annotated[str, Field(pattern=r"^[a-z0-9][a-z0-9\-]{0,63}$")]
    purpose: Annotated[str, Field(min_length=1, max_length=300, pattern=r"^[^\x00-\x1f\x7f]*$")] | None = None
    """What the model is good for, in one sentence on one line."""
    base_model: BaseModelSpec
    adapter: Adapter
    manifest: Manifest
    initial_adapter_digest: Digest
    data: Data
    example: ExampleRecord | None = None
    training: Training
    aggregation: AggregationRule
    outer_optimiser: OuterOptimiser = NoOuterOptimiser()

    @field_validator("example")
    @classmethod
    def _check_example_label(
        cls, example: ExampleRecord | None, info: ValidationInfo
    ) -> ExampleRecord | None:
        data = info.data.get("data")
        if example is not None and isinstance(data, ChoicesData) and example.completion not in data.labels:
            raise ValueError("the answer is none of the labels")
        return example

    @model_validator(mode="after")
    def _check_parent_manifest(self) -> Self:
        reserved = [t.name for t in self.manifest.tensors if t.name.startswith(MOMENTUM_PREFIX)]
        if reserved:
            raise ValueError(f"tensor names that begin with {MOMENTUM_PREFIX} are the outer optimiser's")
        _ = self.parent_manifest
        return self

    @model_validator(mode="after")
    def _check_method_options(self) -> Self:
        if isinstance(self.adapter, FullFineTuning) and self.base_model.precision != "float32":
            raise ValueError('full fine-tuning needs the base model in "precision": "float32"')
        if isinstance(self.adapter, PrefixTuning) and self.training.gradient_checkpointing:
            raise ValueError("prefix tuning and gradient_checkpointing do not go together")
        return self

    @model_validator(mode="after")
    def _check_aggregation_space(self) -> Self:
        if self.aggregation.space == "factors":
            return self
        if self.adapter.method not in ("lora", "rslora"):
            raise ValueError(
                "the space updates is for lora and rslora, whose updates are products of two factors, "
                f'and not for {self.adapter.method}: write "factors" there'
            )
        if not isinstance(self.outer_optimiser, NoOuterOptimiser):
            raise ValueError("the space updates goes with no outer optimiser: each fold chooses factors anew")
        validate_lora_shapes({tensor.name: tensor.shape for tensor in self.manifest.tensors})
        return self

    @property
    def parent_manifest(self) -> Manifest:
        """The tensors of every parent but the first: the adapter's, and the outer optimiser's if any."""
        if isinstance(self.outer_optimiser, NoOuterOptimiser):
            return self.manifest
        return self.manifest.with_momentum()

    @classmethod
    def parse(cls, data: bytes) -> Self:
        """The spec in ``data`` (JSON).

        Raises:
            InvalidTaskSpecError: too large, not JSON, or not the schema; the message names the field.
        """
        if len(data) > MAX_SPEC_BYTES:
            raise InvalidTaskSpecError(
                f"a task spec has at most {MAX_SPEC_BYTES} bytes, this one {len(data)}"
            )
        try:
            return cls.model_validate_json(data)
        except ValidationError as error:
            first = error.errors()[0]
            where = PurePosixPath(*(str(part) for part in first["loc"])) if first["loc"] else "the spec"
            raise InvalidTaskSpecError(sanitize_excerpt(f"{where}: {first['msg']}")) from error

    def canonical_bytes(self) -> bytes:
        """What was written, as RFC 8785 canonical JSON."""
        return rfc8785.dumps(self.model_dump(mode="json", by_alias=True, exclude_unset=True))

    @property
    def digest(self) -> str:
        """SHA-256 of the canonical bytes."""
        return sha256_digest(self.canonical_bytes())
