"""Idempotent setup steps of ``init``, ``restore`` and ``upgrade``. Each writes its files atomically."""

import grp
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

from sqlalchemy import select

from collegium.common.cli.output import bad_input
from collegium.common.database.engine import open_engine
from collegium.common.system.privileges import Account, acting_as
from collegium.common.system.setup import ensure_system_user
from collegium.common.web.audit_context import audit_as, build_local_context
from contracts.protocol.deployment import Deployment
from contracts.protocol.signatures import new_private_key
from deploy.hub import certificates, chain
from deploy.hub.builtin_chain.service import create_chain, ensure_chain_runs
from deploy.hub.chain import DeploymentPlan
from deploy.hub.components import flower_connection_file, write_flower_connection
from deploy.hub.folders import (
    PRIVATE_MODE,
    PUBLIC_MODE,
    install_file,
    journal_file,
    make_folders,
    require_setting,
)
from deploy.hub.proxy import ProxySettings
from deploy.hub.settings_file import CA_FILE, CERTIFICATE_FILE
from deploy.hub.units import render_units
from orchestrator.audit.service import AuditedDatabase
from orchestrator.cli.server import audit_local_operation, require_schema
from orchestrator.cli.system_users import HUB, PROXY, SUPERLINK, find_service_user
from orchestrator.common.clock import SystemClock
from orchestrator.composition import open_database
from orchestrator.identity.revocation import LINEAGE
from orchestrator.identity.tables import TokenRecord
from orchestrator.identity.tokens import TokenService
from orchestrator.migrations.migrate import migrate
from orchestrator.migrations.revision import read_revision
from orchestrator.settings import Settings

StatusLines = Iterator[str]
"""Yields a description of each thing that a step creates, as soon as it exists."""


def write_settings(config: Path, text: bytes, settings: Settings) -> StatusLines:
    """Create the hub's missing system users, write hub.toml unless it exists, and yield what was created.

    The file may contain passwords, so only its owner and the hub's system user can read it.

    Args:
        config: The path of hub.toml.
        text: Its content.
        settings: The same settings, parsed.
    """
    for suffix in (HUB, SUPERLINK, PROXY):
        if settings.user is not None and ensure_system_user(name := settings.user + suffix):
            yield f"the user {name}"
    if not config.exists():
        if settings.user is None:
            install_file(config, text, PRIVATE_MODE)
        else:
            install_file(config, text, 0o640, Account("root", 0, grp.getgrnam(settings.user).gr_gid, ()))
        yield f"the settings: {config}"


def ensure_keys(settings: Settings) -> StatusLines:
    """Create the missing folders and relayer key, and yield a description of a new key."""
    make_folders(settings)
    with acting_as(find_service_user(settings)):
        if not settings.relayer_key().exists():
            install_file(settings.relayer_key(), f"{new_private_key()}\n".encode(), PRIVATE_MODE)
            yield f"the relayer key for {chain.read_relayer_address(settings)}: {settings.relayer_key()}"


def has_own_ca(settings: Settings, config: Path) -> bool:
    """Return whether the hub's TLS certificate is issued by the private CA that ``hub init`` creates."""
    return (settings.ca_file, settings.certificate_file) == (
        config.parent / CA_FILE,
        config.parent / CERTIFICATE_FILE,
    )


def ensure_certificates(settings: Settings, config: Path) -> StatusLines:
    """Create or renew the hub's TLS certificates, and yield a description of each one written.

    Covers the Flower SuperLink's self-signed certificate and, unless the operator supplies one, the hub's
    public certificate with the private CA that issues it.
    """
    superlink_certificate = require_setting(settings.superlink_certificate_file, "superlink_certificate_file")
    # The DNS name is needed because nginx cannot verify an upstream by IP address.
    if certificates.ensure_certificate(
        superlink_certificate, ("localhost", "127.0.0.1"), None, find_service_user(settings, SUPERLINK)
    ):
        yield f"the SuperLink's certificate: {superlink_certificate}"
    if has_own_ca(settings, config):
        ca_file, certificate = config.parent / CA_FILE, config.parent / CERTIFICATE_FILE
        if certificates.ensure_ca(ca_file):
            yield f"a private CA, for browsers and nodes to trust: {ca_file}"
        if certificates.ensure_certificate(certificate, (public_host(settings),), ca_file):
            yield f"the certificate for {public_host(settings)}: {certificate}"


def public_host(settings: Settings) -> str:
    """Return the host of ``public_url``, or raise ``CommandError`` if that URL is missing or malformed."""
    url = urlsplit(require_setting(settings.public_url, "public_url"))
    if not url.hostname or url.path.strip("/") or url.username or url.port == 0:
        raise bad_input("public_url must be like https://hub.example.org, without a path", "bad_settings")
    return url.hostname


