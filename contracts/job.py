"""The description of a job: one training, vote, count, validation or delivery at a network's hospitals.

A node writes it, and the network's server runs it. It names files by digest, so it means the same on both.
"""

import secrets
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Literal, Self

from pydantic import BaseModel, ConfigDict, Field, field_serializer, field_validator, model_validator

from contracts.digests import Digest
from contracts.protocol.terms import MAX_ROUNDS
from contracts.task import TaskSpec
from contracts.task.label_correction import LabelOffsets
from contracts.task.recipe import Recipe, list_proposals

GrantedUse = Literal["train", "evaluate", "statistics", "validate"]
"""The uses for which a hospital can approve a task. All but `statistics` run a model on its records."""
JobKind = Literal[GrantedUse, "deliver"]
OtherDestination = Literal["flock", "site_report"]
"""`flock` is a FLock task's other participants. A `site_report` names the hospital in a validation."""
ResultDestination = Literal["consortium", "flock"]
CANCEL_FILE = "cancel"
"""The node creates this file in a running job's output folder once it no longer needs the result."""

JobFiles = Mapping[str, Path]
"""The local path of each of a job's `input_digests`."""

PARENT = "parent"
"""The parent's name among a job's adapters."""
_DEFAULT_TIMEOUT_S = 3600.0


class Job(BaseModel):
    """The work that a node requests from its network.

    Attributes:
        kind: What the hospitals do with their records. `deliver` reads none: they store the parent.
        spec: The task.
        parent_digest: The adapter from which the round starts, or the model to validate or deliver.
        candidates: What to evaluate besides the parent, by name: an adapter's digest, or a recipe from
            which the hospitals compute the adapter.
        round_number: Position in the learning rate schedule; aborted rounds do not count.
        deadline_unix_s: When the job is aborted. Default: in one hour.
        purpose: Idempotency key. A deployed network resumes a job that differs only in its deadline.
        concurrency_group: If set, a deployed network cancels the group's unfinished jobs to run this one.
        policy_digest: The network policy with which the task was approved on chain, if any. Hospitals
            refuse under any other.
        destination: Where the results go. Each hospital's policy must permit it.
        label_offsets: If set, the hospitals state their mix of labels after training, and train with any
            offsets in it. See `contracts.task.label_correction`.
        is_dry_run: Whether the hospitals only report what would prevent them from training or voting.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    kind: JobKind
    spec: TaskSpec
    parent_digest: Digest
    candidates: dict[str, Digest | Recipe] = {}
    round_number: Annotated[int, Field(ge=1, le=MAX_ROUNDS)] = 1
    deadline_unix_s: float = Field(default_factory=lambda: time.time() + _DEFAULT_TIMEOUT_S)
    purpose: str = Field(default_factory=lambda: secrets.token_hex(16), pattern=r"^[A-Za-z0-9._:\-]{1,96}$")
    concurrency_group: str | None = None
    policy_digest: Digest | None = None
    destination: ResultDestination = "consortium"
    label_offsets: LabelOffsets | None = Field(None, exclude_if=lambda each: each is None)
    is_dry_run: bool = False

    @field_validator("spec", mode="plain")
    @classmethod
    def _parse_spec(cls, spec: object) -> TaskSpec:
        return spec if isinstance(spec, TaskSpec) else TaskSpec.model_validate_json(str(spec))

    @field_serializer("spec")
    def _serialize_spec(self, spec: TaskSpec) -> str:
        return spec.canonical_bytes().decode()

    @model_validator(mode="after")
    def _check_trainable(self) -> Self:
        if self.kind == "train":
            self.spec.require_trainable()
        return self

    @model_validator(mode="after")
    def _check_candidates(self) -> Self:
        if self.candidates and (self.kind != "evaluate" or PARENT in self.candidates):
            raise ValueError(f"only an evaluation has candidates, and none may be named {PARENT!r}")
        if self.kind == "evaluate" and not self.spec.has_scores:
            raise ValueError("this private task has neither probe records nor a budget for votes")
        return self

    @property
    def adapters(self) -> dict[str, str]:
        """The digests of the adapters that are sent as files, in order of name."""
        if self.is_dry_run or self.kind == "statistics":
            return {}
        files = {name: each for name, each in self.candidates.items() if isinstance(each, str)}
        return dict(sorted({PARENT: self.parent_digest, **files}.items()))

    @property
    def recipes(self) -> dict[str, Recipe]:
        """The candidates that the hospitals compute, by name."""
        return {name: each for name, each in self.candidates.items() if isinstance(each, Recipe)}

    @property
    def proposal_digests(self) -> list[str]:
        """The proposal files that the recipes use."""
        return list_proposals(self.recipes.values())

    @property
    def probe_digests(self) -> list[str]:
        """The file of probe records, if the job evaluates on one."""
        probes = self.spec.probes
        return [probes.digest] if probes and self.kind == "evaluate" and not self.is_dry_run else []

    @property
    def input_digests(self) -> set[str]:
        """All files that the job reads."""
        return {*self.adapters.values(), *self.proposal_digests, *self.probe_digests}

    @property
    def evaluated_adapters(self) -> set[str]:
        """The names for which an evaluation returns losses."""
        return {PARENT, *self.candidates}
