"""What people say at the hub about a task or a fault. Nothing of it is on chain, or binds anybody."""

from typing import Literal

from contracts.api.base import ResponseModel

CommentKind = Literal["declined", "explained", "upheld"]
"""A network declines a task, or explains its fault; an admin upholds a fault."""


class CommentResponse(ResponseModel):
    """A remark about a node; ``round`` is 0 where it is about the whole task."""

    kind: CommentKind
    task: int
    round: int
    node: str
    text: str
    author: str
    created_unix_s: int
