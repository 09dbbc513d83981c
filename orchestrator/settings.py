"""The hub's settings, from `hub.toml`. Environment variables (`COLLEGIUM_*`) take precedence.

Private keys and tokens are never settings; settings name the files that hold them.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from ipaddress import IPv4Network, IPv6Network, ip_network
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal, TypeVar
from urllib.parse import quote, unquote, urlsplit

from pydantic import Field, ValidationError
from pydantic_settings import BaseSettings, SettingsConfigDict

from collegium.common.notifications.notices import (
    DEFAULT_NOTIFY_AFTER_MINUTES,
    NotifyAfterMinutes,
    NotifyUrls,
)
from collegium.common.system.files import PrivateFileError, read_private
from collegium.common.system.privileges import require_root_only
from collegium.common.system.settings_file import read_values
from contracts.protocol.deployment import Deployment
from orchestrator.chain.ports import OutboxRules
from orchestrator.common.settings_file import settings_file
from orchestrator.identity.single_sign_on import parse_grant
from orchestrator.options import ARTIFACT_DAILY_BYTES, ARTIFACT_RETENTION_DAYS, NODE_GAS_DAILY, AppOptions
from orchestrator.web.access.api_limits import Limits

if TYPE_CHECKING:
    from collegium.common.access.oidc import OidcProvider

_WEI_PER_GWEI = 10**9
_READ_BY_ROOT = (
    "deployment_file",
    "certificate_file",
    "certificate_key_file",
    "ca_file",
    "superlink_certificate_file",
)
"""Paths that root itself reads. If `user` is set, all other paths are opened as that user."""
Port = Annotated[int, Field(ge=1, le=65535)]


class SettingsError(Exception):
    """A setting is missing or invalid. The message says where it is set."""


class Settings(BaseSettings):
    """The hub's settings. Each can also be set as `COLLEGIUM_` plus its name in upper case."""

    model_config = SettingsConfigDict(
        env_prefix="COLLEGIUM_", frozen=True, extra="ignore", use_attribute_docstrings=True
    )

    mode: Literal["production", "development"] = "production"
    """`development` allows plain HTTP and weak secrets."""
    log_format: Literal["json", "lines"] = "json"
    """Log format: `json`, or `lines` for readable text."""
    database_url: str = "sqlite:///collegium.sqlite3"
    """Database URL: `sqlite:///FILE` or `postgresql://USER:PASSWORD@HOST/NAME`."""
    artifact_folder: Path = Path("artifacts")
    """Folder that stores adapters and reports."""
    artifact_bucket_url: Annotated[str, Field(pattern=r"^https?://[^/@]+/[a-z0-9.\-]{3,63}$")] | None = None
    """S3 bucket for artifacts, as `https://SERVER/BUCKET`. The folder then only stages uploads."""
    artifact_credentials_file: Path | None = None
    """AWS credentials file for the bucket. Defaults to the standard AWS lookup."""
    artifact_limit_bytes: Annotated[int, Field(ge=1)] = 5 << 30
    """Maximum size of one artifact."""
    artifact_quota_bytes: Annotated[int, Field(ge=0)] = 0
    """Maximum total size of all artifacts; 0 for no quota."""
    artifact_daily_bytes: Annotated[int, Field(ge=0)] = ARTIFACT_DAILY_BYTES
    """Upload quota per caller and day."""
    artifact_reserve_bytes: Annotated[int, Field(ge=0)] = 1 << 26
    """Disk space that uploads must leave free."""
    artifact_retention_days: Annotated[int, Field(ge=0, le=36_500)] = ARTIFACT_RETENTION_DAYS
    """Days until the worker deletes an unreferenced artifact; 0 for never."""
    rpc_url: str | None = None
    """URL of the chain's JSON-RPC endpoint."""
    chain_port: Port | None = None
    """Instead of `rpc_url`: the port of the hub's built-in chain, on the loopback interface."""
    second_rpc_url: str | None = None
    """A second endpoint of the same chain, for failover and cross-checks."""
    confirmations: Annotated[int, Field(ge=0, le=10_000)] = 12
    """Confirmations until a block counts as final; 0 for chains with instant finality."""
    stuck_after_s: Annotated[int, Field(ge=1)] = 60
    """Seconds until a pending or refused transaction is replaced with other fees."""
    max_fee_gwei: Annotated[int, Field(ge=1)] = 500
    """Maximum fee per unit of gas."""
    node_gas_daily: Annotated[int, Field(ge=0)] = NODE_GAS_DAILY
    """Gas that the relayer pays per node and day for messages outside of rounds."""
    max_batch_gas: Annotated[int, Field(ge=100_000, le=11_000_000)] = 8_000_000
    """Maximum estimated gas of the messages that are relayed in one transaction."""
    deployment_file: Path = Path("deployment.json")
    """File with the contract addresses, written by `collegium hub init`."""
    relayer_key_file: Path | None = None
    """Key of the hub's only account, which pays gas and requests rounds. It holds no tokens."""
    token_folder: Path = Path("tokens")
    """Folder with the initial admin and auditor API tokens. Commands on the hub use the admin's."""
    coordinator_token_file: Path | None = None
    """File with the round coordinator's API token, which the worker renews."""
    flower_home: Path | None = None
    """The worker's Flower home folder. If unset, this worker starts no round coordinators."""
    flower_follow_every_s: Annotated[int, Field(ge=1)] = 5
    """Interval at which the worker checks that a round coordinator is still running."""
    notify: NotifyUrls = ()
    """Apprise URLs that are told about pending decisions and stuck tasks. JSON if set in the environment."""
    notify_after_minutes: NotifyAfterMinutes = DEFAULT_NOTIFY_AFTER_MINUTES
    """Minutes for which a task's wait must last before it is reported."""
    audit_epoch_minutes: Annotated[int, Field(ge=1, le=10_080)] = 60
    """Interval at which new audit log rows are anchored on chain."""
    audit_epoch_rows: Annotated[int, Field(ge=1, le=1 << 20)] = 4096
    """With this many new rows, anchoring happens after a quarter of the interval."""
    host: str = "127.0.0.1"
    """Address that the API listens on, without TLS, for the proxy and local clients."""
    port: Annotated[int, Field(ge=0, le=65535)] = 8080
    """Port of the API."""
    public_url: str | None = None
    """URL at which nodes and users reach the hub. Defaults to `http://HOST:PORT`."""
    certificate_file: Path | None = None
    """The proxy's TLS certificate, followed by intermediate CA certificates (PEM)."""
    certificate_key_file: Path | None = None
    """The certificate's private key (PEM, unencrypted)."""
    ca_file: Path | None = None
    """Certificate of the issuing CA, if it is a private one (PEM)."""
    proxy_host: str = "0.0.0.0"
    """Address that the proxy listens on; `::` means IPv4 and IPv6."""
    proxy_port: Port | None = None
    """Port of the proxy. Defaults to the port of `public_url`."""
    superlink_port: Port = 8000
    """The port of Flower's SuperLink, on the loopback interface."""
    superlink_certificate_file: Path | None = None
    """The SuperLink's certificate, which proxy and worker pin. Its key is the `.key` file beside it."""
    state_folder: Path = Path()
    """Parent of the state folders of the SuperLink, the proxy and the built-in chain."""
    user: Annotated[str, Field(pattern="^[a-z_][a-z0-9_-]{0,21}$")] | None = None
    """System user for the API and worker. The SuperLink and proxy run as NAME-superlink and NAME-proxy."""
    worker_metrics_host: str = "127.0.0.1"
    """Address of the worker's Prometheus endpoint."""
    worker_metrics_port: Port | None = None
    """Port of the worker's Prometheus endpoint, which needs no token. Disabled if unset."""
    otlp_endpoint: str | None = None
    """OTLP/HTTP endpoint for traces. Tracing is off if unset."""
    worker_name: Annotated[str, Field(min_length=1, max_length=100)] | None = None
    """Name in the worker's lease; defaults to the host name. Concurrent workers need different names."""
    lease_s: Annotated[int, Field(ge=3)] = 15
    """Seconds until a standby worker takes over from one that has stopped."""
    poll_s: Annotated[float, Field(gt=0, le=10)] = 0.25
    """Interval at which the worker polls for new blocks and outbox entries. An idle one polls less often."""

    trusted_proxies: str = ""
    """Comma-separated addresses of proxies whose `X-Forwarded-For` header is trusted."""
    api_processes: Annotated[int, Field(ge=1, le=256)] = 1
    """Number of API processes. Each enforces its share of the rate limits."""
    rate_limit: str | None = "6000/minute"
    """Rate limit per network or auditor. Admins and the round coordinator get five times as much."""
    oidc_issuer: str | None = None
    """Issuer URL of the OpenID Connect provider. If unset, single sign-on is off."""
    oidc_client_id: str = "collegium"
    """The hub's client id at the identity provider."""
    oidc_client_secret_file: Path | None = None
    """File with the hub's client secret."""
    oidc_role_claim: str = "groups"
    """Claim that determines the role, in the ID token or else in UserInfo."""
    oidc_scopes: str = ""
    """Space-separated scopes to request in addition to openid, profile and email."""
    oidc_roles: dict[str, str] = {}
    """Maps claim values to admin, auditor or operator:ADDRESS. JSON if set in the environment."""

    @property
    def development(self) -> bool:
        """Whether the hub runs in development mode."""
        return self.mode == "development"

    @property
    def effective_url(self) -> str:
        """`public_url`, or its default."""
        return self.public_url or f"http://{self.host}:{self.port}"

    @property
    def local_url(self) -> str:
        """URL of the API for clients on this machine."""
        host = _connect_host(self.host)
        return f"http://[{host}]:{self.port}" if ":" in host else f"http://{host}:{self.port}"

    @property
    def proxy_address(self) -> tuple[str, int]:
        """Host and port at which clients on this machine reach the hub's reverse proxy."""
        return _connect_host(self.proxy_host), self.proxy_port or urlsplit(self.public_url or "").port or 443

    def proxies(self) -> tuple[IPv4Network | IPv6Network, ...]:
        """Parse `trusted_proxies` into networks; `*` means all. Raises `SettingsError`."""
        listed = self.trusted_proxies.replace("*", "0.0.0.0/0,::/0").replace(" ", "").split(",")
        with _attribute_errors_to("trusted_proxies"):
            return tuple(ip_network(each, strict=False) for each in listed if each)

    def app_options(self) -> AppOptions:
        """Build the web application's options. Raises `SettingsError`."""
        with _attribute_errors_to("oidc_roles"):
            roles = {group: parse_grant(text) for group, text in self.oidc_roles.items()}
        with _attribute_errors_to("rate_limit"):
            limits = Limits(requests=self.rate_limit, processes=self.api_processes)
        with _attribute_errors_to("ca_file"):
            hub_ca = None if self.ca_file is None else self.ca_file.read_text(errors="replace")
        return AppOptions(
            public_url=self.effective_url,
            limits=limits,
            identity_provider=self._identity_provider(),
            roles=roles,
            hub_ca=hub_ca,
            rpc_urls=() if self.rpc_url is None else self.chain_rpc_urls(),
            data_folders=(self.state_folder, self.artifact_folder),
            node_gas_daily=self.node_gas_daily,
            artifact_daily_bytes=self.artifact_daily_bytes,
            artifact_retention_days=self.artifact_retention_days,
        )

    def _identity_provider(self) -> "OidcProvider | None":
        if self.oidc_issuer is None:
            return None
        # Only hubs with single sign-on need Authlib loaded.
        from collegium.common.access.oidc import OidcProvider

        secret_file = _require_setting(self.oidc_client_secret_file, "oidc_client_secret_file")
        with _attribute_errors_to("oidc_client_secret_file"):
            secret = read_private(secret_file)
        return OidcProvider(
            issuer=self.oidc_issuer,
            client_id=self.oidc_client_id,
            client_secret=secret,
            role_claim=self.oidc_role_claim,
            scopes=tuple(self.oidc_scopes.split()),
            allows_http=self.development,
        )

    def deployment(self) -> Deployment:
        """Read and parse `deployment_file`.

        Raises:
            SettingsError: The file cannot be read.
            InvalidDeploymentError: Its content is invalid.
        """
        return Deployment.parse(self.read_deployment_file())

    def read_deployment_file(self) -> bytes:
        """Return the content of `deployment_file`, or raise `SettingsError`."""
        try:
            return self.deployment_file.read_bytes()
        except OSError as error:
            raise SettingsError(
                f"{describe_setting('deployment_file')}: {self.deployment_file}: {error.strerror}; "
                "`collegium hub init` writes it"
            ) from error

    def outbox_rules(self) -> OutboxRules:
        """Return the confirmation, fee and batching limits for the transactions that the hub sends."""
        max_fee_wei = self.max_fee_gwei * _WEI_PER_GWEI
        return OutboxRules(self.confirmations, self.stuck_after_s, max_fee_wei, self.max_batch_gas)

    def chain_rpc_url(self) -> str:
        """Return `rpc_url` or the built-in chain's URL. Raises `SettingsError` unless exactly one is set."""
        if self.chain_port is None:
            return _require_setting(self.rpc_url, "rpc_url")
        for name in ("rpc_url", "second_rpc_url", "confirmations"):
            if getattr(self, name):
                remedy = "set it to 0" if name == "confirmations" else "unset it"
                raise SettingsError(
                    f"{describe_setting(name)} does not apply to the built-in chain: {remedy}"
                )
        return f"http://127.0.0.1:{self.chain_port}"

    def chain_rpc_urls(self) -> tuple[str, ...]:
        """Return `rpc_url` and, if set, `second_rpc_url`. Raises `SettingsError` without the first."""
        second = () if self.second_rpc_url is None else (self.second_rpc_url,)
        return (self.chain_rpc_url(), *second)

    def relayer_key(self) -> Path:
        """Return `relayer_key_file`, or raise `SettingsError` if it is not set."""
        return _require_setting(self.relayer_key_file, "relayer_key_file")


