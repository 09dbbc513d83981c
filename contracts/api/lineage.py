"""Model lineage: which models descend from a given round."""

from collections.abc import Mapping, Sequence

from contracts.api.withdrawals import ModelRef


def find_descendants(
    models: Mapping[int, Sequence[ModelRef]], task: int, round_number: int
) -> tuple[ModelRef, tuple[ModelRef, ...]]:
    """Find every model that depends on the result of a round.

    A task whose initial adapter is such a model is affected as a whole, and so on transitively.

    Args:
        models: Each task's models in round order, starting with its initial adapter.
        task: The task that the round belongs to.
        round_number: The first affected round; at least 1.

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
    return before[-1], tuple(sorted(found, key=lambda model: (model.task, model.round)))
