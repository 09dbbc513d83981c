"""The checks of `collegium node doctor`. Problems are returned as failed checks, not raised."""

import base64
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime

import httpx
from cryptography.x509 import load_der_x509_certificate
from pydantic import TypeAdapter, ValidationError

import collegium
from collegium.common.chain.provider_check import check_provider
from collegium.common.http.client import open_client
from collegium.common.http.proxies import adopt_service_proxy, apply_proxy_settings
from collegium.common.hub_errors import HubError
from collegium.common.system.checks import (
    Check,
    check_certificate_validity,
    check_disk_space,
    check_sandbox,
    failed,
    note,
    ok,
)
from collegium.common.system.clock_skew import CLOCK_SKEW_WARNING_S, MAX_CLOCK_SKEW_S, describe_clock_skew
from collegium.verify.deployed import describe_wrong_contracts
from contracts.api.health import VERSION_HEADER
from contracts.protocol.deployment import Deployment
from contracts.task import TaskSpec
from contracts.versions import NODE_MESSAGES, Version, describe_mismatch
from tier_global.daemon.sandboxed_calls import run_inner_checks
from tier_global.errors import (
    ChainUnavailableError,
    InnerJobError,
    NodeRefusalError,
    SetupError,
    TierGlobalError,
)
from tier_global.flower.bundle import installed_bundle
from tier_global.flower.key import read_public_flower_key
from tier_global.flower.supernode.supervisor import is_running, needs_restart, require_free_port
from tier_global.node.config import NodeConfig
from tier_global.node.factory import (
    build_hub_transport,
    build_signer,
    connect_chain,
    load_signing_key,
    read_deployment,
    resolve_rpc_endpoint,
)
from tier_global.node.hub_link import connect_hub, request_token
from tier_global.rounds.chain_view import JsonRpcChainView, translate_chain_errors

_TIMEOUT_S = 20.0
_MAX_ADAPTERS_PER_ROUND = 40
"""Upper limit on the adapters on disk at once: 16 proposals and the files derived from them."""


def run_service_checks(config: NodeConfig, task: int | None) -> list[Check]:
    """Run the doctor's checks, optionally for a task. Replaces this process's proxy with the service's."""
    adopt_service_proxy(config.file.parent)
    apply_proxy_settings(config.proxy_url, config.no_proxy)
    return run_node_checks(config, None if task is None else fetch_spec(config, task))


def run_node_checks(
    config: NodeConfig, spec: TaskSpec | None, *, with_hub: bool = True, rounds: int = 1
) -> list[Check]:
    """Run health checks of the node's machine, keys, chain, hub and hospitals, and return their results.

    Problems are returned as failed checks, not raised. An admitted node signs in to the hub as part of the
    checks.

    Args:
        config: The node's settings.
        spec: A task that everything must be ready for. If None, a node that is not running or not admitted is
            only a note.
        with_hub: Whether to check the hub.
        rounds: The task's rounds, which the hospitals must have approved.
    """
    not_ready = note if spec is None else failed
    adapter_bytes = 0 if spec is None else _MAX_ADAPTERS_PER_ROUND * spec.manifest.file_bytes
    checks = [check_sandbox(), check_disk_space(config.file.parent, adapter_bytes), _check_bundle(config)]
    try:
        key, deployment = load_signing_key(config), read_deployment(config)
        endpoint = resolve_rpc_endpoint(config)
    except SetupError as error:
        return [*checks, failed("files", str(error))]
    running = _check_running(config, deployment)
    checks.append(
        running or not_ready("node", "not running: start it with `collegium node start` or its systemd unit")
    )
    is_admitted = False
    provider = check_provider(endpoint, deployment)
    checks += [each.model_copy(update={"name": f"chain's {each.name}"}) for each in provider]
    try:
        chain = connect_chain(config)
        with translate_chain_errors():
            problem = describe_wrong_contracts(endpoint, deployment)
        version = f"the contracts' code is that of version {deployment.contract_version}"
        checks.append(failed("contract code", problem) if problem else ok("contract code", version))
        checks.append(ok("council", describe_council(chain, deployment)))
        node = chain.node(config.address)
        if not (is_admitted := node.admitted):
            checks.append(
                not_ready("admission", f"the council has not admitted {config.address}: ask the hub's admin")
            )
        elif node.signer != key.address:
            checks.append(failed("admission", f"the signing key on chain is {node.signer}: correct key_file"))
        else:
            checks.append(ok("admission", f"{config.address} is in group {node.group}"))
        # On the built-in chain, a node's calls in a round are free.
        if not deployment.has_builtin_chain:
            checks.append(check_gas(chain, key.address))
    except ChainUnavailableError as error:
        checks.append(failed("council", f"{error}; check rpc_url in {config.file}"))
    if with_hub:
        try:
            # `extend` keeps the checks that were yielded before an error.
            checks.extend(_check_hub(config, is_admitted))
        except (httpx.HTTPError, HubError, TierGlobalError) as error:
            checks.append(failed("hub", f"{config.hub_url}: {error}"))
    must_run = spec is not None or (running is not None and running.state != "failed")
    try:
        checks += run_inner_checks(config, spec, must_run=must_run, rounds=rounds)
    except InnerJobError as error:
        checks.append(failed("hospitals", error.detail))
    return checks


def fetch_spec(config: NodeConfig, task: int) -> TaskSpec:
    """Sign in to the hub as the node, download a task's spec, and verify it against its on-chain digest.

    Raises:
        TierGlobalError: The node's files or the chain cannot be read.
        HubError: The hub is unreachable or rejects the request.
    """
    digest = connect_chain(config).task(task).terms.spec_digest
    return TaskSpec.parse(connect_hub(config).spec_bytes(digest))


