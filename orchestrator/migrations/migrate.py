"""Creates or upgrades the database schema."""

from alembic import command
from alembic.config import Config
from sqlalchemy.orm import Session

from collegium.common.database.engine import open_engine, with_write_lock
from contracts.audit.log import AuditEntry
from orchestrator.audit.queries import AuditRepository
from orchestrator.database.tables import all_tables
from orchestrator.migrations.revision import read_revision, revisions

_SCRIPTS = "orchestrator:migrations"


def migrate(database_url: str, entry: AuditEntry | None = None) -> str:
    """Create the tables in an empty database, or apply the pending migrations.

    Args:
        database_url: SQLAlchemy URL of the database.
        entry: Audit entry to write in the same transaction, if the schema changes.

    Returns:
        The database's new revision.

    Raises:
        UnknownSchemaError: The database has a revision that this version does not know.
    """
    engine = open_engine(database_url, no_timeout=True)
    try:
        # The write lock serialises concurrent migrations.
        with with_write_lock(engine).connect() as connection:
            config = alembic_config()
            config.attributes["connection"] = connection
            before, after = read_revision(connection), revisions()[-1]
            if before is None:
                all_tables().create_all(connection, checkfirst=False)
                command.stamp(config, after)
            else:
                command.upgrade(config, after)
            if entry is not None and after != before:
                with Session(connection, join_transaction_mode="control_fully") as session:
                    AuditRepository(session).append(entry)
                    session.commit()
            connection.commit()
            return after
    finally:
        engine.dispose()


def alembic_config() -> Config:
    """Return Alembic's configuration. Its commands also need `attributes["connection"]`."""
    config = Config()
    config.set_main_option("script_location", _SCRIPTS)
    return config
