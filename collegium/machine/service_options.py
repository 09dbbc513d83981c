"""The options of ``init`` that a node and a hospital share: the service's proxy and its REST API."""

from dataclasses import dataclass
from pathlib import Path

from collegium.http.proxies import read_proxy_settings
from collegium.machine.api.store import API_FOLDER, FIRST_TOKEN_FILE
from collegium.machine.commands import require_unchanged
from collegium.system.api_settings import DEFAULT_API_PORTS, ApiSettings
from collegium.system.settings_file import Machine


@dataclass(frozen=True)
class ServiceOptions:
    """The values of ``--proxy-url`` and ``--api-port``; None if omitted."""

    proxy_url: str | None
    api_port: int | None

    def build_settings(self, machine: Machine) -> dict[str, object]:
        """Return the settings for a new installation."""
        port = DEFAULT_API_PORTS[machine] if self.api_port is None else self.api_port
        proxy = {} if self.proxy_url is None else {"proxy_url": self.proxy_url or None}
        return {**read_proxy_settings(), **proxy, "api": {"port": port} if port else None}

    def require_unchanged(self, file: Path, proxy_url: str | None, api: ApiSettings | None) -> None:
        """Raise ``CommandError`` if an option differs from an existing installation's setting."""
        api_port = api.port if api else 0
        require_unchanged(
            file, {"--proxy-url": (self.proxy_url, proxy_url or ""), "--api-port": (self.api_port, api_port)}
        )


def describe_service(home: Path, api_url: str | None, *, has_proxy: bool) -> list[str]:
    """Return the lines in which ``init`` tells the operator about the proxy and the API."""
    lines = ["The service connects through the proxy in the setting proxy_url."] if has_proxy else []
    if api_url is not None:
        lines.append(
            f"Its API is at {api_url}/docs, and the first token in {home / API_FOLDER / FIRST_TOKEN_FILE}."
        )
    return lines


def describe_start(machine: Machine, home: Path, *, is_system_install: bool) -> str:
    """Return the line in which ``init`` tells the operator how to start the service."""
    if is_system_install:
        return f"  systemctl enable --now collegium-{machine}    # without systemd: collegium {machine} start"
    return f"  collegium {machine} start    # units for systemd are in {home / 'systemd'}"
