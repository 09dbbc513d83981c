"""``collegium hub doctor``: try each of the hub's operations as the user that will perform it."""

import os
import secrets
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import UTC, datetime
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from urllib.parse import urlsplit

import httpx

from collegium.common.cli.output import CommandError
from collegium.common.notifications.destinations import load_destinations, send_test
from collegium.common.system.checks import (
    Check,
    check_certificate_validity,
    check_disk_space,
    check_sandbox,
    failed,
    note,
    ok,
)
from collegium.common.system.privileges import acting_as
from contracts.digests import sha256_digest
from deploy.hub import steps
from deploy.hub.builtin_chain.service import ensure_chain_runs
from deploy.hub.certificates import find_tls_problem, key_path, load_certificate
from deploy.hub.chain import check_chain, read_relayer_address
from deploy.hub.components import Component, listen_addresses, superlink_environment, write_flower_connection
from deploy.hub.errors import translate_errors
from deploy.hub.expiry_checks import check_artifact_space, check_token_expiry
from deploy.hub.folders import require_setting, sqlite_file, superlink_folder, writable_folders
from deploy.hub.ports import is_port_in_use
from deploy.hub.proxy import ProxySettings
from deploy.hub.superlink_client import fetch_superlink_nodes
from deploy.hub.units import render_units
from orchestrator.cli.server import require_no_restore, require_schema
from orchestrator.cli.system_users import PROXY, SUPERLINK, become, find_service_user
from orchestrator.common.clock import SystemClock
from orchestrator.composition import open_artifacts, open_database
from orchestrator.dashboard.assets import NO_VENDOR_FILES, missing_vendor_files
from orchestrator.database.tables import ONLY_ROW, Lease
from orchestrator.identity.tokens import TokenService
from orchestrator.production_checks import find_insecure_settings
from orchestrator.rounds.flower.ports import FlowerError
from orchestrator.settings import Settings

Checks = Iterator[Check]

_TIMEOUT_S = 600.0
_HTTP_TIMEOUT_S = 20.0
_COORDINATOR_PROBE = """
import sys, tempfile
from tier_global.flower.bundle import installed_bundle
for name in sys.argv[2:]:
    open(name).close()
tempfile.TemporaryFile(dir=sys.argv[1]).close()
print(installed_bundle())
"""


def run_checks(settings: Settings, config: Path, *, sends_test: bool = False) -> Checks:
    """Yield health checks of the hub's settings, database, artifacts, chain, certificates, proxy and ports.

    An expected error is yielded as a failed check, and the remaining subjects are still checked. Not
    read-only: it writes and deletes a test row and a test artifact, and renews the coordinator's token if
    that is due. With `sends_test`, each destination of notifications gets a test message.
    """
    subjects: dict[str, Callable[[Settings], Checks]] = {
        "settings": partial(_check_settings, config=config),
        "database": _check_database,
        "artifacts": _check_artifacts,
        "chain": _check_chain,
        "certificates": partial(_check_certificates, config=config),
        "proxy": _check_proxy,
        "coordinator": _check_coordinator,
        "notify": _send_test_message if sends_test else _check_notify,
        "ports": _check_running_hub,
    }
    for name, checks in subjects.items():
        try:
            with translate_errors():
                yield from checks(settings)
        except CommandError as error:
            yield failed(name, str(error))


def _check_notify(settings: Settings) -> Checks:
    if count := len(load_destinations(settings.notify)):
        yield ok("notify", f"{count} valid destinations; --notify sends them a message")


def _send_test_message(settings: Settings) -> Checks:
    with acting_as(find_service_user(settings)):
        results = list(send_test(settings.notify, "hub"))
    yield from results


def is_worker_running(settings: Settings) -> bool:
    """Return whether a hub worker is active anywhere, judging by its unexpired lock row in the database."""
    with (
        acting_as(find_service_user(settings)),
        closing(open_database(settings)) as database,
        database.read() as unit,
    ):
        lease = unit.get(Lease, ONLY_ROW)
        return lease is not None and lease.expires_unix_s > time.time()


def _check_settings(settings: Settings, config: Path) -> Checks:
    require_no_restore(settings)
    steps.public_host(settings)
    with acting_as(find_service_user(settings)):
        config.open("rb").close()
        settings.app_options()
        settings.proxies()
        read_relayer_address(settings)
        problems = list(find_insecure_settings(settings))
        for folder in writable_folders(settings):
            if not os.access(folder, os.W_OK, effective_ids=True):
                problems.append(f"the hub cannot write to {folder}: run `collegium hub init`, or chown it")
    own_keys = map(key_path, filter(None, (settings.ca_file, settings.superlink_certificate_file)))
    for file in (config, settings.certificate_key_file, *own_keys):
        if file is not None and file.exists() and file.stat().st_mode & 0o007:
            problems.append(f"every user can read {file}: run chmod o= on it")
    yield from (failed("settings", message) for message in problems)
    if not problems:
        yield ok("settings", f"{config}; all keys exist and are private")
    if settings.user is None:
        yield note(
            "users", "all components run as one user; in production, run init as root without --config"
        )
    if any(
        not file.exists() or file.read_bytes() != text
        for file, text in render_units(settings, config).items()
    ):
        yield note("units", "the systemd units are outdated: `collegium hub upgrade` regenerates them")
    if missing_vendor_files():
        yield failed("dashboard", NO_VENDOR_FILES)


