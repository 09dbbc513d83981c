"""Migrations produce the models' schema and leave a database of another version untouched."""

import json
from hashlib import sha256
from pathlib import Path

import pytest
from alembic import command
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.script import ScriptDirectory
from sqlalchemy import insert, select
from sqlalchemy.dialects import postgresql
from sqlalchemy.schema import CreateIndex, CreateTable
from typer.testing import CliRunner

from collegium.cli.main import app
from collegium.common.database.engine import open_engine
from contracts.digests import ZERO_DIGEST
from contracts.validation.results import Validation
from orchestrator.database.tables import all_tables
from orchestrator.migrations.migrate import alembic_config, migrate
from orchestrator.migrations.revision import UnknownSchemaError, is_migrated, revisions
from orchestrator.models.tables import ValidationRecord, ValidationReport
from tests.formats.saved_states import load_folder
from tests.formats.schemas import STATES
from tests.support.databases import Databases, all_rows
from tests.support.validation_reports import build_report

SCHEMAS = {
    "0113": "e38982198cf07653",
    "0114": "66c99319e49cb5d1",
    "0115": "66c99319e49cb5d1",
    "0116": "6379285e134e3d0d",
    "0117": "da58747d3d809be0",
    "0118": "a7ea0e54f32e8592",
}
"""Schema digests by revision. A released digest never changes: add a migration and a new entry."""


def test_an_empty_database_gets_the_schema_of_the_models(tmp_path: Path, databases: Databases) -> None:
    url, config = databases.empty(tmp_path / "folder/made/on/the/way"), alembic_config()
    assert not is_migrated(url)
    assert migrate(url) == migrate(url) == ScriptDirectory.from_config(config).get_current_head()
    assert is_migrated(url)
    engine = open_engine(url)
    with engine.begin() as connection:
        context = MigrationContext.configure(connection, opts={"compare_type": True})
        assert compare_metadata(context, all_tables()) == []
    engine.dispose()


@pytest.mark.parametrize(
    ("revision", "advice"), [("0112", "collegium hub upgrade"), ("9999", "install the version")]
)
def test_a_database_of_an_unknown_revision_is_refused(
    tmp_path: Path, databases: Databases, revision: str, advice: str
) -> None:
    url = databases.empty(tmp_path)
    engine = open_engine(url)
    with engine.begin() as connection:
        connection.exec_driver_sql(f"CREATE TABLE alembic_version AS SELECT '{revision}' AS version_num")
    engine.dispose()
    with pytest.raises(UnknownSchemaError, match=advice):
        migrate(url)
    done = CliRunner().invoke(app, ["hub", "projection", "--json"], env={"COLLEGIUM_DATABASE_URL": url})
    error = json.loads(done.stdout)["error"]
    assert (done.exit_code, error["code"]) == (2, "unknown_schema")
    assert advice in error["message"]
    assert all_rows(url) == {"alembic_version": [(revision,)]}


def test_no_table_changes_without_a_migration() -> None:
    tables = all_tables().tables.values()
    parts = [*map(CreateTable, tables), *(CreateIndex(index) for table in tables for index in table.indexes)]
    schema = sorted(" ".join(str(part.compile(dialect=postgresql.dialect())).split()) for part in parts)
    assert sha256(str(schema).encode()).hexdigest()[:16] == SCHEMAS[revisions()[-1]]


def test_first_release_is_migrated_to_the_schema_of_the_models(tmp_path: Path) -> None:
    url = f"sqlite:///{load_folder(STATES / '0.2.0/hub/database', tmp_path)}/hub.sqlite3"
    engine = open_engine(url)
    migrate(url)
    with engine.begin() as connection:
        assert compare_metadata(MigrationContext.configure(connection), all_tables()) == []
    engine.dispose()


def test_a_recalibrated_validation_is_computed_again(tmp_path: Path, databases: Databases) -> None:
    url, config, key = databases.empty(tmp_path), alembic_config(), {"task": 1, "model_digest": ZERO_DIGEST}
    report = build_report(ZERO_DIGEST, ZERO_DIGEST)
    stored = report.model_dump()
    stored["statistics"]["heldout"] = stored["statistics"]["test"]
    migrate(url)
    engine = open_engine(url)
    with engine.begin() as connection:
        config.attributes["connection"] = connection
        command.stamp(config, "0114")
        for table in ("work_evidence", "task_starts", "quality_alerts"):
            all_tables().tables[table].drop(connection)
        connection.exec_driver_sql("ALTER TABLE spec_metadata DROP COLUMN probes_digest")
        connection.exec_driver_sql("ALTER TABLE round_aggregates DROP COLUMN voter_metric")
        connection.exec_driver_sql("ALTER TABLE contacts DROP COLUMN unnamed_sites")
        row = {"node": "north", "report_digest": ZERO_DIGEST, "report": json.dumps(stored)}
        connection.execute(insert(ValidationReport).values(key | row))
        row = {"report_digests": {}, "summary": {}, "result": '{"recalibration": {"intercept": -9}}'}
        connection.execute(insert(ValidationRecord).values(key | row))
    migrate(url)
    with engine.begin() as connection:
        summary, result = connection.execute(select(ValidationRecord.summary, ValidationRecord.result)).one()
    engine.dispose()
    assert Validation.model_validate_json(result) == Validation.combine({"north": report})
    assert summary["nodes"] == ["north"]


def test_every_table_is_defined_in_a_tables_module() -> None:
    files = [*Path("orchestrator").glob("*/*.py"), *Path("orchestrator").glob("*/*/*.py")]
    assert {file.name for file in files if "__tablename__" in file.read_text()} == {"tables.py"}
