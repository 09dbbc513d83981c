"""A draft reports the faults of the file and the options before it fetches a model."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

import collegium
from tests.integration.tier_local.learning.kinds.language.test_extraction import draft
from tests.support.dicom_files import make_dicom
from tier_local.common.errors import InvalidInputError

ROWS = [{"input": f"Note {at}", "output": f"Summary {at}"} for at in range(12)]
FRAMES = make_dicom(0, np.zeros((3, 16, 16), np.uint8))


@pytest.mark.parametrize(
    ("rows", "options", "expected"),
    [
        (ROWS[:3], {"options": {"max_token": 5}}, r"(?s)only 3 patient.*max_token"),
        ([row | {"output": ""} for row in ROWS], {}, "no record is usable"),
        ([row | {"scan": "gone.png"} for row in ROWS], {"image": "scan"}, "no such file"),
        ([row | {"scan": FRAMES} for row in ROWS], {"image": "scan"}, "(?s)PatientID.*no image.*frame"),
        (ROWS, {"precision": "fp16"}, "float16"),
        (ROWS, {"rounds": 0}, "rounds"),
        (ROWS, {"epsilon": 0}, "epsilon"),
        (ROWS, {"delta": 0.5}, "delta"),
        ([row | {"system": "Own."} for row in ROWS], {"system": "Mine."}, "--system"),
        ([{"Clinical Note": "a", "Gold text": "b"}], {}, "Clinical Note, Gold text"),
    ],
)
def test_a_fault_is_found_without_the_model(
    tmp_path: Path, rows: list[dict[str, Any]], options: dict[str, Any], expected: str
) -> None:
    with pytest.raises(InvalidInputError, match=expected):
        collegium.draft(rows, "folder:absent", model_cache=tmp_path, one_row_per_person=True, **options)


def test_records_that_keep_their_own_instruction_are_counted(tmp_path: Path) -> None:
    warnings: list[str] = []
    draft(tmp_path, [*ROWS, ROWS[0] | {"system": "Own."}], system="Mine.", warn=warnings.append)
    assert any("8% of the records" in each and "--system" in each for each in warnings)
