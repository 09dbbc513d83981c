"""A synthetic sample record that illustrates a task. It is never trained on."""

from typing import Annotated

from pydantic import StringConstraints

from contracts.spec_model import SpecModel
from contracts.task.data import ChoicesData, Data, TextData, require_language_data

_Text = Annotated[str, StringConstraints(max_length=10_000, pattern=r"\S")]


class ExampleRecord(SpecModel):
    """A sample input and its completion (a label, for ``choices``). Visible to all networks."""

    text: _Text
    completion: _Text


def example_parts(data: Data, example: ExampleRecord) -> list[tuple[str, bool]]:
    """Split a task's synthetic example record into the text segments that the trainer would see.

    The chat template's markup is omitted, because it needs the tokenizer.

    Returns:
        ``(text, is_in_loss)`` pairs in order: the system message if any, the prompt, the completion.
    """
    data = require_language_data(data)
    prompt, completion = example.text, example.completion
    if isinstance(data, ChoicesData):
        prompt, completion = (
            data.prompt.replace("{text}", prompt),
            data.completions[data.labels.index(completion)],
        )
    system = [] if data.system is None else [(data.system, False)]
    return [*system, (prompt, isinstance(data, TextData)), (completion, True)]
