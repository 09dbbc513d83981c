"""Hub clients and API tokens for a node's commands."""

import json
import math
import shutil
import threading
import time
from collections.abc import Callable
from http import HTTPStatus
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx

from collegium.client.api import Client
from collegium.client.session import TIMEOUT_S, Session, parse_response
from collegium.common.hub_errors import HubError
from collegium.common.system.clock import Clock
from collegium.common.system.clock_skew import MAX_CLOCK_SKEW_S, describe_clock_skew
from collegium.common.system.files import atomic_write, atomic_writer
from collegium.common.system.privileges import create_folders, require_root_only
from contracts.api.identity import ChallengeResponse, TokenSecretResponse
from contracts.errors import InvalidMessageError
from contracts.protocol.deployment import Deployment
from contracts.protocol.sign_in import SignIn, parse_domain
from contracts.protocol.views import TaskView
from contracts.task import MAX_SPEC_BYTES, TaskSpec
from contracts.task.peft_config import (
    PEFT_CONFIG_FILE,
    PEFT_WEIGHTS_FILE,
    build_peft_config,
    encode_virtual_tokens,
)
from tier_global.errors import NodeRefusalError, TierGlobalError
from tier_global.keys import SigningKey
from tier_global.node.config import NodeConfig
from tier_global.node.factory import (
    build_hub_transport,
    connect_chain,
    load_signing_key,
    open_node_database,
    read_deployment,
)
from tier_global.node.lineage import Lineage
from tier_global.rounds.files import RoundFiles
from tier_global.rounds.hub_client import HttpHub

SIGN_IN_INTERVAL_S = 3_300.0
"""Just under a token's lifetime of one hour, because each sign-in adds a row to the hub's audit log."""
_SIGN_IN_TIMEOUT_S = 20.0
_SIGN_IN_BACKOFF_S = 30.0


class HubLogin:
    """A long-running process's client of the hub, which signs in again when it must. Thread-safe.

    Args:
        sign_in: Returns a newly authenticated client.
        clock: The time source.
    """

    def __init__(self, sign_in: Callable[[], Client], clock: Clock) -> None:
        self._sign_in, self._clock = sign_in, clock
        self._result: Client | HubError | TierGlobalError | None = None
        self._renew_at_s = -math.inf
        self._lock = threading.Lock()

    def connect(self) -> Client:
        """Return the client. After a failed sign-in, raise its error for a while instead of retrying."""
        with self._lock:
            if (now_s := self._clock.monotonic_s()) >= self._renew_at_s:
                # The old client is not closed, because another thread may be reading events with it.
                try:
                    self._result, self._renew_at_s = self._sign_in(), now_s + SIGN_IN_INTERVAL_S
                except (HubError, TierGlobalError) as error:
                    self._result, self._renew_at_s = error, now_s + _SIGN_IN_BACKOFF_S
            if isinstance(self._result, Exception):
                raise self._result.with_traceback(None)
            assert self._result is not None
            return self._result

    def handle_error(self, error: Exception) -> None:
        """Sign in again at the next use if this error says that the hub no longer accepts the token."""
        if (
            isinstance(error, HubError)
            and error.status == HTTPStatus.UNAUTHORIZED
            and error is not self._result
        ):
            self._renew_at_s = -math.inf


def connect_hub(config: NodeConfig, token: str | None = None) -> HttpHub:
    """Return a client for the node's signed messages and downloads. Without `token`, it signs in first."""
    return HttpHub(config.hub_url, token or request_token(config), build_hub_transport(config))


def open_operator_client(config: NodeConfig, timeout_s: float = TIMEOUT_S) -> Client:
    """Sign in, and return a client of the hub's REST API with the rights of the network's operator."""
    return Client(
        config.hub_url, request_token(config), timeout_s=timeout_s, transport=build_hub_transport(config)
    )


def request_token(config: NodeConfig) -> str:
    """Sign in to the hub with the node's key, and return an operator token that is valid for one hour.

    Raises:
        NodeRefusalError: The hub's challenge is not safe to sign.
        HubError: The hub is unreachable or rejects the sign-in.
    """
    key = load_signing_key(config)
    return sign_in(config.hub_url, config.address, read_deployment(config), key, build_hub_transport(config))


