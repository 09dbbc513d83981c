"""Nodes, and what their networks declare."""

from typing import Any

from contracts.api.base import AddressText, Answer
from contracts.digests import Digest


class NodeAnswer(Answer):
    """A node; those of one group share a seat, and their points."""

    final: bool
    node: AddressText
    name: str | None
    signer: AddressText
    group: int
    admitted: bool
    admitted_unix_s: int


class SignatureCheckAnswer(Answer):
    """Whether the chain would take it as the signing key's: a key's (ECDSA) or a contract's (ERC-1271)."""

    is_accepted: bool


class PolicyAnswer(Answer):
    """A version of a policy; an approval on chain names its ``digest``."""

    node: str
    version: int
    digest: Digest
    document: dict[str, Any]
    declared_unix_s: int
