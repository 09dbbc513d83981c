"""The steps of ``init`` that a node and a hospital share."""

import json
import os
import shlex
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace

from collegium.common.cli.output import bad_input
from collegium.common.http.proxies import read_proxy_settings
from collegium.common.machine.commands import call_as_owner, make_folder
from collegium.common.machine.maintenance_cli import InitOptions
from collegium.common.machine.operations.commands import LocalCaller
from collegium.common.machine.units import install_units
from collegium.common.system.api_settings import API_FOLDER, DEFAULT_API_PORTS, FIRST_TOKEN_FILE, ApiSettings
from collegium.common.system.privileges import resolve_folder
from collegium.common.system.settings_file import CONFIG_VARIABLE, Machine, default_folder
from collegium.common.system.setup import enable_unit, require_systemd
from contracts.audit.log import AuditOutcome


class _FirstCaller(LocalCaller):
    """The first ``init``, which begins the audit log before there are settings."""

    def audit(self, action: str, outcome: AuditOutcome, reason: str | None, detail: str | None) -> int:
        """Append the row as the folder's owner."""
        from collegium.common.machine.api.store import ApiStore

        file, context = self.settings_file, replace(self.build_audit_context(action), reason=reason)
        return call_as_owner(file.parent, int, lambda: ApiStore(file).audit(context, outcome, detail))


class Installation:
    """The folder, system user and service that ``init`` sets up. Creating this object writes nothing."""

    def __init__(self, machine: Machine, options: InitOptions) -> None:
        self._machine, self._options, self._service = machine, options, f"collegium-{machine}"
        self.is_system_install = options.folder is None and os.geteuid() == 0
        if options.start:
            require_systemd(is_system_install=self.is_system_install)
        self.home = resolve_folder(options.folder or default_folder(machine))
        self.file = self.home / f"{machine}.toml"
        self.is_new = not self.file.exists()
        self.user = options.user or (self._service if self.is_system_install else None)

    def build_settings(self) -> dict[str, object]:
        """Return the proxy and API settings for a new installation."""
        url, port = self._options.proxy_url, self._options.api_port
        port = DEFAULT_API_PORTS[self._machine] if port is None else port
        proxy = {} if url is None else {"proxy_url": url or None}
        return {**read_proxy_settings(), **proxy, "api": {"port": port} if port else None}

    def require_unchanged(
        self, proxy_url: str | None, api: ApiSettings | None, **options: tuple[object, object]
    ) -> None:
        """Refuse the options of a repeated ``init`` that differ from the settings, instead of ignoring them.

        Args:
            proxy_url: The proxy setting that is in force.
            api: The API setting that is in force.
            **options: For each other option, the given value (None if omitted) and the one that is in force.
        """
        options["proxy_url"] = self._options.proxy_url, proxy_url or ""
        options["api_port"] = self._options.api_port, api.port if api else 0
        for name, (given, current) in options.items():
            if given is not None and given != current:
                raise bad_input(
                    f"--{name.replace('_', '-')} differs from the installation, and `init` changes no "
                    f"setting: edit {self.file}. Names and the server's address are part of the "
                    "certificates, and need a new installation"
                )

    @contextmanager
    def set_up(self, *, has_invite: bool) -> Iterator[None]:
        """Create the folder, and log the block as an ``init``. It runs only after its first row."""
        make_folder(self.home, self.user)
        caller = (LocalCaller if self.file.exists() else _FirstCaller)(self._machine, self.file, None)
        with caller.audited("init", json.dumps({"invite": "a file"}) if has_invite else None):
            yield

    def finish(self, units: Mapping[str, str], proxy_url: str | None, api: ApiSettings | None) -> list[str]:
        """Install the units, start them if requested, and return what the operator must be told."""
        lines = [f"The {self._machine}'s settings are in {self.file}{'' if self.is_new else ', unchanged'}."]
        if proxy_url:
            lines.append("The service connects through the proxy in the setting proxy_url.")
        if api is not None:
            token_file = self.home / API_FOLDER / FIRST_TOKEN_FILE
            lines.append(f"Its API is at {api.url}/docs, and the first token in {token_file}.")
        lines += install_units(units, self.home, is_system_install=self.is_system_install)
        if self._options.start:
            enable_unit(self._service)
        return lines

    def describe_next_steps(self, *before_start: str) -> Iterator[str]:
        """Yield the lines that tell the operator how to start and check the service."""
        yield "\nNext:"
        if self._options.folder is not None:
            yield f"  export {CONFIG_VARIABLE}={shlex.quote(str(self.file))}"
        yield from before_start
        start = f"collegium {self._machine} start"
        if not self.is_system_install:
            yield f"  {start}    # units for systemd are in {self.home / 'systemd'}"
        elif not self._options.start:
            yield f"  systemctl enable --now {self._service}    # without systemd: {start}"
        yield f"  collegium {self._machine} doctor"
