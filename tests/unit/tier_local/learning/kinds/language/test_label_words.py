"""A drafted classifier has one token for each label."""

from pathlib import Path

import pytest

import collegium
from contracts.task.data import ChoicesData
from deploy.demo import random_llama
from tests.support.chat_tokenizer import make_tokenizer
from tier_local.learning.kinds.language.encoding import Encoder
from tier_local.learning.kinds.language.label_words import shorten_labels


def encode(*labels: str, **keys: object) -> Encoder:
    tokenizer = make_tokenizer()
    tokenizer.add_tokens(["fever", "pneum"])
    return Encoder(tokenizer, ChoicesData(kind="choices", labels=labels, max_tokens=99, **keys))


@pytest.mark.parametrize(
    ("labels", "words"),
    [
        (("fever", "x"), ("fever", "x")),
        (("fever", "pneumonia"), ("fever", "pneum")),
        (("asthma", "heart attack", "heart block"), ("a", "A", "B")),
        (("Asthma", "fever", "feverish"), ("A", "fever", "B")),
        (("A", "AB", "b", "O"), ("A", "C", "b", "O")),
        (("1", "10", "Ödem"), ("1", "A", "B")),
    ],
)
def test_a_label_gets_its_first_token_or_a_letter(labels: tuple[str, ...], words: tuple[str, ...]) -> None:
    encoder = shorten_labels(encode(*labels))
    assert encoder.data.completions == words
    assert set(map(len, encoder.label_token_ids)) == {1}


def test_a_continued_task_keeps_its_words_and_only_new_labels_get_one() -> None:
    earlier = encode("ab", "ac", "ad", label_words={"ab": "A", "ac": "B"})
    assert shorten_labels(earlier, ("ab", "ac")).data.completions == ("A", "B", "a")
    whole = encode("ab", "ac")
    assert shorten_labels(whole, ("ab", "ac")) is whole


def test_labels_stay_whole_if_the_vocabulary_has_too_few_codes() -> None:
    encoder = encode(*(f"J{number}" for number in range(60)))
    assert shorten_labels(encoder) is encoder


def test_a_draft_explains_its_letters_in_the_prompt(tmp_path: Path) -> None:
    random_llama.write(tmp_path / "base")
    rows = [{"text": f"Note {number}", "label": ("grade 1", "grade 2")[number % 2]} for number in range(40)]
    options = {"private": False, "one_row_per_person": True, "model_cache": tmp_path / "cache"}
    data = collegium.draft(rows, tmp_path / "base", **options).settings["data"]
    assert data["label_words"] == {"grade 1": "A", "grade 2": "B"}
    assert data["prompt"].endswith("Write A for grade 1, B for grade 2.")
