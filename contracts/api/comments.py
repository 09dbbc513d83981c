"""Schemas for comments on tasks and faults. Comments are stored at the hub and are not binding."""

from typing import Literal

from contracts.api.base import ResponseModel

CommentKind = Literal["declined", "explained", "upheld"]
"""A network declines a task or explains its fault, or an admin upholds a fault."""


class CommentResponse(ResponseModel):
    """A comment about a node. `round` is 0 if it concerns the whole task."""

    kind: CommentKind
    task: int
    round: int
    node: str
    text: str
    author: str
    created_unix_s: int
