"""The hub's settings: from ``hub.toml``, and before that from the environment (``COLLEGIUM_…``).

Private keys and tokens are never settings: settings name the files that hold them.
"""

import os
from ipaddress import IPv4Network, IPv6Network, ip_network
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal, TypeVar
from urllib.parse import quote, unquote, urlsplit

from pydantic import Field, ValidationError
from pydantic_settings import BaseSettings, SettingsConfigDict

from collegium.system.files import PrivateFileError, read_private
from collegium.system.privileges import UnsafePathError, require_root_only
from collegium.system.settings_file import read_values
from contracts.protocol.deployment import Deployment
from orchestrator.chain.ports import OutboxRules
from orchestrator.common.settings_file import settings_file
from orchestrator.identity.single_sign_on import RoleMap
from orchestrator.options import ARTIFACT_DAILY_BYTES, ARTIFACT_RETENTION_DAYS, NODE_GAS_DAILY, AppOptions
from orchestrator.web.access.throttle import Limits

if TYPE_CHECKING:
    from orchestrator.identity.oidc import OidcProvider

_MIN_KEY_BYTES = 32
_WEI_PER_GWEI = 10**9
_READ_BY_ROOT = (
    "deployment_file",
    "certificate_file",
    "certificate_key_file",
    "ca_file",
    "superlink_certificate_file",
)
"""Where there is a ``user``, root opens the other paths as that user."""
Port = Annotated[int, Field(ge=1, le=65535)]


class SettingsError(Exception):
    """A setting is missing or wrong; the message says where it is set."""


