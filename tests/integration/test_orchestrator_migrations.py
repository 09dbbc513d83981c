"""Migrations make the schema of the models, and leave a database of another version alone."""

import json
from pathlib import Path

import pytest
from alembic import command
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.script import ScriptDirectory
from sqlalchemy import inspect
from typer.testing import CliRunner

from orchestrator.cli import app
from orchestrator.database.engine import open_engine
from orchestrator.database.migrate import alembic_config, migrate
from orchestrator.database.models import Base
from orchestrator.database.revision import is_migrated
from tests.integration.databases import Databases, all_rows


def test_up_gives_the_schema_of_the_models_and_down_leaves_nothing(
    tmp_path: Path, databases: Databases
) -> None:
    url, config = databases.empty(tmp_path / "folder/made/on/the/way"), alembic_config()
    assert not is_migrated(url)
    assert migrate(url) == migrate(url) == ScriptDirectory.from_config(config).get_current_head()
    assert is_migrated(url)
    engine = open_engine(url)
    with engine.begin() as connection:
        context = MigrationContext.configure(connection, opts={"compare_type": True})
        assert compare_metadata(context, Base.metadata) == []
        config.attributes["connection"] = connection
        command.downgrade(config, "base")
        assert inspect(connection).get_table_names() == ["alembic_version"]
    engine.dispose()
    assert not is_migrated(url)


@pytest.mark.parametrize(
    ("revision", "advice"), [("0001", "name an empty one"), ("9999", "install the version that migrated it")]
)
def test_a_database_of_an_unknown_revision_is_refused(
    tmp_path: Path, databases: Databases, revision: str, advice: str
) -> None:
    url = databases.empty(tmp_path)
    engine = open_engine(url)
    with engine.begin() as connection:
        connection.exec_driver_sql(f"CREATE TABLE alembic_version AS SELECT '{revision}' AS version_num")
    engine.dispose()
    for arguments in (["migrate"], ["projection", "check"]):
        done = CliRunner().invoke(app, [*arguments, "--json"], env={"COLLEGIUM_DATABASE_URL": url})
        error = json.loads(done.stdout)["error"]
        assert (done.exit_code, error["code"]) == (2, "unknown_schema")
        assert advice in error["message"]
    assert all_rows(url) == {"alembic_version": [(revision,)]}
