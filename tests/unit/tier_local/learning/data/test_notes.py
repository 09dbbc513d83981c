"""Sets of labels, notes in several rows, markup, and texts in exported files."""

import csv
import io

import pytest
from markdown_it import MarkdownIt

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import format_csv
from tier_local.learning.data.notes import review_notes
from tier_local.learning.data.tables import open_tables
from tier_local.learning.kinds.language.layouts import ConversationLayout
from tier_local.learning.kinds.model_card import escape_markdown


def read_sets(*rows):
    (file,) = open_tables([dict(zip(("mrn", "text", "dx"), row, strict=True)) for row in rows])
    layout = ConversationLayout.detect(file, {"prompt": "text", "labels": "dx"})
    return [layout.parse_row(row.require_fields()).turns[-1]["content"] for row in layout.read(file)]


def test_commas_separate_labels_only_where_nothing_else_does():
    assert read_sets((1, "a", "I10, E11"), (2, "b", "J44")) == ["E11; I10", "J44"]
    assert read_sets((1, "a", "Gout|Diabetes, type 2"), (2, "b", "Pain, chronic")) == [
        "Diabetes, type 2; Gout",
        "Pain, chronic",
    ]


def test_one_row_for_each_label_gives_each_patients_whole_set():
    rows = [(1, "a", "Pain, chronic"), (2, "a", "I10"), ("001", "a", "E11"), (1, "b", "J44"), (1, "a", None)]
    assert read_sets(*rows) == ["E11; Pain, chronic", "I10", "J44"]


def test_numbered_labels_of_a_note_are_not_its_parts():
    rows = [
        {"mrn": 1, "note_id": 7, "seq_num": at, "text": "a note", "dx": label}
        for at, label in enumerate(["Heart failure", "Acute gout"])
    ]
    layout = ConversationLayout.detect(*open_tables(rows), {"prompt": "text", "labels": "dx"})
    assert layout.label_sets.merged == {1: ["Acute gout", "Heart failure"]}


def test_a_note_in_several_rows_is_refused():
    def detect(*notes):
        rows = [
            {"mrn": 1, "NOTE_ID": note, "LINE": at, "text": f"part {at}"} for at, note in enumerate(notes)
        ]
        return ConversationLayout.detect(*open_tables(rows), {"note": "text"})

    assert detect(7, 8).columns["note"] == ("text",)
    with pytest.raises(InvalidInputError, match="several rows"):
        detect(7, 8, 7)


@pytest.mark.parametrize(
    ("columns", "outcome"),
    [
        ({"line": (1, 2)}, "refused"),
        ({"befund_nr": (7, 7), "Zeile": (1, 2)}, "refused"),
        ({"note_id": (7, 7), "row_num": (1, 2)}, "refused"),
        ({"note_id": (7, 7)}, "warned"),
        ({"mrn": (1, None)}, "warned"),
        ({"note_id": (7, 8), "row_id": (1, 2)}, "clean"),
        ({"seq": (1, 2)}, "clean"),
        ({"part": ("chest", "knee")}, "clean"),
    ],
)
def test_other_forms_of_a_note_in_several_rows_are_named(columns, outcome):
    rows = [
        {"mrn": 1, "text": text} | {name: cells[at] for name, cells in columns.items()}
        for at, text in enumerate(["cough for three days and no", "fever or pain"])
    ]
    (file,) = open_tables(rows)
    if outcome == "refused":
        with pytest.raises(InvalidInputError, match="several rows"):
            ConversationLayout.detect(file, {"note": "text"})
    else:
        warnings = review_notes(file, ConversationLayout.detect(file, {"note": "text"}), learns_words=True)
        assert ["spread over rows" in each for each in warnings] == [True] * (outcome == "warned")


@pytest.mark.parametrize(
    ("text", "named"),
    [
        (r"{\rtf1\ansi cough\par}", ["RTF"]),
        ("<p>cough</p>", ["HTML"]),
        ("NA", ["NA"]),
        ("K <3.5 and Na >150, <PERSON> said", []),
    ],
)
def test_markup_and_frequent_na_are_reported(text, named):
    (file,) = open_tables(
        [{"prompt": "Why?", "completion": each, "unused": "<br>"} for each in (text, "So.")]
    )
    warnings = review_notes(file, ConversationLayout.detect(file, {}), learns_words=True)
    assert [word for each in warnings for word in ("RTF", "HTML", "NA") if word in each] == named


def test_no_cell_or_name_in_exported_csv_starts_a_formula():
    text = format_csv([{"=a": "high\r=1+1"}, {"=a": "=1", "b": 2}])
    assert list(csv.reader(io.StringIO(text, newline=""))) == [["'=a", "b"], ["high\r=1+1", ""], ["'=1", "2"]]


@pytest.mark.parametrize("text", ["HLA-B*15:02, HLA-B*57:01", "_a_ b_c __d__", "&lt; ~~e~~"])
def test_a_model_card_shows_a_label_as_it_is(text):
    (inline,) = MarkdownIt().enable("strikethrough").parseInline(escape_markdown(text))
    assert [(each.type, each.content) for each in inline.children] == [("text", text)]
