"""RPC endpoints held against one another: which of them lags, lies or is silent."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from collegium.chain.errors import ChainError, RpcRateLimitError
from orchestrator.chain.rpc_health.tables import Verdict

MAX_LAG_BLOCKS = 5
"""Blocks that one endpoint may be behind another: they hear of a new one at different times."""


@dataclass(frozen=True)
class Sighting:
    """What an endpoint said; ``accounts`` of blocks that all the others have, and that are final."""

    name: str
    chain_id: int | None = None
    head: int | None = None
    accounts: Mapping[int, str] = field(default_factory=dict)
    error: ChainError | None = None


def judge(sightings: Sequence[Sighting], chain_id: int, now_unix_s: int) -> tuple[Verdict, ...]:
    """What is wrong with each endpoint."""
    heads = [each.head for each in sightings if each.chain_id == chain_id and each.head is not None]
    disputed = first_dispute(sightings)
    verdicts = []
    for position, each in enumerate(sightings):
        fault = _own_fault(each, chain_id, max(heads, default=0))
        is_disputed = fault is None and disputed is not None and disputed in each.accounts
        if is_disputed:
            fault = f"the {each.name} contradicts another on block {disputed}, which is final"
        verdicts.append(Verdict(each.name, each.head, now_unix_s, fault, is_disputed, position=position))
    return tuple(verdicts)


def first_dispute(sightings: Sequence[Sighting]) -> int | None:
    """The lowest block on which two endpoints differ."""
    said: dict[int, set[str]] = {}
    for each in sightings:
        for number, account in each.accounts.items():
            said.setdefault(number, set()).add(account)
    return min((number for number, accounts in said.items() if len(accounts) > 1), default=None)


def _own_fault(sighting: Sighting, chain_id: int, highest: int) -> str | None:
    name = sighting.name
    if sighting.chain_id is not None and sighting.chain_id != chain_id:
        return f"the {name} is chain {sighting.chain_id}, the deployment's is {chain_id}"
    if isinstance(sighting.error, RpcRateLimitError):
        return f"the quota of the {name} is used up; get a larger one, or raise poll_s in hub.toml"
    if sighting.error is not None or sighting.head is None:
        return f"the {name} does not answer as it should"
    if sighting.head + MAX_LAG_BLOCKS < highest:
        return f"the {name} is {highest - sighting.head} blocks behind another"
    return None


def sentences(verdicts: Sequence[Verdict]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """What stands in the way of work, and what an operator should know."""
    faulty = [each for each in verdicts if each.fault is not None]
    grave = [each for each in faulty if each.is_disputed or len(faulty) == len(verdicts)]
    return (
        tuple(each.fault for each in grave if each.fault is not None),
        tuple(each.fault for each in faulty if each.fault is not None and each not in grave),
    )
