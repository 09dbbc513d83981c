"""Commands that run and set up the hub itself: serve, worker, migrate, deploy-contracts."""

import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, TypeVar

import typer

from contracts.files import written_whole
from orchestrator.commands.inputs import address_in, chain_errors, file_errors, key_in
from orchestrator.commands.output import Answer, answering, bad_input, reporting

if TYPE_CHECKING:
    from orchestrator.settings import Settings

_STOP_WITHIN_S = 2
_OTHER_FILES = 256
"""Those that are left for the database and for artifacts."""


@reporting
def serve() -> None:
    """Serve the REST API and the dashboard (COLLEGIUM_HOST, COLLEGIUM_PORT)."""
    import uvicorn

    from orchestrator.app import create_app_from_environment
    from orchestrator.web.connections import IDLE_S, MOST_CONNECTIONS, Connections

    settings = settings_or_error()
    _require_strength(settings)
    checked(settings.deployment)
    checked(settings.app_options)
    require_schema(settings)
    most = min(MOST_CONNECTIONS, _allow_many_connections() - _OTHER_FILES)
    proxies = checked(settings.proxies)
    app = create_app_from_environment()
    uvicorn.run(
        app,
        host=settings.host,
        port=settings.port,
        http=Connections(most, proxies).protocol,  # type: ignore[arg-type]
        # The app sets up the log of the whole process.
        log_config=None,
        access_log=False,
        # Streams of events never end by themselves.
        timeout_graceful_shutdown=_STOP_WITHIN_S,
        server_header=False,
        ws="none",
        timeout_keep_alive=IDLE_S,
        proxy_headers=bool(settings.trusted_proxies),
        forwarded_allow_ips=settings.trusted_proxies,
    )


@reporting
def worker() -> None:
    """Follow the chain, relay what nodes signed, and keep rounds moving."""
    from orchestrator.worker.loop import run

    settings = settings_or_error()
    _require_strength(settings)
    require_schema(settings)
    checked(lambda: run(settings))


@answering
def migrate() -> Answer:
    """Bring the database to the schema of this version."""
    from orchestrator.access.attempts import attempt_here
    from orchestrator.common.clock import SystemClock
    from orchestrator.migrations.migrate import migrate as run_migrations

    entry = attempt_here("migrate").entry("done", SystemClock().now_unix_s())
    with _known_schema():
        revision = run_migrations(settings_or_error().database_url, entry)
    return Answer({"revision": revision}, f"the database has revision {revision}")


@answering
def deploy_contracts(
    out: Annotated[Path, typer.Option(help="Where to write the deployment file.")],
    member: Annotated[list[str], typer.Option(help="The address of a member of the council; repeat it.")],
    threshold: Annotated[int, typer.Option(min=1, help="How many members must sign an order.")],
    helper: Annotated[str | None, typer.Option(help="Who may request rounds; else the relayer.")] = None,
    least_phase_s: Annotated[int, typer.Option(min=1, max=604_800, help="No phase may be shorter.")] = 600,
    token: Annotated[str | None, typer.Option(help="An ERC-20: with it, there is a treasury.")] = None,
    test_token_holder: Annotated[str | None, typer.Option(help="Or: who gets a new test token.")] = None,
    collateral: Annotated[int, typer.Option(min=0, max=(1 << 96) - 1, help="Base units, for a seat.")] = 0,
) -> Answer:
    """Deploy the contracts. The relayer pays (COLLEGIUM_RELAYER_KEY_FILE); its worker must not be running."""
    from contracts.orders import MAX_MEMBERS
    from contracts.signatures import address_of
    from orchestrator.chain.deploy import deploy

    settings = settings_or_error()
    rpc_url, key = checked(settings.chain_rpc_url), key_in(checked(settings.relayer_key))
    members, relayer = [address_in(each) for each in member], address_of(key)
    if not threshold <= len(set(members)) == len(members) <= MAX_MEMBERS:
        raise bad_input(f"name --threshold members or more, each once, at most {MAX_MEMBERS}", "bad_council")
    if relayer in members:
        raise bad_input("the relayer's key lies at the hub, so it cannot be a member", "bad_council")
    if (token and test_token_holder) or (collateral and not (token or test_token_holder)):
        raise bad_input("money needs either --token or --test-token-holder", "bad_money")
    # Whose log is to say who deployed them.
    require_schema(settings)
    with file_errors(out), chain_errors():
        out.parent.mkdir(parents=True, exist_ok=True)
        # Opened first, so that no deployment is lost because it cannot be written down.
        with written_whole(out) as file:
            deployment = deploy(
                rpc_url,
                key,
                members,
                threshold,
                helper=address_in(helper or relayer),
                least_phase_s=least_phase_s,
                token=None if token is None else address_in(token),
                test_token_holder=None if test_token_holder is None else address_in(test_token_holder),
                collateral=collateral,
            )
            file.write(deployment.to_json())
    record_here(settings, "deploy_contracts")
    return Answer(deployment.model_dump(), f"deployed; the addresses are in {out}")


def _allow_many_connections() -> int:
    """Use all the file descriptors that the system allows; how many."""
    import resource

    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    return sys.maxsize if most == resource.RLIM_INFINITY else most


def record_here(settings: "Settings", operation: str) -> None:
    """Put into the audit log what this command did to something else than the records."""
    from orchestrator.access.attempts import attempt_here
    from orchestrator.audit.queries import AuditRepository
    from orchestrator.common.clock import SystemClock
    from orchestrator.composition import open_database

    with closing(open_database(settings)) as records, records.write() as unit:
        unit[AuditRepository].append(attempt_here(operation).entry("done", SystemClock().now_unix_s()))


Result = TypeVar("Result")


def settings_or_error() -> "Settings":
    """The settings in the environment. Raises CommandError."""
    from orchestrator.settings import load_settings

    return checked(load_settings)


def _require_strength(settings: "Settings") -> None:
    from orchestrator.hardening import weaknesses

    if found := weaknesses(settings):
        raise bad_input("; ".join(found) + " (COLLEGIUM_MODE=development takes them all)", "weak_settings")


def require_schema(settings: "Settings") -> None:
    from orchestrator.migrations.revision import is_migrated

    with _known_schema():
        has_schema = is_migrated(settings.database_url)
    if not has_schema:
        message = "the database does not have the schema of this version; run `collegium migrate`"
        raise bad_input(message, "not_migrated")


@contextmanager
def _known_schema() -> Iterator[None]:
    from orchestrator.migrations.revision import UnknownSchema

    try:
        yield
    except UnknownSchema as error:
        raise bad_input(str(error), "unknown_schema") from error


def checked(work: Callable[[], Result]) -> Result:
    """Do some work whose errors are the operator's settings."""
    from contracts.errors import ContractViolation
    from contracts.key_file import ChainKeyError
    from orchestrator.settings import SettingsError

    try:
        return work()
    except (SettingsError, ContractViolation, ChainKeyError) as error:
        raise bad_input(str(error), "bad_settings") from error
