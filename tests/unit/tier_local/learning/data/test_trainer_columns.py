"""The columns, types and validation records that a plugin's trainer gets."""

import json
from pathlib import Path
from typing import Any

import pytest

from contracts.task.data import ChatData, ModuleData
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import InvalidRecordError, Record, RecordReader
from tier_local.learning.data.tables import open_tables
from tier_local.learning.data.trainer_columns import format_for_trainer, infer_column_types, select_validation
from tier_local.learning.kinds.language.layouts import ConversationLayout

ALPACA = {"instruction": "Sum up.", "input": "", "output": "Fine.", "mrn": "7", "ward": "B"}


def pass_on(drafted: dict[str, Any], row: dict[str, Any], **named: str) -> dict[str, Any]:
    """Return a hospital's row as the trainer of a task that was drafted from another row gets it."""
    roles = ConversationLayout.detect(*open_tables([drafted]), {}).trainer_roles
    data = ChatData(kind="chat", max_tokens=9, trainer_roles=roles)
    layout = ConversationLayout.detect(*open_tables([row]), named)
    line = layout.add_trainer_columns(layout.parse_row(row).to_json_line(data), row, roles)
    return format_for_trainer(RecordReader(data).record(line), data)


def test_a_language_tasks_columns_keep_their_names_without_the_patient_and_unused_ones() -> None:
    assert pass_on(ALPACA, ALPACA) == {"instruction": "Sum up.", "input": "", "output": "Fine."}
    turns = [{"from": "human", "value": "a"}, {"from": "gpt", "value": "b"}]
    row = {"conversations": [each | {"author": "Dr. X"} for each in turns]}
    assert pass_on(row, row) == {"conversations": turns}


def test_a_hospitals_own_names_become_the_authors() -> None:
    row = {"frage": "a", "antwort": "b"}
    drafted = {"input": "x", "output": "y"}
    assert pass_on(drafted, row, prompt="frage", completion="antwort") == {"input": "a", "output": "b"}
    with pytest.raises(InvalidRecordError):
        pass_on(ALPACA, row, prompt="frage", completion="antwort")


def test_records_that_were_registered_without_the_columns_are_refused() -> None:
    with pytest.raises(InvalidInputError):
        format_for_trainer(Record((), 0), ChatData(kind="chat", max_tokens=9, trainer_roles={"q": "prompt"}))


def test_cells_get_the_types_of_the_authors_file(tmp_path: Path) -> None:
    (file := tmp_path / "a.csv").write_text("dose,code,ok,label\n1.5,007,True,1\nNA,12,False,0\n")
    types = infer_column_types(*open_tables(file), ["dose", "code", "ok", "label"])
    assert types == {"dose": "number", "ok": "boolean", "label": "integer"}
    assert infer_column_types(*open_tables([{"a": "1", "b": 1}]), "ab") == {"b": "integer"}
    fields = {"dose": "high", "code": "007", "ok": "true", "v.0": 1, "v.1": 2, "label": "1", "other": 3}
    data = ModuleData(kind="own", inputs=tuple(fields)[:5], target="label", trainer_types=types)
    assert json.dumps(format_for_trainer(Record((), 0, None, fields), data)) == json.dumps(
        {"dose": None, "code": "007", "ok": True, "v": [1, 2], "label": 1}
    )


def test_validation_takes_whole_patients_whatever_the_order() -> None:
    records = [Record((), 0, bytes([number // 2]), {"a": number}) for number in range(40)]
    flags = select_validation(records)
    assert sum(flags) == 4
    assert flags[::2] == flags[1::2]
    assert select_validation(records[::-1]) == flags[::-1]
    assert not any(select_validation(records[:2]))