def describe_council(chain: JsonRpcChainView, deployment: Deployment) -> str:
    """Describe the council's address, threshold and members, as read from the node's own RPC endpoint.

    Raises:
        ChainUnavailableError: The endpoint cannot be read.
    """
    members = ", ".join(chain.read(tuple[str, ...], "Council", "members"))
    threshold = chain.read(int, "Council", "threshold")
    return f"the council {deployment.council} on chain {deployment.chain_id}, {threshold} of {members}"


def check_gas(chain: JsonRpcChainView, signer: str) -> Check:
    """Check that the signing key has currency, without which the node cannot object to an early end.

    Raises:
        ChainUnavailableError: The endpoint cannot be read.
    """
    with translate_chain_errors():
        balance_wei = chain.rpc.request_int("eth_getBalance", signer, "latest")
    if balance_wei:
        return ok("gas", f"the signing key {signer} has {balance_wei} wei")
    risk = "the node cannot keep its deadline if the hub ends a phase without it"
    return note("gas", f"the signing key has no gas, so {risk}: send some currency to {signer}")


def _check_bundle(config: NodeConfig) -> Check:
    if (digest := installed_bundle()) in config.allowed_bundles:
        return ok("bundle", f"the installed version's bundle, {digest}, is allowed")
    return note("bundle", f"a hub of the installed version sends {digest}: add it to allowed_bundles")


def _check_running(config: NodeConfig, deployment: Deployment) -> Check | None:
    """Check the running node; return None if it is not running but could start."""
    try:
        if not is_running(config):
            require_free_port(config)
            return None
        build_signer(config, deployment, _TIMEOUT_S).address()
    except (SetupError, NodeRefusalError) as error:
        return failed("node", str(error))
    if needs_restart(config):
        return note("node", f"running with older settings: restart it to apply {config.file}")
    return ok("node", "running")


def _check_hub(config: NodeConfig, is_admitted: bool) -> Iterator[Check]:
    with open_client(timeout_s=_TIMEOUT_S, transport=build_hub_transport(config)) as client:
        sent_unix_s = time.time()
        with client.stream("GET", f"{config.hub_url.rstrip('/')}/healthz") as response:
            received_unix_s = time.time()
            tls = response.extensions["network_stream"].get_extra_info("ssl_object")
            certificate = tls and load_der_x509_certificate(tls.getpeercert(True))
        if not response.is_success:
            yield failed(
                "hub", f"{config.hub_url} returned HTTP {response.status_code}: tell the hub's admin"
            )
            return
        yield _check_clock(response.headers.get("Date", ""), sent_unix_s, received_unix_s)
        yield _check_version(response.headers.get(VERSION_HEADER))
        if is_admitted:
            request_token(config)
        yield ok(
            "hub", f"{config.hub_url} is reachable" + (", and the node can sign in" if is_admitted else "")
        )
        if certificate:
            now = datetime.now(UTC)
            yield check_certificate_validity(
                "certificate of the hub", certificate, now, "tell the hub's admin"
            )
        if config.flower_key_file is not None:
            public_key = base64.b64encode(read_public_flower_key(config.flower_key_file, as_pem=True))
            yield _check_superlink(client, config.effective_superlink_url, public_key.decode(), is_admitted)


def _check_version(header: str | None) -> Check:
    try:
        hub_version: str = TypeAdapter(Version).validate_python(header)
    except ValidationError:
        return note("version", f"the hub's response has no valid {VERSION_HEADER} header")
    version = NODE_MESSAGES.label(collegium.__version__)
    if NODE_MESSAGES.is_used_by(hub_version):
        return ok("version", f"the node runs {version}, and the hub {hub_version}")
    return failed("version", describe_mismatch(hub=hub_version, node=version))


def _check_clock(date: str, sent_unix_s: float, received_unix_s: float) -> Check:
    try:
        hub_unix_s = parsedate_to_datetime(date).timestamp()
    except ValueError:
        return note("clock", "the hub's response has no valid Date header")
    # The Date header has whole seconds, and was set at some time between sending and receiving.
    ahead_s = max(0.0, sent_unix_s - hub_unix_s - 1) + min(0.0, received_unix_s - hub_unix_s)
    if abs(ahead_s) <= CLOCK_SKEW_WARNING_S:
        return ok("clock", "in sync with the hub")
    return (note if abs(ahead_s) <= MAX_CLOCK_SKEW_S else failed)(
        "clock", describe_clock_skew("the hub", ahead_s)
    )


def _check_superlink(client: httpx.Client, url: str, public_key: str, is_admitted: bool) -> Check:
    """Probe with a harmless unsigned request: the proxy rejects unknown keys, the SuperLink known ones."""
    path = f"{url.rstrip('/')}/v1/fleet/get-run"
    with client.stream("POST", path, headers={"flwr-public-key": public_key}) as response:
        is_from_proxy = response.headers.get("Content-Type", "").startswith("text/html")
    if response.status_code == httpx.codes.UNAUTHORIZED and is_from_proxy:
        return (failed if is_admitted else note)(
            "Flower", "the hub does not know this node's Flower key yet; it learns it after the admission"
        )
    if is_from_proxy or response.status_code == httpx.codes.NOT_FOUND or response.is_server_error:
        return failed(
            "Flower", f"no SuperLink responds at {url} ({response.status_code}): tell the hub's admin"
        )
    return ok("Flower", "the hub's proxy lets this node through to the SuperLink")
