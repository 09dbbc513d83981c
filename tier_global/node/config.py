"""A node's settings, ``node.toml``."""

import shutil
import sys
from pathlib import Path
from typing import Annotated, Any, Self

from pydantic import BaseModel, ConfigDict, Field, PrivateAttr, model_validator

from collegium.system.settings_file import InvalidSettingsError, read_settings, require_safe_paths
from contracts.digests import Digest
from contracts.protocol.invite import HttpUrl
from contracts.protocol.messages import Address
from tier_global.errors import SetupError

SETTINGS_FILE = "node.toml"
INNER_COMMAND = (sys.executable, "-P", "-m", "tier_local")


class NodeConfig(BaseModel):
    """Who the node is, and where keys, chain and hub are. The table ``network`` is the inner tier's."""

    model_config = ConfigDict(frozen=True, extra="forbid", use_attribute_docstrings=True)

    address: Address
    """The account by which the consortium knows this node, for ever."""
    rpc_url: HttpUrl
    """The chain's JSON-RPC endpoint. The node believes what it says: use one that the hub does not run."""
    ca_file: Annotated[Path | None, Field(examples=["own-ca.pem"])] = None
    """A private authority that you trust, for that endpoint or for a proxy (PEM)."""
    hub_url: HttpUrl
    """The hub."""
    hub_ca_file: Annotated[Path | None, Field(examples=["hub-ca.pem"])] = None
    """The hub's private authority (PEM), from the invite. It is believed about the hub only."""
    superlink_url: Annotated[HttpUrl | None, Field(examples=["https://hub.example.org:8443"])] = None
    """Where Flower's SuperLink answers, if not at ``hub_url``."""
    cache_url: Annotated[HttpUrl | None, Field(examples=["https://cache.example.org"])] = None
    """A cache of the hub's ``/v1/artifacts/`` near this node. It is asked first, and gets no token."""
    deployment_file: Path = Path("deployment.json")
    """The addresses of the consortium's contracts. Never take a new copy from the hub."""
    key_file: Path = Path("node.key")
    """The signing key. Keep a copy: unless the account has a key of its own, nothing can replace it."""
    wallet: Annotated[Address | None, Field(examples=["0x…"])] = None
    """The contract wallet (ERC-1271) that is the node's signing key, where the key signs for one."""
    signer_socket: Annotated[Path | None, Field(examples=["signer/socket"])] = None
    """Where the process answers that holds the key. Without it, what answers the hub reads the key."""
    flower_key_file: Annotated[Path | None, Field(examples=["flower.key"])] = None
    """The key by which the hub's SuperLink knows the node."""
    supernode_port: Annotated[int, Field(ge=1, le=65535)] = 9094
    """A free port on the loopback interface, between the node's own processes."""
    allowed_bundles: Annotated[tuple[Digest, ...], Field(min_length=1)]
    """The app bundles whose messages the node answers (``collegium node bundle``); two during an upgrade."""
    state_folder: Path = Path("state")
    """What the node has answered, and the adapters of open rounds."""
    server_kit: Annotated[Path | None, Field(examples=["federation/server"])] = None
    """The folder of the network's server, which ``collegium node start`` runs too."""
    ca_folder: Annotated[Path | None, Field(examples=["federation/ca"])] = None
    """The authority that vouches for server and hospitals. Only ``collegium node certify`` and ``renew`` need
    it, so it can lie on a disk that you lock away."""
    inner_command: Annotated[tuple[str, ...] | None, Field(min_length=1, examples=[["/opt/own/inner"]])] = (
        None
    )
    """A program of your own in the place of ``python -m tier_local``."""
    reports_status: bool = True
    """Whether the running node tells the hub how its sites are: their names, what ails them, when
    certificates end, and the summaries of those hospitals that share one."""
    network: dict[str, Any] = {}
    _file: Path = PrivateAttr()

    @classmethod
    def load(cls, path: Path) -> Self:
        """The settings in ``path``, with absolute paths.

        Raises:
            SetupError: missing, not TOML or not the schema; the message names the setting.
        """
        try:
            config = read_settings(cls, path, delegated=["server_kit"])
            if config.inner_command and (program := shutil.which(config.inner_command[0])):
                require_safe_paths(path, {"inner_command": Path(program)})
        except InvalidSettingsError as error:
            raise SetupError(str(error)) from error
        config._file = path.resolve()
        return config

    @property
    def file(self) -> Path:
        """Where they were loaded from."""
        return self._file

    @property
    def effective_superlink_url(self) -> str:
        """Where Flower's SuperLink answers."""
        return self.superlink_url or self.hub_url

    @model_validator(mode="after")
    def _key_needs_tls(self) -> Self:
        if self.flower_key_file is not None and not self.effective_superlink_url.startswith("https://"):
            raise ValueError("flower_key_file needs a hub at https://")
        return self
