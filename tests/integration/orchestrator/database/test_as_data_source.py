"""A hospital's SQL source, on the two databases that the hub's tests have."""

from pathlib import Path

import pytest

from tests.support.databases import Databases, all_rows
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.readers.sql import URL_VARIABLE
from tier_local.learning.data.row_files import RowFile


@pytest.mark.both_databases
def test_a_query_only_reads(tmp_path: Path, databases: Databases, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(URL_VARIABLE, url := databases.empty(tmp_path))
    (file := tmp_path / "query.sql").write_text("SELECT 7 AS person_id, 1.5 AS dose, '5% :x' AS note;\n")
    assert [row.fields for row in RowFile.detect(file).rows()] == [
        {"person_id": 7, "dose": 1.5, "note": "5% :x"}
    ]
    file.write_text("CREATE TABLE copy AS SELECT 1 AS one")
    with pytest.raises(InvalidInputError):
        list(RowFile.detect(file).rows())
    assert all_rows(url) == {}
