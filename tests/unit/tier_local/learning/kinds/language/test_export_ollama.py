"""Go templates for the chat templates that `tests/serving` does not give to Ollama."""

import pytest

from tests.support.chat_tokenizer import CHATML, NO_SYSTEM, make_tokenizer
from tier_local.learning.kinds.language.export_ollama import build_go_template

NUMBERED = "{% for message in messages %}{{ loop.index }}. {{ message.content }}{% endfor %}"


@pytest.mark.parametrize(
    ("template", "refused"), [(CHATML, 0), (NO_SYSTEM, 1), (NUMBERED, 1), ("{{ messages[-1].content }}", 2)]
)
def test_a_role_that_cannot_be_rendered_as_in_training_is_refused(template: str, refused: int) -> None:
    assert str(build_go_template(make_tokenizer(template))).count("{{ template ") == refused


def test_a_template_that_repeats_the_prompt_has_no_equivalent() -> None:
    assert build_go_template(make_tokenizer("{{ messages[0].content * 2 }}")) is None
