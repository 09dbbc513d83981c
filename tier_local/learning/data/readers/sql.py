"""A SQL query as a data source. The database's URL comes from the environment, so no file has a password."""

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import sqlalchemy
from sqlalchemy.exc import DBAPIError, SQLAlchemyError

from contracts.sanitize import sanitize_excerpt
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import read_user_text

URL_VARIABLE = "COLLEGIUM_SOURCE_URL"
_MAX_QUERY_BYTES = 1 << 20
_READ_ONLY = {
    "sqlite": "PRAGMA query_only = ON",
    **dict.fromkeys(("postgresql", "mysql", "mariadb", "oracle"), "SET TRANSACTION READ ONLY"),
}

_ABOUT_THE_QUERY = re.compile(
    r"no such (table|column|function)|ambiguous column|incomplete input|attempt to write a readonly"  # SQLite
    r'|near ".*": syntax error|unrecognized token'
    r"|syntax error at|(relation|column|function) .* does not exist|permission denied for"  # PostgreSQL
    r"|cannot execute [A-Z ]+ in a read-only"
    r"|\((1054|1064|1142|1146), "  # MySQL
)
"""The starts of messages that name only parts of the query. Any other may quote a cell."""


def run_query(file: Path) -> Iterator[dict[str, Any]]:
    """Run the query in a file, and stream its rows. The transaction is never committed.

    Raises:
        InvalidInputError: The URL is missing or invalid, its driver is not installed, or the query fails.
    """
    query = read_user_text(file, "the query", _MAX_QUERY_BYTES)
    try:
        engine = sqlalchemy.create_engine(os.environ[URL_VARIABLE], poolclass=sqlalchemy.NullPool)
    except ImportError as error:
        raise InvalidInputError(f"install the database's driver, {error.name}, next to Collegium") from error
    except (KeyError, SQLAlchemyError, ValueError):
        # The cause could quote the password.
        raise InvalidInputError(
            f"set {URL_VARIABLE} to a SQLAlchemy URL, such as postgresql+psycopg://reader@host/omop"
        ) from None
    is_connected = False
    try:
        with engine.connect() as connection:
            is_connected = True
            if statement := _READ_ONLY.get(engine.dialect.name):
                connection.exec_driver_sql(statement)
            result = connection.execution_options(stream_results=True, no_parameters=True).exec_driver_sql(
                query
            )
            if len(set(result.keys())) < len(result.keys()):
                raise InvalidInputError(f"{file}: two columns have the same name; rename one with AS")
            yield from map(dict, result.mappings())
    except SQLAlchemyError as error:
        cause = error.orig if isinstance(error, DBAPIError) else error
        reason = str(cause).partition("\n")[0]
        if is_connected and isinstance(error, DBAPIError) and not _ABOUT_THE_QUERY.match(reason):
            raise InvalidInputError(
                f"{file}: the query failed with {type(cause).__name__}. The database's message may quote a "
                "record: run the query in the database's own client to see it"
            ) from None
        raise InvalidInputError(f"{file}: {sanitize_excerpt(reason)}") from None
