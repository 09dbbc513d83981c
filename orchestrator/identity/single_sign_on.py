"""The roles that the identity provider's groups can stand for."""

import re
from dataclasses import dataclass
from typing import cast

from pydantic import TypeAdapter

from contracts.api.identity import Role
from contracts.protocol.messages import Address


@dataclass(frozen=True)
class RoleGrant:
    """A role, and an operator's node."""

    role: Role
    node: str | None = None


_OPERATOR = re.compile(r"operator:(0x[0-9a-fA-F]{40})")


def parse_grant(text: str) -> RoleGrant:
    """Parse `admin`, `auditor` or `operator:0x…`, or raise `ValueError`."""
    if match := _OPERATOR.fullmatch(text):
        return RoleGrant("operator", TypeAdapter(Address).validate_python(match[1]))
    if text in ("admin", "auditor"):
        return RoleGrant(cast(Role, text))
    raise ValueError(f"{text!r} is none of admin, auditor and operator:0x… with a node's address")