class Settings(BaseSettings):
    """Every field is also the environment variable ``COLLEGIUM_`` and its name in capitals."""

    model_config = SettingsConfigDict(
        env_prefix="COLLEGIUM_", frozen=True, extra="ignore", use_attribute_docstrings=True
    )

    mode: Literal["production", "development"] = "production"
    """In development, plain http and weak secrets are taken, and webhooks may go to this machine."""
    log_format: Literal["json", "lines"] = "json"
    """How the log is written: ``lines`` are for reading."""
    database_url: str = "sqlite:///collegium.sqlite3"
    """Where the records are: ``sqlite:///FILE`` or ``postgresql://USER:PASSWORD@HOST/NAME``."""
    artifact_folder: Path = Path("artifacts")
    """Where adapters and reports are kept."""
    artifact_bucket_url: Annotated[str, Field(pattern=r"^https?://[^/@]+/[a-z0-9.\-]{3,63}$")] | None = None
    """An S3 bucket, ``https://SERVER/BUCKET``. With it, artifacts only pass through the folder."""
    artifact_credentials_file: Path | None = None
    """The key for that bucket, as AWS's tools write it; without it, where they look for one."""
    artifact_limit_bytes: Annotated[int, Field(ge=1)] = 1 << 30
    """The largest artifact that is taken."""
    artifact_quota_bytes: Annotated[int, Field(ge=0)] = 0
    """How much all artifacts together may take; 0 for no bound but the disk's."""
    artifact_daily_bytes: Annotated[int, Field(ge=0)] = ARTIFACT_DAILY_BYTES
    """How much one caller may store in a day."""
    artifact_reserve_bytes: Annotated[int, Field(ge=0)] = 1 << 26
    """How much of the disk artifacts leave free."""
    artifact_retention_days: Annotated[int, Field(ge=0, le=36_500)] = ARTIFACT_RETENTION_DAYS
    """After how many days the worker removes an artifact that nothing names; 0 for never."""
    rpc_url: str | None = None
    """The chain's JSON-RPC."""
    second_rpc_url: str | None = None
    """Another node of the same chain: asked when the first fails, and held against it."""
    confirmations: Annotated[int, Field(ge=0, le=10_000)] = 12
    """Blocks on top of a block that make it final; 0 on a chain whose blocks are final at once."""
    stuck_after_s: Annotated[int, Field(ge=1)] = 60
    """How long a transaction may wait before another at its nonce pays more."""
    max_fee_gwei: Annotated[int, Field(ge=1)] = 500
    """The most that a transaction offers for a unit of gas."""
    node_gas_daily: Annotated[int, Field(ge=0)] = NODE_GAS_DAILY
    """The gas that the relayer pays in a day for what one node has sent outside of rounds."""
    max_batch_gas: Annotated[int, Field(ge=100_000, le=11_000_000)] = 8_000_000
    """The gas by estimate that messages relayed in one transaction may use."""
    deployment_file: Path = Path("deployment.json")
    """Where the contracts live, as ``collegium hub init`` writes it."""
    relayer_key_file: Path | None = None
    """The hub's only account. It pays gas, may request rounds, and holds no tokens."""
    token_folder: Path = Path("tokens")
    """Where the first tokens of admin and auditor are. Commands on the hub's machine use the admin's."""
    coordinator_token_file: Path | None = None
    """The token of the coordinators of rounds. The worker renews it."""
    flower_home: Path | None = None
    """Flower's folder of the worker. Without it this worker starts no coordinators."""
    flower_follow_every_s: Annotated[int, Field(ge=1)] = 30
    """How often the worker asks whether a coordinator still runs."""
    webhook_key_file: Path | None = None
    """What secrets of webhooks are derived from: 32 random bytes or more. Without it there are none."""
    audit_epoch_minutes: Annotated[int, Field(ge=1, le=10_080)] = 60
    """After how long the audit log's new rows are anchored on chain, if there are any."""
    audit_epoch_rows: Annotated[int, Field(ge=1, le=1 << 20)] = 4096
    """With so many rows they are anchored earlier, after a quarter of that time."""
    host: str = "127.0.0.1"
    """Where the API listens, without TLS: for the proxy, and for this machine."""
    port: Annotated[int, Field(ge=0, le=65535)] = 8080
    """The API's port."""
    public_url: str | None = None
    """The address by which nodes and people reach the hub; without it, host and port over plain http."""
    certificate_file: Path | None = None
    """The certificate that the proxy shows, followed by those of intermediate authorities (PEM)."""
    certificate_key_file: Path | None = None
    """The key of that certificate (PEM, without a password)."""
    ca_file: Path | None = None
    """The certificate of the authority that signed it, if that is a private one (PEM)."""
    proxy_host: str = "0.0.0.0"
    """Where the proxy listens; ``::`` is IPv4 and IPv6."""
    proxy_port: Port | None = None
    """The proxy's port; without it, that of ``public_url``."""
    superlink_port: Port = 8000
    """The port of Flower's SuperLink, on the loopback interface."""
    superlink_certificate_file: Path | None = None
    """What proxy and worker know the SuperLink by. Its key lies beside it, and ends in ``.key``."""
    state_folder: Path = Path()
    """Where SuperLink and proxy have their folders."""
    user: Annotated[str, Field(pattern="^[a-z_][a-z0-9_-]{0,21}$")] | None = None
    """Whom root starts API and worker as; SuperLink and proxy as NAME-superlink and NAME-proxy."""
    worker_metrics_host: str = "127.0.0.1"
    """Where the worker listens for Prometheus."""
    worker_metrics_port: Port | None = None
    """Where the worker answers Prometheus, without a token; nowhere when the port is not set."""
    otlp_endpoint: str | None = None
    """Where traces go (OTLP over HTTP); nowhere when it is not set."""
    worker_name: Annotated[str, Field(min_length=1, max_length=100)] | None = None
    """Who holds the worker's lease; this machine's name without it. Workers at the same time need two names:
    one that starts takes over from its namesake at once."""
    lease_s: Annotated[int, Field(ge=3)] = 15
    """How long another worker waits for one that is silent."""
    poll_s: Annotated[float, Field(gt=0, le=10)] = 0.25
    """How often the worker looks for new blocks and new intents."""

    trusted_proxies: str = ""
    """Addresses of proxies whose X-Forwarded-For is believed, with commas between them."""
    api_processes: Annotated[int, Field(ge=1, le=256)] = 1
    """How many ``collegium serve`` answer for this hub; each allows its share of the limits."""
    rate_limit: str | None = "6000/minute"
    """Requests of one network, or of an auditor; admins and the coordinator may ask five times as often."""
    oidc_issuer: str | None = None
    """The identity provider of people; without it there is no single sign-on."""
    oidc_client_id: str = "collegium"
    """The hub's name at the identity provider."""
    oidc_client_secret_file: Path | None = None
    """The hub's secret there."""
    oidc_role_claim: str = "groups"
    """The claim of the ID token that roles are read from."""
    oidc_scopes: str = ""
    """Scopes to ask for beside openid, profile and email, with blanks between them."""
    oidc_roles: dict[str, str] = {}
    """Role by the claim's value: admin, auditor or operator:ADDRESS. In the environment as JSON."""

    @property
    def development(self) -> bool:
        """Whether this is a developer's machine."""
        return self.mode == "development"

    @property
    def local_url(self) -> str:
        """Where this machine reaches the API."""
        host = _connect_host(self.host)
        return f"http://[{host}]:{self.port}" if ":" in host else f"http://{host}:{self.port}"

    @property
    def proxy_address(self) -> tuple[str, int]:
        """Where this machine reaches the proxy."""
        return _connect_host(self.proxy_host), self.proxy_port or urlsplit(self.public_url or "").port or 443

    def proxies(self) -> tuple[IPv4Network | IPv6Network, ...]:
        """What ``trusted_proxies`` names; ``*`` is everybody. Raises SettingsError."""
        listed = self.trusted_proxies.replace("*", "0.0.0.0/0,::/0").replace(" ", "").split(",")
        try:
            return tuple(ip_network(each, strict=False) for each in listed if each)
        except ValueError as error:
            raise SettingsError(f"{describe_setting('trusted_proxies')}: {error}") from error

    def app_options(self) -> AppOptions:
        """What the web application takes of the settings. Raises SettingsError."""
        try:
            roles = RoleMap.parse(self.oidc_roles)
            limits = Limits(requests=self.rate_limit, processes=self.api_processes)
            limits.check()
        except ValueError as error:
            raise SettingsError(
                f"{describe_setting('oidc_roles')}, or {describe_setting('rate_limit')}: {error}"
            ) from error
        return AppOptions(
            public_url=self.public_url or f"http://{self.host}:{self.port}",
            limits=limits,
            identity_provider=self._identity_provider(),
            roles=roles,
            hub_ca=self._read_ca_certificate(),
            node_gas_daily=self.node_gas_daily,
            artifact_daily_bytes=self.artifact_daily_bytes,
            artifact_retention_days=self.artifact_retention_days,
        )

    def _read_ca_certificate(self) -> str | None:
        try:
            return None if self.ca_file is None else self.ca_file.read_text(errors="replace")
        except OSError as error:
            raise SettingsError(f"{describe_setting('ca_file')}: {self.ca_file}: {error.strerror}") from error

    def _identity_provider(self) -> "OidcProvider | None":
        if self.oidc_issuer is None:
            return None
        # Authlib is loaded where people sign in by it, and nowhere else.
        from orchestrator.identity.oidc import OidcProvider

        secret_file = _require_setting(self.oidc_client_secret_file, "oidc_client_secret_file")
        try:
            secret = read_private(secret_file)
        except PrivateFileError as error:
            raise SettingsError(f"{describe_setting('oidc_client_secret_file')}: {error}") from error
        return OidcProvider(
            issuer=self.oidc_issuer,
            client_id=self.oidc_client_id,
            client_secret=secret,
            role_claim=self.oidc_role_claim,
            scopes=tuple(self.oidc_scopes.split()),
            allows_http=self.development,
        )

    def deployment(self) -> Deployment:
        """The deployment in its file.

        Raises:
            SettingsError: the file cannot be read.
            InvalidDeploymentError: it is not a deployment.
        """
        try:
            return Deployment.parse(self.deployment_file.read_bytes())
        except OSError as error:
            raise SettingsError(
                f"{describe_setting('deployment_file')}: {self.deployment_file}: {error.strerror}; "
                "`collegium hub init` writes it"
            ) from error

    def outbox_rules(self) -> OutboxRules:
        """How the outbox treats its transactions."""
        max_fee_wei = self.max_fee_gwei * _WEI_PER_GWEI
        return OutboxRules(self.confirmations, self.stuck_after_s, max_fee_wei, self.max_batch_gas)

    def chain_rpc_url(self) -> str:
        """``rpc_url``. Raises SettingsError without it."""
        return _require_setting(self.rpc_url, "rpc_url")

    def chain_rpc_urls(self) -> tuple[str, ...]:
        """``rpc_url``, and ``second_rpc_url`` where there is one. Raises SettingsError without the first."""
        second = () if self.second_rpc_url is None else (self.second_rpc_url,)
        return (self.chain_rpc_url(), *second)

    def relayer_key(self) -> Path:
        """``relayer_key_file``. Raises SettingsError without it."""
        return _require_setting(self.relayer_key_file, "relayer_key_file")

    def webhook_key(self) -> bytes | None:
        """What is in ``webhook_key_file``; None without it. Raises SettingsError."""
        if self.webhook_key_file is None:
            return None
        try:
            key = self.webhook_key_file.read_bytes().strip()
        except OSError as error:
            raise SettingsError(
                f"{describe_setting('webhook_key_file')}: {self.webhook_key_file}: {error.strerror}"
            ) from error
        if len(key) < _MIN_KEY_BYTES:
            raise SettingsError(
                f"{describe_setting('webhook_key_file')}: {self.webhook_key_file}: fewer than {_MIN_KEY_BYTES} bytes; "
                "`openssl rand -hex 32` makes a key"
            )
        return key


