"""Mutations of honest chain facts, as a lying RPC endpoint could report them."""

from collections.abc import Iterator
from dataclasses import is_dataclass, replace
from enum import IntEnum
from typing import Any

from pydantic import BaseModel

from collegium.verify.facts import TaskFacts, applies_to_task
from contracts.protocol.events import ContractEvent


def mutations(name: str, value: Any) -> Iterator[tuple[str, Any]]:
    """Yield (label, mutant) with each field changed in turn, and each tuple lengthened and shortened."""
    if isinstance(value, bool):
        yield name, not value
    elif isinstance(value, IntEnum):
        yield name, next(each for each in type(value) if each is not value)
    elif isinstance(value, int):
        yield name, value - 1 if value else 1
    elif isinstance(value, str) and not value.startswith("0x"):
        yield name, value + "?"
    elif isinstance(value, str):
        yield name, "0x" + format(int(value, 16) ^ 0x100, f"0{len(value) - 2}x")
    elif isinstance(value, tuple):
        if value:
            first = mutations(f"{name}[0]" if is_dataclass(value[0]) else name, value[0])
            yield from ((label, (other, *value[1:])) for label, other in first)
            yield f"{name} longer", (*value, value[-1])
            yield f"{name} shorter", value[:-1]
    else:
        for field, part in vars(value).items():
            for label, other in mutations(f"{name}.{field}", part):
                change = {field: other}
                yield (
                    label,
                    value.model_copy(update=change)
                    if isinstance(value, BaseModel)
                    else replace(value, **change),
                )


def find_event(facts: TaskFacts, kind: type[ContractEvent]) -> int:
    """Return the index of the task's first event of a type."""
    events = (logged.event for logged in facts.events)
    return next(
        i for i, event in enumerate(events) if isinstance(event, kind) and applies_to_task(event, facts.task)
    )


def with_events(facts: TaskFacts, place: int, *events: ContractEvent) -> TaskFacts:
    """Return the facts with the event at index ``place`` replaced by ``events``."""
    new = (replace(facts.events[place], event=event) for event in events)
    return replace(facts, events=(*facts.events[:place], *new, *facts.events[place + 1 :]))


def mutate_event(facts: TaskFacts, kind: type[ContractEvent]) -> Iterator[tuple[str, TaskFacts]]:
    """Yield mutants of the first event of a type: each field changed, dropped, and doubled."""
    place = find_event(facts, kind)
    event, name = facts.events[place].event, kind.__name__
    yield from ((label, with_events(facts, place, other)) for label, other in mutations(name, event))
    yield f"{name} dropped", with_events(facts, place)
    yield f"{name} doubled", with_events(facts, place, event, event)


def mutate_views(facts: TaskFacts, *numbers: int) -> Iterator[tuple[str, TaskFacts]]:
    """Yield mutants of each field of the task, the given rounds, and one result of every other view."""
    yield from ((label, replace(facts, view=other)) for label, other in mutations("Lens.taskOf", facts.view))
    for number in numbers:
        for label, other in mutations("Lens.roundOf", facts.rounds[number]):
            yield label, replace(facts, rounds={**facts.rounds, number: other})
    for call in {call.function: call for call in facts.view_results}.values():
        # Burnt fines stay in the treasury, so a slightly lower balance would be plausible.
        changed = (
            [(str(call), 1)]
            if call.function == "balanceOf"
            else mutations(str(call), facts.view_results[call])
        )
        yield from (
            (label, replace(facts, view_results={**facts.view_results, call: other}))
            for label, other in changed
        )
