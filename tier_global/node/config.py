"""A node's settings, ``node.toml``."""

from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any, Self

from pydantic import BaseModel, ConfigDict, Field, PrivateAttr, TypeAdapter, ValidationError, model_validator

from collegium.common.http.proxies import ProxyUrl
from collegium.common.notifications.notices import (
    DEFAULT_NOTIFY_AFTER_MINUTES,
    NotifyAfterMinutes,
    NotifyUrls,
)
from collegium.common.system.api_settings import ApiSettings
from collegium.common.system.settings_file import InvalidSettingsError, read_settings
from contracts.digests import Digest, sha256_digest
from contracts.names import DisplayName
from contracts.protocol.invite import HttpUrl
from contracts.protocol.messages import Address
from contracts.versions import NODE_SETTINGS
from tier_global.errors import SetupError

SETTINGS_FILE = "node.toml"

_NAME: TypeAdapter[str] = TypeAdapter(DisplayName)


class NodeConfig(BaseModel):
    """A node's identity, keys, RPC endpoint and hub. The ``network`` table configures the inner tier."""

    model_config = ConfigDict(frozen=True, extra="forbid", use_attribute_docstrings=True)

    address: Address
    """The account that permanently identifies this node in the consortium."""
    rpc_url: HttpUrl
    """The chain's JSON-RPC endpoint. The node trusts it, so use one that the hub does not operate."""
    ca_file: Annotated[Path | None, Field(examples=["own-ca.pem"])] = None
    """An additional CA certificate (PEM) to trust, for the RPC endpoint or a proxy."""
    hub_url: HttpUrl
    """The hub's URL."""
    hub_ca_file: Annotated[Path | None, Field(examples=["hub-ca.pem"])] = None
    """The hub's private CA certificate (PEM), from the invite. Trusted only for connections to the hub."""
    superlink_url: Annotated[HttpUrl | None, Field(examples=["https://hub.example.org:8443"])] = None
    """The URL of Flower's SuperLink, if it differs from ``hub_url``."""
    cache_url: Annotated[HttpUrl | None, Field(examples=["https://cache.example.org"])] = None
    """A nearby HTTP cache of the hub's ``/v1/artifacts/``. It is tried first and is never sent a token."""
    deployment_file: Path = Path("deployment.json")
    """The addresses of the consortium's contracts. Never replace it with a new copy from the hub."""
    key_file: Path = Path("node.key")
    """The signing key. If it is lost, it can be replaced only if the node's account has a separate key."""
    wallet: Annotated[Address | None, Field(examples=["0x…"])] = None
    """The contract wallet (ERC-1271) registered as the node's signer, if the key signs for one."""
    signer_socket: Annotated[Path | None, Field(examples=["signer/socket"])] = None
    """The Unix socket of a separate signer process that holds the key.

    If unset, the process that handles the hub's messages reads the key itself.
    """
    flower_key_file: Annotated[Path | None, Field(examples=["flower.key"])] = None
    """The key with which the node authenticates to the hub's SuperLink."""
    supernode_port: Annotated[int, Field(ge=1, le=65535)] = 9094
    """A free loopback port for communication between the node's own processes."""
    allowed_bundles: Annotated[tuple[Digest, ...], Field(min_length=1)]
    """Digests of the Flower app bundles to accept (see ``collegium node doctor``); two during an upgrade."""
    state_folder: Path = Path("state")
    """The folder for the node's database and the adapters of open rounds."""
    server_kit: Annotated[Path | None, Field(examples=["federation/server"])] = None
    """The startup kit of the network's NVFlare server, which ``collegium node start`` also runs."""
    ca_folder: Annotated[Path | None, Field(examples=["federation/ca"])] = None
    """The CA that issues the certificates of the NVFlare server and the hospitals.

    Only invites and ``collegium node renew`` need it, so it can be kept on offline storage.
    """
    inner_backend: Annotated[
        str | None, Field(pattern=r"^[\w.]+:\w+$", examples=["my_package:MyBackend"])
    ] = None
    """An installed Python class, as ``MODULE:NAME``, to use instead of the built-in inner tier."""
    decision_timeout_seconds: Annotated[float, Field(ge=0, allow_inf_nan=False)] = 259_200
    """Timeout for the running hospitals to get ready or refuse, from your approval of a task.

    The node then signs as soon as `min_sites` are ready. The same holds for counting a template's records.
    """
    follows_hospitals: bool = False
    """Whether the node approves and leaves tasks as its hospital does, while the network has only one.

    `collegium node join` sets it. You still approve paid tasks, and those with a repeated or older spec.
    """
    delivers_models: bool = True
    """Whether the node sends a task's final model to the hospitals that approved the task."""
    validates_models: bool = True
    """Whether the node validates a task's model when the task ends, and reports the result to the hub."""
    reports_status: bool = True
    """Whether the node reports the status of its sites to the hub.

    A report contains their names, versions, problems and certificate expiry, their state in each task, the
    summaries that hospitals share, and the progress of running jobs.
    """
    proxy_url: Annotated[ProxyUrl | None, Field(examples=["http://user:password@proxy.example:3128"])] = None
    """The HTTP proxy for HTTPS connections to the hub and the RPC endpoint.
    If unset, the service's `HTTPS_PROXY` applies.
    """
    no_proxy: tuple[str, ...] = ()
    """Host names and domains that are reached without the proxy."""
    api: Annotated[ApiSettings | None, Field(examples=[{"port": 8111}])] = None
    """The address of the REST API. If unset, none is served."""
    notify: NotifyUrls = ()
    """Apprise URLs that are told when it is your turn, or a task is stuck. The API sends the messages."""
    notify_after_minutes: NotifyAfterMinutes = DEFAULT_NOTIFY_AFTER_MINUTES
    """Minutes for which a task's wait must last before it is reported."""
    network: dict[str, Any] = {}
    _file: Path = PrivateAttr()

    @classmethod
    def load(cls, path: Path) -> Self:
        """Load the settings from a TOML file, make their paths absolute, and validate them.

        If this process is root, paths that another user could modify or redirect are refused.

        Raises:
            SetupError: The file is missing or invalid, or names an unsafe path.
        """
        try:
            config = read_settings(cls, path, NODE_SETTINGS, delegated=["server_kit"])
        except InvalidSettingsError as error:
            raise SetupError(str(error)) from error
        config._file = path.resolve()
        return config

    @property
    def file(self) -> Path:
        """The absolute path of the settings file."""
        return self._file

    @property
    def network_name(self) -> str | None:
        """The name in the `network` table, if the hub could know the network by it."""
        with suppress(ValidationError):
            return _NAME.validate_python(self.network.get("name"))
        return None

    @property
    def effective_superlink_url(self) -> str:
        """The URL of the hub's Flower server (SuperLink): ``superlink_url`` if set, else ``hub_url``."""
        return self.superlink_url or self.hub_url

    def hash_startup_settings(self) -> str:
        """Return a hash of the settings that a running node does not reload."""
        reloaded = {"allowed_bundles", "api", "ca_folder", "key_file", "network"}
        reloaded |= {"notify", "notify_after_minutes"}
        return sha256_digest(self.model_dump_json(exclude=reloaded).encode())

    @model_validator(mode="after")
    def _notify_needs_api(self) -> Self:
        if self.notify and self.api is None:
            raise ValueError("notify requires `api`, whose process sends the messages")
        return self

    @model_validator(mode="after")
    def _key_needs_tls(self) -> Self:
        if self.flower_key_file is not None and not self.effective_superlink_url.startswith("https://"):
            raise ValueError("flower_key_file requires an https:// URL for the SuperLink")
        return self
