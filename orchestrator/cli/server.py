"""The API's process, and the settings helpers for commands that run on the hub's machine."""

import os
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, TypeVar

import click
import typer

from collegium.common.cli.output import CommandError, bad_input
from collegium.common.system.garbage_collection import restore_full_collections
from collegium.common.system.privileges import acting_as

if TYPE_CHECKING:
    from orchestrator.settings import Settings

_SHUTDOWN_TIMEOUT_S = 2


def _export_path(variable: str, file: Path | None) -> None:
    """Set an environment variable to `file` until the command ends, so that subprocesses see it too."""
    if file is not None:
        previous = os.environ.get(variable)
        os.environ[variable] = str(file.absolute())
        undo = (
            partial(os.environ.update, {variable: previous})
            if previous
            else partial(os.environ.pop, variable, "")
        )
        click.get_current_context().call_on_close(undo)


def use_config(file: Path | None) -> Path | None:
    """Make a file, if given, the settings of the current command, and return it."""
    _export_path("COLLEGIUM_CONFIG", file)
    return file


def trust_ca_file(settings: "Settings") -> "Settings":
    """Make this command's HTTP clients trust `settings.ca_file`, and return `settings`."""
    _export_path("COLLEGIUM_CA_FILE", settings.ca_file)
    return settings


_CONFIG_HELP = "The hub's settings file. Default: COLLEGIUM_CONFIG, then /etc/collegium/hub.toml."
HubConfigOption = Annotated[Path | None, typer.Option("--config", callback=use_config, help=_CONFIG_HELP)]


def serve_api() -> None:
    """Serve the REST API and the dashboard on the configured host and port, until a stop signal."""
    import uvicorn

    from collegium.common.web.connections import prepare_server
    from orchestrator.app import create_app_from_environment

    settings = become_hub_user()
    require_hardened_settings(settings)
    resolve_setting(settings.deployment)
    resolve_setting(settings.app_options)
    require_schema(settings)
    options = prepare_server(resolve_setting(settings.proxies))
    app = create_app_from_environment()
    restore_full_collections()
    uvicorn.run(
        app,
        host=settings.host,
        port=settings.port,
        # The app configures logging for the whole process.
        log_config=None,
        # Server-sent event streams never close by themselves.
        timeout_graceful_shutdown=_SHUTDOWN_TIMEOUT_S,
        proxy_headers=bool(settings.trusted_proxies),
        forwarded_allow_ips=settings.trusted_proxies,
        **options,
    )


@contextmanager
def as_hub_user(settings: "Settings") -> Iterator[None]:
    """Run the block as the hub's system user, after checking the database schema.

    Raises:
        CommandError: The schema is outdated, or a database error occurred in the block.
    """
    from orchestrator.cli.system_users import find_service_user

    with translate_database_errors(), acting_as(find_service_user(settings)):
        require_schema(settings)
        yield


def restore_marker(settings: "Settings") -> Path:
    """Return the path of the marker file that exists while a restore is incomplete."""
    return settings.state_folder / "restoring"


def require_no_restore(settings: "Settings") -> None:
    """Raise `CommandError` if a restore was started and has not completed."""
    if restore_marker(settings).exists():
        raise bad_input("a restore is incomplete: run `collegium hub restore` again", "restoring")


def become_hub_user() -> "Settings":
    """Load the settings for a long-running service; if root, permanently switch to the hub's user.

    Raises:
        CommandError: The settings are invalid, the user does not exist, or a restore is incomplete.
    """
    from orchestrator.cli.system_users import become, find_service_user
    from orchestrator.common.settings_file import settings_file

    settings = load_hub_settings()
    # A partial restore may contain credentials that were revoked after the backup.
    require_no_restore(settings)
    # Export an absolute path: the settings are read again after the working directory changes.
    use_config(settings_file())
    become(find_service_user(settings))
    return settings


def audit_local_operation(settings: "Settings", operation: str) -> None:
    """Append an audit log entry for a command that changes no database rows, such as a backup."""
    from collegium.common.web.audit_context import build_local_context
    from orchestrator.audit.queries import AuditRepository
    from orchestrator.common.clock import SystemClock
    from orchestrator.composition import open_database

    with closing(open_database(settings)) as database, database.write() as unit:
        unit[AuditRepository].append(build_local_context(operation).entry("done", SystemClock().now_unix_s()))


Result = TypeVar("Result")


def load_hub_settings(_config: HubConfigOption = None) -> "Settings":
    """Load the hub's settings and trust their CA file; raise `CommandError` if they are invalid."""
    from orchestrator.settings import load_settings

    return trust_ca_file(resolve_setting(load_settings))


HubSettings = Annotated["Settings", load_hub_settings]


def require_hardened_settings(settings: "Settings") -> None:
    """Raise `CommandError` if any setting is too insecure for production."""
    from orchestrator.production_checks import find_insecure_settings

    if found := find_insecure_settings(settings):
        raise bad_input("; ".join(found) + " (allowed only in `development` mode)", "weak_settings")


def require_schema(settings: "Settings") -> None:
    """Raise `CommandError` unless the hub's database exists and has this version's schema."""
    from orchestrator.common.settings_file import DEFAULT_FILE, settings_file
    from orchestrator.migrations.revision import is_migrated

    if settings_file() is None and "database_url" not in settings.model_fields_set:
        message = f"{DEFAULT_FILE} does not exist: pass the hub's settings with --config FILE"
        raise bad_input(message, "no_settings")
    with translate_database_errors():
        has_schema = is_migrated(settings.database_url)
    if not has_schema:
        message = "the database schema does not match this version; run `collegium hub upgrade`"
        raise bad_input(message, "not_migrated")


@contextmanager
def translate_database_errors() -> Iterator[None]:
    """Re-raise database errors in the block as `CommandError`."""
    from sqlalchemy.exc import ArgumentError, DBAPIError, SQLAlchemyError

    from collegium.common.web.errors import DatabaseUnavailableError
    from orchestrator.migrations.revision import UnknownSchemaError

    try:
        yield
    except UnknownSchemaError as error:
        raise bad_input(str(error), "unknown_schema") from error
    except ArgumentError as error:
        raise bad_input("database_url must be sqlite:///FILE or postgresql://…", "bad_settings") from error
    except (SQLAlchemyError, DatabaseUnavailableError) as error:
        cause = error if isinstance(error, DBAPIError) else error.__cause__
        reason = str(cause.orig if isinstance(cause, DBAPIError) else error).strip().partition("\n")[0]
        raise CommandError(
            f"database error: {reason}; check database_url in hub.toml", code="database"
        ) from error


def resolve_setting(load: Callable[[], Result]) -> Result:
    """Call `load`, which derives a value from the settings, and report its errors as bad settings.

    Raises:
        CommandError: A setting, or a file that it names, is invalid.
    """
    from collegium.common.chain.key_file import ChainKeyError
    from contracts.errors import ProtocolError
    from orchestrator.settings import SettingsError

    try:
        return load()
    except (SettingsError, ProtocolError, ChainKeyError) as error:
        raise bad_input(str(error), "bad_settings") from error
