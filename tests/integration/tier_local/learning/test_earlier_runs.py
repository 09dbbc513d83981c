"""The saved LoRA run of every release predicts as it did."""

import json

import pytest

from collegium import Run
from tests.formats.archives import ARCHIVES, ROWS, draft_language_task
from tests.formats.saved_states import FACTS_FILE


@pytest.mark.parametrize("saved", sorted(ARCHIVES.iterdir()), ids=lambda folder: folder.name)
def test_predictions_are_unchanged(saved, tmp_path):
    draft_language_task(tmp_path)
    found = Run.load(saved / "run", tmp_path / "models").predict(ROWS[:5])
    for row, expected in zip(found, json.loads((saved / FACTS_FILE).read_text())["predictions"], strict=True):
        assert {name: row[name] for name in expected} == pytest.approx(expected, abs=1e-4)