def _check_database(settings: Settings) -> Checks:
    with acting_as(find_service_user(settings)):
        require_schema(settings)
        with closing(open_database(settings)) as database:
            with database.write() as unit:
                unit.merge(Lease("doctor", 0, 0, id=ONLY_ROW + 1))
                unit.flush()
                unit.delete(unit.get(Lease, ONLY_ROW + 1))
                warning = check_token_expiry(unit, int(time.time()))
            yield ok("database", f"{'SQLite' if sqlite_file(settings) else 'PostgreSQL'} is writable")
            tokens, file = TokenService(database, SystemClock()), settings.token_folder / "admin"
            if not file.exists() or tokens.authenticate(file.read_text().strip()) is None:
                warning = (
                    f"{file} contains no valid token: if you need one, remove it and run `collegium hub init`"
                )
    if warning is not None:
        yield note("tokens", warning)


def _check_artifacts(settings: Settings) -> Checks:
    data, where = secrets.token_bytes(1 << 10), settings.artifact_bucket_url or settings.artifact_folder
    digest, database = sha256_digest(data), sqlite_file(settings)
    with acting_as(find_service_user(settings)):
        store = open_artifacts(settings)
        store.put(digest, [data])
        is_same = store.read(digest, len(data)) == data
        store.remove_if_unused(digest, int(time.time()) + 86_400)
        warning = check_artifact_space(settings, store, int(time.time()))
    if is_same:
        yield ok("artifacts", f"wrote a test artifact to {where} and read it back")
    else:
        yield failed("artifacts", f"{where} returned corrupted data: check the disk")
    yield note("disk", warning) if warning else check_disk_space(settings.artifact_folder)
    if database is not None and database.stat().st_dev != settings.artifact_folder.stat().st_dev:
        yield check_disk_space(database.parent)


def _check_chain(settings: Settings) -> Checks:
    if settings.chain_port is not None:
        yield note("chain", "built in, so all members trust this hub: see docs/how-to/chains.md")
    with ensure_chain_runs(settings), acting_as(find_service_user(settings)):
        yield from check_chain(settings)


def _check_certificates(settings: Settings, config: Path) -> Checks:
    certificate = require_setting(settings.certificate_file, "certificate_file")
    key = require_setting(settings.certificate_key_file, "certificate_key_file")
    internal = require_setting(settings.superlink_certificate_file, "superlink_certificate_file")
    by_init = "`collegium hub init` renews it; then restart the hub"
    renewal = by_init if steps.has_own_ca(settings, config) else "replace it and restart the proxy"
    host, superlink_key = steps.public_host(settings), key_path(internal)
    problem = find_tls_problem(certificate, key, settings.ca_file, host)
    yield _check_certificate("certificate", certificate, renewal, problem)
    with acting_as(find_service_user(settings, SUPERLINK)):
        problem = find_tls_problem(internal, superlink_key, internal, "localhost")
    yield _check_certificate("SuperLink's certificate", internal, by_init, problem)
    if settings.ca_file is not None:
        remedy = "see docs/how-to/deploy-hub.md: every node needs the new CA certificate"
        yield _check_certificate("CA", settings.ca_file, remedy)


def _check_certificate(name: str, file: Path, remedy: str, tls_problem: str | None = None) -> Check:
    check = check_certificate_validity(name, load_certificate(file), datetime.now(UTC), remedy)
    # An expired certificate fails the handshake too, but this check says how to renew it.
    return failed(name, tls_problem) if tls_problem and check.state != "failed" else check


def _check_proxy(settings: Settings) -> Checks:
    with tempfile.TemporaryDirectory() as folder:
        ProxySettings.from_settings(settings).check(Path(folder) / "nginx.conf")
    with acting_as(find_service_user(settings, PROXY)):
        is_accessible = os.access(superlink_folder(settings), os.X_OK, effective_ids=True)
    if is_accessible:
        yield ok("proxy", "nginx accepts its configuration")
    else:
        remedy = "run chmod o+x on it and on the folders above"
        yield failed("proxy", f"cannot look up nodes' keys in {superlink_folder(settings)}: {remedy}")


