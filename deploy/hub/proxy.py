"""The hub's reverse proxy: nginx's configuration file and command line."""

import os
import shutil
import subprocess
from dataclasses import asdict, dataclass
from pathlib import Path
from string import Template

from collegium.common.cli.output import CommandError, bad_input
from collegium.common.system.privileges import require_root_only
from deploy.hub.folders import (
    PUBLIC_MODE,
    install_file,
    proxy_folder,
    registered_nodes_folder,
    require_setting,
)
from orchestrator.cli.system_users import PROXY, find_service_user
from orchestrator.settings import Settings

TEMPLATE = Path(__file__).parents[1] / "proxy" / "nginx.conf.template"
_CHECK_TIMEOUT_S = 60.0


def find_nginx() -> str:
    """Return the path of the nginx executable.

    Raises:
        CommandError: nginx is not installed.
        UnsafePathError: This process is root, and another user could replace the executable.
    """
    # Debian installs it in /usr/sbin, which is not on an ordinary user's PATH.
    nginx = shutil.which("nginx", path=f"{os.environ.get('PATH', '')}{os.pathsep}/usr/sbin")
    if nginx is None:
        raise CommandError("nginx, the hub's reverse proxy, is not installed: apt-get install nginx-light")
    require_root_only(Path(nginx))
    return nginx


@dataclass(frozen=True)
class ProxySettings:
    """Values for the nginx template; each field fills the placeholder with its name in upper case."""

    proxy_folder: Path
    proxy_listen: str
    proxy_certificate: Path
    proxy_key: Path
    superlink: str
    superlink_certificates: Path
    superlink_nodes: Path
    api: str
    user: str = "root"
    """The user of nginx's worker processes, if root starts it."""
    chain_directive: str = "return 404"
    """The handling of requests for the built-in chain in nginx."""

    @classmethod
    def from_settings(cls, settings: Settings) -> "ProxySettings":
        """Build the nginx template's values from the settings; raise ``CommandError`` if one is not set."""
        host, port, user = settings.proxy_host, settings.proxy_address[1], find_service_user(settings, PROXY)
        listen = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        return cls(
            proxy_folder=proxy_folder(settings),
            proxy_listen=f"{listen} ipv6only=off" if host == "::" else listen,
            proxy_certificate=require_setting(settings.certificate_file, "certificate_file"),
            proxy_key=require_setting(settings.certificate_key_file, "certificate_key_file"),
            superlink=f"127.0.0.1:{settings.superlink_port}",
            superlink_certificates=require_setting(
                settings.superlink_certificate_file, "superlink_certificate_file"
            ),
            superlink_nodes=registered_nodes_folder(settings),
            api=settings.local_url.removeprefix("http://"),
            user="root" if user is None else user.name,
            chain_directive=f"proxy_pass {settings.chain_rpc_url()}"
            if settings.chain_port
            else cls.chain_directive,
        )

    @property
    def file(self) -> Path:
        """The default path of the generated ``nginx.conf``."""
        return self.proxy_folder / "nginx.conf"

    def write(self, file: Path | None = None) -> None:
        """Render nginx's configuration, and write it atomically to ``file`` or else to ``self.file``.

        Raises:
            CommandError: A value contains a character that nginx would interpret.
        """
        values = {name.upper(): str(value) for name, value in asdict(self).items()}
        for value in values.values():
            if set(value) & set('$"\\'):
                raise bad_input(
                    f'nginx does not allow $, " or \\ in {value}: choose another folder', "bad_settings"
                )
        # safe_substitute leaves nginx's own $variables in place.
        install_file(
            file or self.file, Template(TEMPLATE.read_text()).safe_substitute(values).encode(), PUBLIC_MODE
        )

    def command(self, file: Path | None = None) -> list[str]:
        """Return the command line that runs nginx in the foreground with ``file``, or the default path."""
        file = file or self.file
        directives = f'daemon off; pid "{file.with_name("nginx.pid")}";'
        if os.geteuid() == 0:
            directives += f" user {self.user};"
        return [find_nginx(), "-e", "stderr", "-c", str(file), "-g", directives]

    def check(self, file: Path) -> None:
        """Write the configuration to ``file`` and test it with ``nginx -t``.

        Raises:
            CommandError: nginx rejects it.
        """
        self.write(file)
        result = subprocess.run(
            [*self.command(file), "-t", "-q"], capture_output=True, text=True, timeout=_CHECK_TIMEOUT_S
        )
        if result.returncode:
            message = result.stderr.strip().partition("\n")[0].partition(": ")[2]
            raise CommandError(f"nginx rejects its configuration ({message}): correct hub.toml")
