"""Recipes: how to compute an adapter from a round's parent and proposals.

A voter's node sends its hospitals the proposals and one recipe per adapter to evaluate, instead of the
adapters. Aggregation is bit-identical on every machine, so all of them evaluate the same values.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from operator import not_
from typing import Annotated, Self

from pydantic import BaseModel, ConfigDict, Field, model_validator

from contracts.adapter.manifest import Buffer, Tensors
from contracts.aggregation.contribution import (
    MAX_WEIGHT,
    Contribution,
    interpolate_slices,
    select_distinct,
)
from contracts.aggregation.spec import MAX_CONTRIBUTIONS
from contracts.aggregation.weights import MAX_SIZE
from contracts.digests import Digest, sha256_digest
from contracts.task import TaskSpec
from contracts.task.label_shares import aggregate_proposals


class Recipe(BaseModel):
    """An adapter described as a step towards one proposal, or as the aggregate of several.

    Attributes:
        proposals: The proposal files' digests, in ascending order of their nodes' addresses.
        weights: Each proposal's weight in the task's aggregation rule. None for a step of the kind's
            `score_step`, whatever the rule.
        sizes: The records that each proposal states, by which a table's `label_shares` are pooled.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    proposals: Annotated[tuple[Digest, ...], Field(min_length=1, max_length=MAX_CONTRIBUTIONS)]
    weights: tuple[Annotated[int, Field(ge=0, lt=MAX_WEIGHT)], ...] | None = None
    sizes: tuple[Annotated[int, Field(ge=0, le=MAX_SIZE)], ...] = Field((), exclude_if=not_)

    @model_validator(mode="after")
    def _check_weights(self) -> Self:
        if len(self.proposals) != (1 if self.weights is None else len(self.weights)):
            raise ValueError("a recipe needs one weight per proposal, or a single proposal")
        if self.sizes and len(self.sizes) != len(self.weights or ()):
            raise ValueError("a recipe needs one size per weight, or none")
        return self

    @classmethod
    def from_contributions(cls, contributions: Sequence[Contribution]) -> Self:
        """Describe the aggregate of these contributions, without reading their tensors."""
        distinct = select_distinct(contributions)
        sizes = tuple(each.size for each in distinct)
        return cls(
            proposals=tuple(each.digest for each in distinct),
            weights=tuple(each.weight for each in distinct),
            sizes=sizes if any(sizes) else (),
        )

    def compute_key(self, parent_digest: str) -> str:
        """Return a hash that identifies, within one task, the adapter that this recipe gives for a parent."""
        return sha256_digest(f"{parent_digest} {self.model_dump_json()}".encode())

    def iter_chunks(
        self, spec: TaskSpec, parent: Tensors, proposals: Mapping[str, Tensors]
    ) -> Iterator[Buffer]:
        """Compute the adapter, and yield its safetensors file in chunks.

        Args:
            spec: The task, which gives the aggregation rule.
            parent: The adapter that the round started from.
            proposals: The decoded proposals by digest.

        Raises:
            NonFiniteError: The aggregate contains NaN or infinity.
        """
        if self.weights is None:
            target, step = proposals[self.proposals[0]], spec.data.tags.score_step
            return spec.manifest.encode_slices(interpolate_slices(spec.aggregation, parent, target, step))
        # Only the order of the nodes matters, so their positions stand in for their addresses.
        entries = zip(self.proposals, self.weights, self.sizes or [0] * len(self.weights), strict=True)
        contributions = [
            Contribution(hex(position), digest, proposals[digest], weight, size)
            for position, (digest, weight, size) in enumerate(entries)
        ]
        return spec.manifest.encode_slices(aggregate_proposals(spec, parent, contributions))


def list_proposals(recipes: Iterable[Recipe]) -> list[str]:
    """Return the sorted digests of all proposals that the recipes use."""
    return sorted({digest for recipe in recipes for digest in recipe.proposals})


def find_aggregate(recipes: Mapping[str, Recipe]) -> str | None:
    """Return the name of the candidate whose metric a job reports: the first aggregate, if there is one."""
    return min((name for name, each in recipes.items() if each.weights), default=None)
