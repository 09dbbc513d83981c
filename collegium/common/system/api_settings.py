"""The ``api`` setting of a node or a hospital, and the command that serves that API."""

import os
import sys
from ipaddress import ip_address
from pathlib import Path
from typing import Annotated, Self

from pydantic import BaseModel, ConfigDict, Field, model_validator

from collegium.common.system.settings_file import Machine

API_FOLDER = "api"
"""The API's folder, next to the machine's settings. No sandbox of a site or of a node can read it."""
DATABASE_FILE = "api.sqlite"
FIRST_TOKEN_FILE = "operator.token"
OIDC_SECRET_FILE = "oidc.secret"
DEFAULT_API_PORTS: dict[Machine, int] = {"hospital": 8110, "node": 8111}


class ApiSettings(BaseModel):
    """The address and TLS certificate of a machine's REST API."""

    model_config = ConfigDict(frozen=True, extra="forbid", use_attribute_docstrings=True)

    host: str = "127.0.0.1"
    """The IP address to listen on. Any address but loopback requires TLS."""
    port: Annotated[int, Field(ge=1024, le=65535)]
    """The port to listen on."""
    certificate_file: Path | None = None
    """The TLS certificate chain (PEM)."""
    key_file: Path | None = None
    """The certificate's private key (PEM)."""

    @model_validator(mode="after")
    def _require_tls(self) -> Self:
        if (self.certificate_file is None) != (self.key_file is None):
            raise ValueError("certificate_file and key_file must be set together")
        if not ip_address(self.host).is_loopback and self.certificate_file is None:
            raise ValueError(f"listening on {self.host} requires TLS: set certificate_file and key_file")
        return self

    @property
    def url(self) -> str:
        """The API's base URL."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{'https' if self.certificate_file else 'http'}://{host}:{self.port}"


def build_api_command(module: str, settings_file: Path) -> list[str]:
    """Return the command line of a child process that serves a module's `API` until this process exits."""
    return [
        sys.executable,
        "-P",
        "-m",
        "collegium.common.machine.api",
        module,
        str(settings_file),
        str(os.getpid()),
    ]