def load_settings() -> Settings:
    """Load the hub's settings from `hub.toml` and the environment.

    Raises:
        SettingsError: A value is invalid.
        InvalidSettingsError: The file cannot be read or has unknown keys.
    """
    file = settings_file()
    return build_settings({} if file is None else read_values(file, Settings.model_fields), file)


def build_settings(written: dict[str, Any], file: Path | None) -> Settings:
    """Validate the values from a settings file and apply the environment's overrides.

    Args:
        written: The file's keys and values.
        file: The file's path, against which relative paths are resolved; None if there is no file.

    Raises:
        SettingsError: A value is invalid, or this process is root and another user controls a configured
            path.
    """
    # Other unknown variables must be ignored, because they share the prefix.
    if "COLLEGIUM_WEBHOOK_KEY_FILE" in os.environ:
        raise SettingsError(
            "COLLEGIUM_WEBHOOK_KEY_FILE: the hub has no webhooks; unset it, and follow /v1/events"
        )
    overridden = {name for name in Settings.model_fields if f"COLLEGIUM_{name.upper()}" in os.environ}
    # TOML has no null, and an empty path would be the file's own folder.
    optional = {name for name, field in Settings.model_fields.items() if field.default is None}
    written = {name: None if value == "" and name in optional else value for name, value in written.items()}
    try:
        settings = Settings(**{name: value for name, value in written.items() if name not in overridden})
    except ValidationError as error:
        name, message = str(error.errors()[0]["loc"][0]), error.errors()[0]["msg"]
        where = f"COLLEGIUM_{name.upper()}" if name in overridden else f"{name} in {file}"
        raise SettingsError(f"{where}: {message}") from None
    except ValueError as error:
        raise SettingsError(f"{error}: it has to be JSON") from None
    if file is None:
        return _safe_for_root(settings)
    found: dict[str, object] = {name: file.parent / path for name, path in settings if isinstance(path, Path)}
    scheme, _, database = settings.database_url.partition(":///")
    if scheme == "sqlite" and not database.startswith("/"):
        found["database_url"] = f"sqlite:///{quote(str(file.parent))}/{database}"
    update = {name: found[name] for name in found.keys() - overridden}
    return _safe_for_root(settings.model_copy(update=update))


