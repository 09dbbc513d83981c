"""The pool of test databases resets a database before the next test gets it."""

import pytest
from sqlalchemy import create_engine, text

from orchestrator.database import connect_database
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from tests.support.databases import all_rows
from tests.support.postgresql_pool import DatabasePool


def test_returned_database_is_emptied_and_its_sequences_are_reset(postgresql_pool: DatabasePool) -> None:
    url = postgresql_pool.server.url(name := postgresql_pool.take())
    fresh = all_rows(url)
    database = connect_database(url)
    for _ in range(2):
        with database.write() as unit:
            unit[StreamRepository].append(Announcement("something"), 0)
        # A connection that is still open does not keep the database from the next test.
        postgresql_pool.give_back(name)
        assert postgresql_pool.take() == name
        assert all_rows(url) == fresh
    database.close()
    with (again := connect_database(url)).write() as unit:
        unit[StreamRepository].append(Announcement("something"), 0)
        assert unit[StreamRepository].last_id() == 1
    again.close()
    postgresql_pool.give_back(name)


@pytest.mark.parametrize(
    "change",
    [
        "ALTER TABLE outbox ADD COLUMN more INT",
        "DROP TABLE api_tokens CASCADE",
        "CREATE TABLE kept (number INT)",
        "ALTER TABLE outbox DROP CONSTRAINT uq_outbox_key",
        "UPDATE alembic_version SET version_num = '0001'",
    ],
)
def test_database_with_a_changed_schema_is_not_reused(postgresql_pool: DatabasePool, change: str) -> None:
    engine = create_engine(postgresql_pool.server.url(name := postgresql_pool.take()))
    with engine.begin() as connection:
        connection.execute(text(change))
    engine.dispose()
    postgresql_pool.give_back(name)
    assert postgresql_pool.take() != name