def load_settings() -> Settings:
    """The settings of this machine. Raises SettingsError, InvalidSettingsError."""
    file = settings_file()
    return build_settings({} if file is None else read_values(file, Settings.model_fields), file)


def build_settings(written: dict[str, Any], file: Path | None) -> Settings:
    """The settings with what a file sets; its paths start at its folder. Raises SettingsError."""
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
    """Refuse, if this process is root, a path that it would open as root and that another user controls."""
    # What lies below state_folder is checked where it is written.
    paths = {name: path for name, path in settings if isinstance(path, Path) and name != "state_folder"}
    if settings.database_url.startswith("sqlite:///"):
        paths["database_url"] = Path(unquote(settings.database_url.removeprefix("sqlite:///")))
    for name, path in paths.items():
        if settings.user is None or name in _READ_BY_ROOT:
            try:
                require_root_only(path)
            except UnsafePathError as error:
                raise SettingsError(f"{describe_setting(name)}: {error}") from error
    return settings


def describe_setting(setting: str) -> str:
    """Where a person changes a setting: in the environment if it is set there, else in the file."""
    variable = f"COLLEGIUM_{setting.upper()}"
    return variable if variable in os.environ else f"{setting} in hub.toml"


def _connect_host(host: str) -> str:
    return "127.0.0.1" if host in ("0.0.0.0", "::") else host


Value = TypeVar("Value")


def _require_setting(value: Value | None, name: str) -> Value:
    if value is None:
        raise SettingsError(f"{describe_setting(name)} is not set")
    return value