def _safe_for_root(settings: Settings) -> Settings:
    """If running as root, reject paths that root would open and that another user controls."""
    # Paths below state_folder are checked when they are written.
    paths = {name: path for name, path in settings if isinstance(path, Path) and name != "state_folder"}
    if settings.database_url.startswith("sqlite:///"):
        paths["database_url"] = Path(unquote(settings.database_url.removeprefix("sqlite:///")))
    for name, path in paths.items():
        if settings.user is None or name in _READ_BY_ROOT:
            with _attribute_errors_to(name):
                require_root_only(path)
    return settings


def describe_setting(setting: str) -> str:
    """Return where a setting comes from, for error messages: its environment variable or `hub.toml`."""
    variable = f"COLLEGIUM_{setting.upper()}"
    return variable if variable in os.environ else f"{setting} in hub.toml"


@contextmanager
def _attribute_errors_to(setting: str) -> Iterator[None]:
    """Re-raise errors about a value or a file as a `SettingsError` that says where it is set."""
    try:
        yield
    except (OSError, ValueError, PrivateFileError) as error:
        reason = f"{error.filename}: {error.strerror}" if isinstance(error, OSError) else error
        raise SettingsError(f"{describe_setting(setting)}: {reason}") from error


def _connect_host(host: str) -> str:
    return "127.0.0.1" if host in ("0.0.0.0", "::") else host


Value = TypeVar("Value")


def _require_setting(value: Value | None, name: str) -> Value:
    if value is None:
        raise SettingsError(f"{describe_setting(name)} is not set")
    return value
