"""Which models follow from a network's update. Pure."""

from collections.abc import Mapping, Sequence

from contracts.api.withdrawals import ModelRef


def find_descendants(
    models: Mapping[int, Sequence[ModelRef]], task: int, round_number: int
) -> tuple[ModelRef, tuple[ModelRef, ...]]:
    """The last model before a task's round, and all that follow from that round, by task and round.

    ``models`` are those of every task, by round, each task's genesis first. A task whose genesis follows
    from the round does so as a whole.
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
