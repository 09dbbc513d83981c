"""The bytes that a simulated task would move between the hub and the networks."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from contracts.task import TaskSpec
from contracts.task.proposal import get_proposal_format
from deploy.consortium.in_process import draw_networks


@dataclass(frozen=True)
class RoundRoles:
    """The networks that proposed and voted in a round, and those whose proposals entered the model."""

    proposers: Collection[str]
    voters: Collection[str]
    accepted: Collection[str]


def estimate_traffic(spec: TaskSpec, networks: int, **terms: object) -> int:
    """Return the bytes of model data that a task moves to and from the hub, if every proposal is accepted.

    Args:
        spec: A built task's spec, such as `run.spec`.
        networks: The number of networks.
        **terms: Changes to the default terms, such as `rounds=200`.
    """
    chosen, names = spec.build_terms(**terms), list(map(str, range(networks)))
    draws = (draw_networks(spec, chosen, number + 1, names) for number in range(chosen.rounds))
    return count_hub_bytes(spec, [RoundRoles(proposers, voters, proposers) for proposers, voters in draws])


def count_hub_bytes(spec: TaskSpec, rounds: Sequence[RoundRoles]) -> int:
    """Count the bytes of specs, adapters and proposals in both directions, for training and voting.

    As in `tier_global.node.lineage`, a node recomputes the rounds that it has missed from their accepted
    proposals. Reports and messages are not counted.
    """
    proposal_bytes = get_proposal_format(spec).file_bytes
    total = 0
    known_rounds: dict[str, int] = {}
    for index, roles in enumerate(rounds):
        for name in {*roles.proposers, *roles.voters}:
            missed = rounds[known_rounds.get(name, 0) : index]
            total += sum(len(each.accepted) for each in missed) * proposal_bytes
            total += 0 if name in known_rounds else len(spec.canonical_bytes()) + spec.manifest.file_bytes
            # A voter moves every proposal once: it uploads its own, and downloads the others.
            total += proposal_bytes * (len(roles.proposers) if name in roles.voters else 1)
            # A voter attests the result, and so has the next parent.
            known_rounds[name] = index + 1 if name in roles.voters else index
    return total
