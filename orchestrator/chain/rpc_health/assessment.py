"""Pure rules that find unreachable, lagging and inconsistent RPC endpoints."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from collegium.common.chain.errors import ChainError, RpcRateLimitError
from orchestrator.chain.rpc_health.tables import EndpointHealth

MAX_LAG_BLOCKS = 5
"""How far an endpoint may be behind another, since new blocks reach them at different times."""


@dataclass
class EndpointProbe:
    """One endpoint's responses. ``block_digests`` covers final blocks that all endpoints have."""

    name: str
    chain_id: int | None = None
    head: int | None = None
    block_digests: Mapping[int, str] = field(default_factory=dict)
    error: ChainError | None = None


def assess_endpoints(
    probes: Sequence[EndpointProbe], chain_id: int, now_unix_s: int
) -> tuple[EndpointHealth, ...]:
    """Return each RPC endpoint's health, in order, by checking and comparing the endpoints' responses.

    Args:
        probes: Each endpoint's chain ID, latest block number and block digests, or its error.
        chain_id: The chain that the endpoints must serve.
        now_unix_s: The time of the check.
    """
    heads = [each.head for each in probes if each.chain_id == chain_id and each.head is not None]
    disputed = find_first_disputed_block(probes)
    results = []
    for position, each in enumerate(probes):
        fault = _own_fault(each, chain_id, max(heads, default=0))
        is_disputed = fault is None and disputed is not None and disputed in each.block_digests
        if is_disputed:
            fault = f"the {each.name} contradicts another on block {disputed}, which is final"
        results.append(
            EndpointHealth(each.name, each.head, now_unix_s, fault, is_disputed, position=position)
        )
    return tuple(results)


def find_first_disputed_block(probes: Sequence[EndpointProbe]) -> int | None:
    """Return the lowest block number on which two RPC endpoints disagree, or None."""
    digests_by_block: dict[int, set[str]] = {}
    for each in probes:
        for number, digest in each.block_digests.items():
            digests_by_block.setdefault(number, set()).add(digest)
    return min(
        (number for number, block_digests in digests_by_block.items() if len(block_digests) > 1), default=None
    )


def _own_fault(probe: EndpointProbe, chain_id: int, highest: int) -> str | None:
    name = probe.name
    if probe.chain_id is not None and probe.chain_id != chain_id:
        return f"the {name} serves chain {probe.chain_id}, but the deployment is on chain {chain_id}"
    if isinstance(probe.error, RpcRateLimitError):
        return f"the quota of the {name} is used up; get a larger one, or raise poll_s in hub.toml"
    if probe.error is not None or probe.head is None:
        return f"the {name} does not respond, or its responses are invalid"
    if probe.head + MAX_LAG_BLOCKS < highest:
        return f"the {name} is {highest - probe.head} blocks behind another"
    return None


def split_by_severity(results: Sequence[EndpointHealth]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Split the messages of failed RPC health checks into (errors, warnings).

    A failure is an error if endpoints contradict each other, or if no endpoint is healthy.
    """
    all_failed = all(each.fault for each in results)
    errors = tuple(each.fault for each in results if each.fault and (each.is_disputed or all_failed))
    return errors, tuple(each.fault for each in results if each.fault and each.fault not in errors)
