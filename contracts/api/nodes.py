"""Schemas for nodes, and for the policies and site status that their networks report."""

from collections.abc import Sequence
from typing import Any, Literal, Self, get_args

from contracts.api.base import AddressText, ResponseModel
from contracts.api.status import PrivacyBudget, ReportedUnit, SiteProblem, TaskEgress
from contracts.digests import Digest


class NodeResponse(ResponseModel):
    """A node. Nodes in the same group share one seat in each round, and their points."""

    final: bool
    node: AddressText
    name: str | None
    signer: AddressText
    group: int
    admitted: bool
    admitted_unix_s: int


class SignatureCheckResponse(ResponseModel):
    """Whether the contracts would accept a signature as the node's (ECDSA or ERC-1271)."""

    is_accepted: bool


class PolicyResponse(ResponseModel):
    """One version of a network's policy. On-chain task approvals refer to its `digest`."""

    node: str
    version: int
    digest: Digest
    document: dict[str, Any]
    reported_unix_s: int


class SiteResponse(ResponseModel):
    """A hospital's connection and last problem, as reported by its network, and since when they hold.

    Whether it is ready for a task is part of that task's life cycle.
    """

    name: str
    problem: SiteProblem | None
    since_unix_s: int
    certificate_expires_unix_s: int | None
    summary_unix_s: int | None
    version: str | None = None


class NetworkStatusResponse(ResponseModel):
    """A network's sites and certificate expiry. `last_contact_unix_s` is null if it never reported.

    `is_compatible` is false if the node's `version` cannot take part in this hub's rounds. `unnamed_sites`
    counts the further hospitals, which do not share their status.
    """

    last_contact_unix_s: int | None
    certificate_expires_unix_s: int | None
    sites: tuple[SiteResponse, ...]
    version: str | None = None
    is_compatible: bool = True
    unnamed_sites: int = 0


class SiteEgressResponse(ResponseModel):
    """A hospital's own summary of its data egress."""

    site: str
    reported_unix_s: int
    tasks: tuple[TaskEgress, ...]
    budget: PrivacyBudget | None


class PrivacySpentResponse(ResponseModel):
    """Privacy budget that a network's hospitals report to have spent on a task, without their names.

    It covers `sites_reporting` of the network's `sites`. `epsilon` and `delta` are the maximum over those
    sites, and are null unless `noise` is `always`. `unit` is the weakest of their units of privacy.
    """

    node: AddressText
    sites: int
    sites_reporting: int
    noise: Literal["not_reported", "no_updates", "never", "sometimes", "always"]
    epsilon: float | None
    delta: float | None
    unit: ReportedUnit | None = None
    has_exact_metrics: bool

    @classmethod
    def from_sites(cls, node: str, sites: int, egress: Sequence[TaskEgress]) -> Self:
        """Summarize the differential privacy budget that a network's sites report to have spent on one task.

        Epsilon and delta are the maxima over the sites that sent updates or spent any budget. They are None
        unless every one of those sites reports a guarantee.

        Args:
            node: The network's node address.
            sites: Total number of sites in the network.
            egress: One entry for each site that reported on the task.
        """
        trained = [each for each in egress if each.count("update") or each.privacy]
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
            unit=min((each.unit for each in spent), key=get_args(ReportedUnit).index) if is_bounded else None,
            has_exact_metrics=any(
                sent.kind in ("metrics", "scores") and sent.with_noise < sent.count
                for each in egress
                for sent in each.totals
            ),
        )
