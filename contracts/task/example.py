"""A made-up record that shows people what a task is about; no model is trained on it."""

from typing import Annotated

from pydantic import StringConstraints

from contracts.part import SpecModel
from contracts.task.data import ChatData, ChoicesData

_Text = Annotated[str, StringConstraints(max_length=10_000, pattern=r"\S")]


class ExampleRecord(SpecModel):
    """A record's text or question, and its answer: for choices a label. All networks read it."""

    text: _Text
    completion: _Text


def example_parts(data: ChatData | ChoicesData, example: ExampleRecord) -> list[tuple[str, bool]]:
    """The record's texts in the trainer's order, each with whether it is learnt.

    What the base model's chat template puts around them is left out: only its tokenizer knows that.
    """
    prompt, completion = example.text, example.completion
    if isinstance(data, ChoicesData):
        prompt, completion = (
            data.prompt.replace("{text}", prompt),
            data.completions[data.labels.index(completion)],
        )
    system = [] if data.system is None else [(data.system, False)]
    return [*system, (prompt, False), (completion, True)]
