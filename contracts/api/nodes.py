"""Nodes, and what their networks declare."""

from collections.abc import Sequence
from typing import Any, Literal, Self

from contracts.api.base import AddressText, ResponseModel
from contracts.api.status import PrivacyBudget, SiteProblem, SiteState, TaskEgress
from contracts.digests import Digest


class NodeResponse(ResponseModel):
    """A node; those of one group share a seat, and their points."""

    final: bool
    node: AddressText
    name: str | None
    signer: AddressText
    group: int
    admitted: bool
    admitted_unix_s: int


class SignatureCheckResponse(ResponseModel):
    """Whether the chain would take it as the signing key's: a key's (ECDSA) or a contract's (ERC-1271)."""

    is_accepted: bool


class PolicyResponse(ResponseModel):
    """A version of a policy; an approval on chain names its ``digest``."""

    node: str
    version: int
    digest: Digest
    document: dict[str, Any]
    reported_unix_s: int


class SiteResponse(ResponseModel):
    """A hospital as its network declares it; ``since_unix_s``: since when the hub knows it to be so."""

    name: str
    state: SiteState
    problem: SiteProblem | None
    since_unix_s: int
    certificate_expires_unix_s: int | None
    summary_unix_s: int | None


class NetworkStatusResponse(ResponseModel):
    """A network's sites, when its server's certificate ends, and when it last said so; null: never."""

    last_contact_unix_s: int | None
    certificate_expires_unix_s: int | None
    sites: tuple[SiteResponse, ...]


class SiteEgressResponse(ResponseModel):
    """What left a hospital, by its own word."""

    site: str
    reported_unix_s: int
    tasks: tuple[TaskEgress, ...]
    budget: PrivacyBudget | None


class PrivacySpentResponse(ResponseModel):
    """What a network's hospitals say of their updates for a task, without their names.

    It speaks of ``sites_reporting`` of the network's ``sites``. ``epsilon`` and ``delta`` are the largest of
    any of them, and null unless ``noise`` is ``always``. They do not cover exact figures and scores.
    """

    node: AddressText
    sites: int
    sites_reporting: int
    noise: Literal["not_reported", "no_updates", "never", "sometimes", "always"]
    epsilon: float | None
    delta: float | None
    has_exact_metrics: bool

    @classmethod
    def of_sites(cls, node: str, sites: int, egress: Sequence[TaskEgress]) -> Self:
        """From what each site says of the task."""
        trained = [each for each in egress if each.count("update")]
        spent = [each.privacy for each in trained if each.privacy is not None]
        is_bounded = bool(spent) and len(spent) == len(trained)
        has_noise = any(left.with_noise for each in trained for left in each.totals)
        of_updates: Literal["always", "sometimes", "never"] = (
            "always" if is_bounded else "sometimes" if has_noise else "never"
        )
        return cls(
            node=node,
            sites=sites,
            sites_reporting=len(egress),
            noise=of_updates if trained else "no_updates" if egress else "not_reported",
            epsilon=max(each.epsilon for each in spent) if is_bounded else None,
            delta=max(each.delta for each in spent) if is_bounded else None,
            has_exact_metrics=any(each.count("metrics", "scores") for each in egress),
        )