def _check_coordinator(settings: Settings) -> Checks:
    token = require_setting(settings.coordinator_token_file, "coordinator_token_file")
    superlink_certificate = require_setting(settings.superlink_certificate_file, "superlink_certificate_file")
    with acting_as(find_service_user(settings)), closing(open_database(settings)) as database:
        # The worker does the same when it starts.
        TokenService(database, SystemClock()).renew_coordinator_token(token)
    if find_spec("flwr") is None:
        raise CommandError(f"flwr is not installed for {sys.executable}: pip install 'collegium[hub]'")
    read = (token, settings.deployment_file, superlink_certificate, key_path(superlink_certificate))
    result = subprocess.run(
        [sys.executable, "-P", "-c", _COORDINATOR_PROBE, superlink_folder(settings), *read],
        env=superlink_environment(settings),
        preexec_fn=partial(become, find_service_user(settings, SUPERLINK)),
        capture_output=True,
        text=True,
        timeout=_TIMEOUT_S,
    )
    if result.returncode:
        reported = result.stderr.strip().rpartition("\n")[2].partition(": ")[2]
        yield failed(
            "coordinator",
            f"the SuperLink's user cannot run a coordinator ({reported}): run `collegium hub init`",
        )
    else:
        yield ok(
            "coordinator", f"its token is valid, and Flower builds the bundle {result.stdout.split()[-1]}"
        )
    yield check_sandbox()


def _check_running_hub(settings: Settings) -> Checks:
    listening = listen_addresses(settings)
    if len({port for _, port in listening.values()}) < len(listening):
        raise CommandError(f"the ports of {', '.join(listening)} must differ: change them in hub.toml")
    in_use = {component: address[1] for component, address in listening.items() if is_port_in_use(address)}
    if not in_use:
        yield ok("ports", f"{', '.join(str(port) for _, port in listening.values())} are free")
        yield note("hub", "not running; start it and run doctor again to test it through the proxy")
    elif len(in_use) < len(listening):
        missing = " and ".join(component for component in listening if component not in in_use)
        yield failed(
            "ports",
            f"ports in use: {', '.join(map(str, in_use.values()))}; not running: {missing}: see the "
            "hub's log if it was started; otherwise free these ports, or change them in hub.toml",
        )
    else:
        yield from _check_through_proxy(settings)
        yield _check_superlink(settings)
        if not is_worker_running(settings):
            yield failed(Component.WORKER, "no worker holds the lease: see the worker's log")


def _check_through_proxy(settings: Settings) -> Checks:
    host, port = settings.proxy_address
    name, trust = steps.public_host(settings), ssl.create_default_context(cafile=settings.ca_file)
    with acting_as(find_service_user(settings)):
        token = require_setting(settings.coordinator_token_file, "coordinator_token_file").read_text().strip()
    with httpx.Client(verify=trust, trust_env=False, timeout=_HTTP_TIMEOUT_S) as client:

        def request(method: str, path: str, **headers: str) -> httpx.Response:
            url = httpx.URL(scheme="https", host=host, port=port, path=path)
            return client.request(method, url, headers=headers, extensions={"sni_hostname": name})

        try:
            ready = request("GET", "/readyz")
            reported = ready.json()
            certificate = ready.extensions["network_stream"].get_extra_info("ssl_object").getpeercert()
            statuses = [
                request("GET", "/v1/tasks", Authorization=f"Bearer {token}").status_code,
                request("POST", "/v1/fleet/pull-messages").status_code,
                request("POST", "/v1/control/list-runs").status_code,
            ]
            findings = [*map(partial(failed, "hub"), reported["not_ready"])]
            findings += map(partial(note, "hub"), reported["warnings"])
        except (httpx.HTTPError, ValueError, LookupError) as error:
            yield failed("hub", f"port {port} does not respond as this hub ({error}): restart the hub")
            return
        yield from findings
        if statuses == [200, 401, 403]:
            yield ok(
                "hub", "the proxy accepts the coordinator's token and blocks unauthenticated access to Flower"
            )
        else:
            yield failed("hub", f"the proxy responds with {statuses} instead of 200, 401, 403: restart it")
        in_file = load_certificate(require_setting(settings.certificate_file, "certificate_file"))
        if int(certificate["serialNumber"], 16) != in_file.serial_number:
            yield note("certificate", "the proxy still serves the previous certificate: restart it")
        if urlsplit(settings.public_url or "").scheme == "https":
            try:
                client.get(f"{settings.public_url}".rstrip("/") + "/healthz").raise_for_status()
                yield ok("address", f"{settings.public_url} responds")
            except httpx.HTTPError as error:
                remedy = "check DNS and the firewall from another machine"
                yield note("address", f"{settings.public_url} is unreachable from here ({error}): {remedy}")


def _check_superlink(settings: Settings) -> Check:
    """List the nodes, using a temporary Flower home: the hub's user controls the worker's."""
    with tempfile.TemporaryDirectory() as home:
        write_flower_connection(settings.model_copy(update={"flower_home": Path(home)}))
        try:
            nodes = fetch_superlink_nodes(Path(home))
        except FlowerError as error:
            return failed(Component.SUPERLINK, f"{error}; restart the hub")
    online = len(nodes.online or ())
    return ok(
        Component.SUPERLINK, f"reachable; {len(nodes.keys)} nodes are registered, {online} are connected"
    )
