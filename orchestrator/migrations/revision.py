"""Reads and checks a database's schema revision."""

import re
from importlib.resources import files

from sqlalchemy import Connection, inspect, text

from collegium.common.database.engine import open_engine

_MIGRATION = re.compile(r"(\d{4})_\w+\.py")


class UnknownSchemaError(Exception):
    """This version has no migration path from the database's revision."""


def revisions() -> list[str]:
    """Return the revision IDs of the hub's Alembic migration scripts, oldest first."""
    names = (script.name for script in (files("orchestrator.migrations") / "versions").iterdir())
    return sorted(found[1] for name in names if (found := _MIGRATION.fullmatch(name)))


def read_revision(connection: Connection) -> str | None:
    """Return a database's Alembic schema revision, or None if it has no schema yet.

    Raises:
        UnknownSchemaError: The revision is too old, or newer than this version.
    """
    if not inspect(connection).has_table("alembic_version"):
        return None
    revision: str | None = connection.scalar(text("SELECT version_num FROM alembic_version"))
    known = revisions()
    if revision is None or revision in known:
        return revision
    if revision < known[0]:
        raise UnknownSchemaError(
            f"the database has revision {revision}, from before release 0.2.0; "
            "run `collegium hub upgrade` with that release first"
        )
    raise UnknownSchemaError(
        f"the database has revision {revision}, and this version knows none after {known[-1]}; "
        "install the version that migrated it"
    )


def is_migrated(database_url: str) -> bool:
    """Connect to the database and return whether it has this version's schema.

    Raises:
        UnknownSchemaError: Its revision is too old to migrate, or newer than this version.
    """
    engine = open_engine(database_url)
    try:
        with engine.connect() as connection:
            return read_revision(connection) == revisions()[-1]
    finally:
        engine.dispose()
