"""`collegium hub projection`: check or rebuild the projection. Runs on the hub's machine."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError, CommandResult, bad_input
from orchestrator.cli.server import HubSettings, as_hub_user, audit_local_operation, resolve_setting

if TYPE_CHECKING:
    from orchestrator.settings import Settings
    from orchestrator.worker.projection_repair import ProjectionRepair

_LEASE_HOLDER = "collegium hub projection --rebuild"
_MAX_SWAP_S = 120


def check_projection(
    settings: HubSettings,
    rebuild: Annotated[
        bool, typer.Option("--rebuild", help="Replace the copy. An interrupted rebuild changes nothing.")
    ] = False,
    scratch: Annotated[
        Path,
        typer.Option(readable=False, help="Folder for a rebuild's replica, from which it can resume."),
    ] = Path("."),
) -> CommandResult:
    """Compare the database's copy of the chain's state (the projection) with the chain's events.

    Reports the first row that differs, and then exits with 1. The worker may keep running; it waits while
    --rebuild replaces the tables.
    """
    return _rebuild(settings, scratch) if rebuild else _check(settings)


def _check(settings: "Settings") -> CommandResult:
    with (
        as_hub_user(settings),
        TemporaryDirectory() as folder,
        _open_repair(settings, Path(folder) / "replica.sqlite3") as repair,
    ):
        difference, last = repair.first_difference()
        audit_local_operation(settings, "check_projection")
    if difference is not None:
        message = f"{difference}; run `collegium hub projection --rebuild` to fix it"
        raise CommandError(message, code="projection_differs")
    return CommandResult(
        {"block": last.number}, f"the projection matches the chain up to block {last.number}"
    )


def _rebuild(settings: "Settings", scratch: Path) -> CommandResult:
    from collegium.common.system.privileges import require_root_only
    from collegium.common.web.audit_context import audit_as, build_local_context
    from orchestrator.audit.service import AuditedDatabase
    from orchestrator.common.clock import SystemClock
    from orchestrator.database.lease import LeaseLostError, WorkerLease

    replica_file = scratch / _replica_name(settings)
    if settings.user is None:
        require_root_only(replica_file)
    with as_hub_user(settings), _open_repair(settings, replica_file) as repair:
        clock, database = SystemClock(), repair.database
        lease = WorkerLease(database, clock, _LEASE_HOLDER, max(settings.lease_s, _MAX_SWAP_S))
        try:
            with audit_as(build_local_context("rebuild_projection")):
                last = repair.rebuild(AuditedDatabase(database, clock), lease)
        except LeaseLostError as error:
            message = f"{error}; nothing was changed, run the command again"
            raise CommandError(message, code=error.code, exit_code=ExitCode.REFUSED) from error
    with as_hub_user(settings):
        for file in scratch.glob(f"{replica_file.name}*"):
            file.unlink(missing_ok=True)
    return CommandResult({"block": last.number}, f"rebuilt the projection up to block {last.number}")


@contextmanager
def _open_repair(settings: "Settings", replica_file: Path) -> "Iterator[ProjectionRepair]":
    """Yield the repair service for the hub's database, with a SQLite replica in `replica_file`."""
    from collegium.common.chain.client import EndpointPool
    from collegium.common.web.errors import ApiError
    from orchestrator.chain.ports import ChainError
    from orchestrator.chain.reader import RpcChainReader
    from orchestrator.common.clock import SystemClock
    from orchestrator.composition import open_database
    from orchestrator.database import connect_database
    from orchestrator.migrations.migrate import migrate
    from orchestrator.worker.projection_repair import ProjectionRepair, Replica

    if not os.access(replica_file.parent, os.W_OK, effective_ids=True):
        raise bad_input(
            f"the hub's user cannot write to {replica_file.parent}: pass another folder with --scratch",
            "no_scratch",
        )
    deployment = resolve_setting(settings.deployment)
    reader = RpcChainReader(EndpointPool(resolve_setting(settings.chain_rpc_urls)), deployment)
    replica_url = f"sqlite:///{replica_file.absolute()}"
    migrate(replica_url)
    database, replica = open_database(settings), connect_database(replica_url)
    try:
        yield ProjectionRepair(
            database,
            Replica(
                replica,
                reader,
                SystemClock(),
                deployment.block,
                settings.confirmations,
                tracks_idle_time=deployment.has_builtin_chain,
            ),
        )
    except ChainError as error:
        raise CommandError(f"{error}; run the command again", code="chain_error") from error
    except ApiError as error:
        raise CommandError(str(error), code=error.code) from error
    finally:
        replica.close()
        database.close()


def _replica_name(settings: "Settings") -> str:
    """Return a file name unique to the deployment, version and schema, so no stale replica is resumed."""
    import hashlib
    from importlib.metadata import version

    from orchestrator.migrations.revision import revisions

    deployment = resolve_setting(settings.deployment).model_dump_json()
    identity = f"{deployment} {settings.confirmations} {version('collegium')} {revisions()[-1]}"
    return f"projection-{hashlib.sha256(identity.encode()).hexdigest()[:12]}.sqlite3"