def verify_model(config: NodeConfig, hub: HttpHub, task: int, state: TaskView) -> None:
    """Check that a task's latest model descends from true aggregates, recomputing those that the node missed.

    Raises:
        AggregateMismatchError: It does not.
        HubError: A file cannot be downloaded.
        ChainUnavailableError: The chain cannot be read.
    """
    with open_node_database(config) as database, TemporaryDirectory(dir=config.state_folder) as scratch:
        files, lineage = RoundFiles(Path(scratch), hub), Lineage(task, connect_chain(config), database)
        lineage.verify(files, files.spec(state.terms.spec_digest), state.parent_digest, state.rounds_closed)


def download_model(hub: HttpHub, task: int, state: TaskView, folder: Path) -> tuple[Path, Path]:
    """Download a task's spec and latest adapter into a folder, and return the two files.

    The folder also gets the adapter in PEFT's format, unless the task uses full fine-tuning, and the model's
    validation if the hub has one. That has no digest on chain.

    Raises:
        HubError: The hub is unreachable, or a file does not match its digest on chain.
    """
    spec_file, adapter_file = folder / "task.json", folder / "adapter.safetensors"
    create_folders(folder)
    require_root_only(folder)
    hub.download(state.terms.spec_digest, spec_file, MAX_SPEC_BYTES)
    spec = TaskSpec.parse(spec_file.read_bytes())
    hub.download_validation(task, state.parent_digest, folder)
    hub.download(state.parent_digest, adapter_file, spec.manifest.file_bytes)
    export_for_peft(spec, adapter_file)
    return spec_file, adapter_file


def export_for_peft(spec: TaskSpec, adapter_file: Path) -> None:
    """Write PEFT's config and weights next to a round's result."""
    config_file, weights_file = map(adapter_file.with_name, (PEFT_CONFIG_FILE, PEFT_WEIGHTS_FILE))
    # An earlier export must not pass for this one.
    for file in (config_file, weights_file):
        file.unlink(missing_ok=True)
    if (config := build_peft_config(spec)) is None:
        return
    if spec.adapter.method == "p_tuning":
        atomic_write(weights_file, encode_virtual_tokens(spec.manifest.decode(adapter_file.read_bytes())))
    else:
        with adapter_file.open("rb") as source, atomic_writer(weights_file) as target:
            shutil.copyfileobj(source, target)
    atomic_write(config_file, f"{json.dumps(config, indent=2)}\n".encode())


def sign_in(
    url: str,
    node: str,
    deployment: Deployment,
    key: SigningKey,
    transport: httpx.BaseTransport | None = None,
) -> str:
    """Sign the hub's challenge (EIP-4361) and return an operator token that is valid for one hour.

    Args:
        url: The hub's URL.
        node: The node's address.
        deployment: Provides the chain ID and the registry that the signature is bound to.
        key: The node's signing key.
        transport: A custom HTTP transport, for example one that trusts a private CA.

    Raises:
        NodeRefusalError: The challenge is malformed or names another domain or time, so the hub could replay
            the signature elsewhere.
        HubError: The hub is unreachable or rejects the sign-in.
    """
    with Session(url, None, timeout_s=_SIGN_IN_TIMEOUT_S, max_attempts=1, transport=transport) as hub:
        challenge = parse_response(ChallengeResponse, hub.post("/v1/sign-in/challenges", {"node": node}))
        if parse_domain(challenge.url) != parse_domain(url):
            raise NodeRefusalError(
                "wrong_domain",
                f"the hub at {parse_domain(url)} identifies itself as {parse_domain(challenge.url)}",
            )
        if abs(ahead_s := time.time() - challenge.issued_unix_s) > MAX_CLOCK_SKEW_S:
            raise NodeRefusalError(
                "wrong_time", describe_clock_skew(f"the hub at {parse_domain(url)}", ahead_s)
            )
        try:
            message = SignIn(
                url=url,
                node=node,
                signer=key.address,
                chain_id=deployment.chain_id,
                registry=deployment.registry,
                nonce=challenge.nonce,
                issued_unix_s=challenge.issued_unix_s,
                expires_unix_s=challenge.expires_unix_s,
            )
        except InvalidMessageError as error:
            raise NodeRefusalError("bad_challenge", str(error)) from error
        body = {"nonce": challenge.nonce, "signature": message.sign(key.reveal())}
        return parse_response(TokenSecretResponse, hub.post("/v1/sign-in/tokens", body)).secret
