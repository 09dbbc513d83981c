"""Consistent database dumps and restores, with SQLite's backup API or ``pg_dump`` and ``pg_restore``."""

import os
import shutil
import sqlite3
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from io import BufferedRandom
from typing import IO

from sqlalchemy import MetaData, make_url

from collegium.common.cli.output import CommandError
from collegium.common.database.engine import open_engine
from collegium.common.system.files import PARTIAL_PREFIX, atomic_writer
from collegium.common.system.privileges import acting_as
from deploy.hub.folders import sqlite_file
from orchestrator.cli.system_users import become, find_service_user
from orchestrator.settings import Settings

_TIMEOUT_S = 6 * 3600.0


def dump_file_name(settings: Settings) -> str:
    """Return the file name of the database dump in a backup, which differs for PostgreSQL and SQLite."""
    return "database.pgdump" if sqlite_file(settings) is None else "database.sqlite3"


@contextmanager
def dump_database(settings: Settings) -> Iterator[BufferedRandom]:
    """Yield a snapshot of the database, in a temporary file without a name. The hub may keep running.

    Raises:
        CommandError: The dump failed, or ``pg_dump`` is missing.
    """
    descriptor, name = tempfile.mkstemp(prefix=PARTIAL_PREFIX, dir=settings.state_folder)
    with open(descriptor, "r+b") as dump:
        try:
            with closing(sqlite3.connect(name)) as target:
                # No journal: SQLite would need the file's name for it.
                target.execute("PRAGMA journal_mode = OFF")
                # While it is still empty, so that a killed process leaves no plaintext behind.
                os.unlink(name)
                if (file := sqlite_file(settings)) is None:
                    _run_postgresql_tool(settings, "pg_dump", "--format=custom", stdout=dump)
                else:
                    with acting_as(find_service_user(settings)), closing(sqlite3.connect(file)) as source:
                        source.backup(target)
        except sqlite3.Error as error:
            raise CommandError(
                f"the database cannot be copied to {settings.state_folder}: {error}"
            ) from error
        dump.seek(0)
        yield dump


def restore_database(settings: Settings, dump: IO[bytes]) -> None:
    """Replace the database's entire contents with ``dump``.

    Raises:
        CommandError: ``pg_restore`` failed or is missing.
    """
    if (file := sqlite_file(settings)) is None:
        _run_postgresql_tool(settings, "pg_restore", "--version", stdout=None)
        _drop_tables(settings)
        _run_postgresql_tool(
            settings, "pg_restore", "--single-transaction", "--no-owner", "--no-acl", stdin=dump
        )
        return
    with acting_as(find_service_user(settings)), atomic_writer(file, is_private=True) as target:
        shutil.copyfileobj(dump, target)
        for suffix in ("-wal", "-shm"):
            file.with_name(file.name + suffix).unlink(missing_ok=True)


def _drop_tables(settings: Settings) -> None:
    """Drop all tables, including those of a later version that the dump does not contain."""
    engine, tables = open_engine(settings.database_url, no_timeout=True), MetaData()
    try:
        with acting_as(find_service_user(settings)), engine.begin() as connection:
            tables.reflect(connection)
            tables.drop_all(connection)
    finally:
        engine.dispose()


def _run_postgresql_tool(
    settings: Settings,
    program: str,
    *options: str,
    stdin: IO[bytes] | None = None,
    stdout: IO[bytes] | None = None,
) -> None:
    if shutil.which(program) is None:
        raise CommandError(f"{program} is missing: apt-get install postgresql-client")
    url = make_url(settings.database_url)
    # Command lines are visible to all users, so pass the password in the environment.
    address = url._replace(drivername="postgresql", password=None).render_as_string()
    result = subprocess.run(
        [program, *options, "--no-password", f"--dbname={address}"],
        env=None if url.password is None else os.environ | {"PGPASSWORD": url.password},
        preexec_fn=partial(become, find_service_user(settings)),
        stdin=stdin or subprocess.DEVNULL,
        stdout=stdout or subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        timeout=_TIMEOUT_S,
    )
    if result.returncode:
        raise CommandError(" ".join(result.stderr.split())[:500], code="database")