def ensure_service_files(settings: Settings, config: Path, *, overwrite: bool = False) -> StatusLines:
    """Write the missing configuration files of nginx, Flower and systemd, and yield a description of each.

    Args:
        settings: The hub's settings.
        config: The path of hub.toml.
        overwrite: Regenerate existing files too.
    """
    proxy = ProxySettings.from_settings(settings)
    if overwrite or not proxy.file.exists():
        proxy.write()
        yield f"the nginx configuration: {proxy.file}"
    with acting_as(find_service_user(settings)):
        if overwrite or not flower_connection_file(settings).exists():
            write_flower_connection(settings)
            yield f"the Flower connection file: {flower_connection_file(settings)}"
    for file, text in render_units(settings, config).items():
        if not file.exists() or (overwrite and file.read_bytes() != text):
            install_file(file, text, PUBLIC_MODE)
            yield f"a systemd unit: {file}"


def read_schema_revision(settings: Settings) -> str | None:
    """Return the database's migration revision, or None if it is empty; raise if it is unknown."""
    with acting_as(find_service_user(settings)):
        engine = open_engine(settings.database_url)
        try:
            with engine.connect() as connection:
                return read_revision(connection)
        finally:
            engine.dispose()


def migrate_database(settings: Settings) -> str:
    """Migrate the database to this version's schema, add an audit entry, and return the revision."""
    entry = build_local_context("migrate").entry("done", SystemClock().now_unix_s())
    with acting_as(find_service_user(settings)):
        return migrate(settings.database_url, entry)


def ensure_schema(settings: Settings) -> StatusLines:
    """Create the hub's tables if the database is empty, and yield a description if it did.

    An outdated schema raises an error: only ``collegium hub upgrade`` migrates, because it makes a backup
    first.
    """
    if read_schema_revision(settings) is None:
        yield f"the database's tables, revision {migrate_database(settings)}"
    with acting_as(find_service_user(settings)):
        require_schema(settings)


def ensure_tokens(settings: Settings) -> StatusLines:
    """Issue admin, auditor and coordinator API tokens whose files are missing, and yield a line for each.

    The admin or auditor token that was in a missing file is revoked. An existing coordinator token is renewed
    if it is invalid or past half its lifetime.
    """
    coordinator, clock = (
        require_setting(settings.coordinator_token_file, "coordinator_token_file"),
        SystemClock(),
    )
    with acting_as(find_service_user(settings)), closing(open_database(settings)) as plain:
        database = AuditedDatabase(plain, clock)
        tokens = TokenService(database, clock)
        for role in ("admin", "auditor"):
            if not (file := settings.token_folder / role).exists():
                with audit_as(build_local_context("first_token")):
                    with database.write() as unit:
                        # Replacing an expired token is no revocation: what was created with it stays.
                        TokenRecord.remove_expired(unit, clock.now_unix_s())
                        query = select(TokenRecord).filter_by(name=f"first {role}", issued_by="the hub")
                        for lost in unit.scalars(query).all():
                            LINEAGE.revoke(unit, lost)
                    install_file(file, f"{tokens.issue(role, f'first {role}')}\n".encode(), PRIVATE_MODE)
                yield f"the {role}'s token: {file}"
        is_new = not coordinator.exists()
        tokens.renew_coordinator_token(coordinator)
        if is_new:
            yield f"the coordinator's token: {coordinator}"


def deployment_plan_file(config: Path) -> Path:
    """Return the file, next to hub.toml, that keeps the contracts' parameters until they are deployed."""
    return config.with_name("deployment-plan.json")


def ensure_contracts(
    settings: Settings, config: Path, existing: Deployment | None, gas_timeout_s: float
) -> StatusLines:
    """Write the file of contract addresses unless it exists, and yield a description if it was written.

    The code of ``existing`` contracts is first verified on chain. Without them, new contracts are deployed at
    the relayer's expense. The stored deployment plan is deleted afterwards.

    Args:
        settings: The hub's settings.
        config: The path of hub.toml.
        existing: Already deployed contracts; None deploys new ones from the stored plan.
        gas_timeout_s: How long to wait for the relayer to be funded.

    Raises:
        CommandError: The existing contracts are not this version's, or new ones cannot be deployed.
        ChainError: An RPC request or a transaction failed.
    """
    file, plan_file = settings.deployment_file, deployment_plan_file(config)
    if not file.exists():
        if existing is not None:
            chain.require_contracts(settings.chain_rpc_url(), existing)
            install_file(file, existing.to_json(), PUBLIC_MODE)
        else:
            plan = DeploymentPlan.model_validate_json(plan_file.read_bytes())
            # Test that the file can be written first, so that the new addresses cannot get lost.
            install_file(trial := file.with_name(f".{file.name}.trial"), b"", PUBLIC_MODE)
            trial.unlink()
            with acting_as(find_service_user(settings)):
                if settings.chain_port is not None and not journal_file(settings).exists():
                    others = filter(None, (*plan.members, plan.helper))
                    create_chain(settings, (chain.read_relayer_address(settings), *others))
                    yield (
                        f"the built-in chain at {settings.public_url}/v1/rpc, with which all members trust "
                        "this hub: see docs/how-to/chains.md"
                    )
            with ensure_chain_runs(settings), acting_as(find_service_user(settings)):
                deployment = chain.deploy_contracts(settings, plan, gas_timeout_s)
            install_file(file, deployment.to_json(), PUBLIC_MODE)
            with acting_as(find_service_user(settings)):
                audit_local_operation(settings, "deploy_contracts")
        yield f"the deployment file, of which each council member should keep a copy: {file}"
    plan_file.unlink(missing_ok=True)
