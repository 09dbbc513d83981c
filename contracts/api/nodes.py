"""Nodes, and what their networks declare."""

from typing import Any

from contracts.api.base import AddressText, Amount, Answer
from contracts.digests import Digest


class UnbondingAnswer(Answer):
    """An amount on its way out of a stake; it can be withdrawn from ``matures_unix_s`` on."""

    matures_unix_s: int
    amount: Amount


class NodeAnswer(Answer):
    """A node. ``eligible_stake`` is 0 while it cannot be drawn: dismissed, or absent too often."""

    final: bool
    node: AddressText
    name: str | None
    signer: AddressText
    group: int
    admitted: bool
    stake: Amount
    eligible_stake: Amount
    unbonding: tuple[UnbondingAnswer, ...]
    open_rounds: int
    pending_slashes: int
    absences: int
    earned: Amount
    claimable: Amount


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
