"""Schemas for task templates, and for creating a task from one."""

from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field

from contracts.api.base import AddressText, ResponseModel, StrictInteger
from contracts.digests import Digest


class TaskTemplateResponse(ResponseModel):
    """A built task, from which an admin can create tasks without the model or any data.

    `task_template` is the digest of the template's spec, and `template` the kind of chat template.
    `template` and `max_tokens` are null unless the model is a causal language model. `asks_for_counts` is
    false for a task that was submitted, or uploaded in the dashboard; hospitals are offered only the others.
    """

    task_template: Digest
    asks_for_counts: bool = True
    name: str
    kind: Annotated[str, Field(examples=["chat"])]
    base_model: str
    base_model_digest: Digest
    precision: str
    template: Literal["model", "plain", "raw"] | None
    method: str
    rank: int | None
    adapter_bytes: int
    initial_adapter_digest: Digest
    trainer: str
    max_tokens: int | None


class TemplateTaskRequest(BaseModel):
    """A task to create from a template, whose data section and training settings it keeps.

    `task_template` is a template's digest, or the spec digest of an existing task. `start_from` names a model
    with the same layout to use as the initial adapter. `terms` replace the template's default terms, and have
    the keys of `[terms]` in a task.toml. `requested_nodes` are the nodes that the dashboard asks for approval
    (all, if empty); the list is not stored on chain.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    name: str
    purpose: str
    task_template: Digest
    start_from: Digest | None = None
    terms: dict[str, StrictInteger | Annotated[float, Field(strict=True, allow_inf_nan=False)] | str] = {}
    requested_nodes: Annotated[tuple[AddressText, ...], Field(max_length=1000)] = ()
