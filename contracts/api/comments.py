"""What people say at the hub about a task or a fault. Nothing of it is on chain, or binds anybody."""

from typing import Literal

from contracts.api.base import Answer

RemarkKind = Literal["declined", "explained", "upheld"]
"""A network declines a task, or explains its fault; an admin upholds a fault."""


class RemarkResponse(Answer):
    """A remark about a node; ``round`` is 0 where it is about the whole task."""

    kind: RemarkKind
    task: int
    round: int
    node: str
    text: str
    author: str
    made_unix_s: int
