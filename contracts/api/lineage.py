"""Model lineage: what a model is computed from, and which models descend from a given round."""

import json
from collections.abc import Container, Iterable, Mapping, Sequence
from typing import Protocol

from contracts.api.withdrawals import ModelRef
from contracts.digests import sha256_digest


class AcceptedProposal(Protocol):
    """A proposal that goes into an aggregate, as the chain or the hub reports it."""

    @property
    def node(self) -> str:
        """The proposer's address."""

    @property
    def adapter_digest(self) -> str:
        """The digest of the proposal's file."""


def hash_aggregate_inputs(parent_digest: str, accepted: Iterable[AcceptedProposal]) -> str:
    """Return a digest of all that determines a round's aggregate within its task.

    A chain reorganisation can change these inputs. An aggregate of the old ones then proves no forgery.
    """
    proposals = sorted((each.node.lower(), each.adapter_digest) for each in accepted)
    return sha256_digest(json.dumps([parent_digest, proposals]).encode())


def find_descendants(
    models: Mapping[int, Sequence[ModelRef]],
    task: int,
    round_number: int,
    voided: Container[tuple[int, int]] = (),
) -> tuple[ModelRef, tuple[ModelRef, ...]]:
    """Find every model that depends on the result of a round.

    A task whose initial adapter is such a model is affected as a whole, and so on transitively.

    Args:
        models: Each task's models in round order, starting with its initial adapter.
        task: The task that the round belongs to.
        round_number: The first affected round; at least 1.
        voided: The (task, round) of voided models. They can be affected, but nobody can continue from one.

    Returns:
        The last unaffected model of `task`, and the affected models, sorted by task and round.
    """
    before = [model for model in models[task] if model.round < round_number]
    found = list(models[task][len(before) :])
    digests = {model.digest for model in found}
    others = {number: of_task for number, of_task in models.items() if number != task}
    while derived := [number for number, of_task in others.items() if of_task[0].digest in digests]:
        for number in derived:
            found += others[number]
            digests |= {model.digest for model in others.pop(number)}
    last = next(model for model in reversed(before) if (task, model.round) not in voided)
    return last, tuple(sorted(found, key=lambda model: (model.task, model.round)))
