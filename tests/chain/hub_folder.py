"""A hub that ``collegium hub init`` creates in one folder, with its commands run in-process."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from typer.testing import CliRunner

from collegium.cli.main import app
from collegium.common.system.settings_file import read_values
from contracts.protocol.signatures import derive_address, new_private_key
from deploy.consortium.deployed.ports import reserve_port
from orchestrator.settings import Settings, build_settings
from tests.chain.anvil import Anvil
from tests.chain.consortium import MEMBERS, write_key

COUNCIL = (*(f"--member={member}" for member in MEMBERS), "--threshold=2")


@dataclass
class HubFolder:
    """A hub's folder, which need not exist yet, and its chain."""

    folder: Path
    anvil: Anvil

    @property
    def config(self) -> Path:
        """The path of hub.toml."""
        return self.folder / "hub.toml"

    @property
    def settings(self) -> Settings:
        """The settings in hub.toml."""
        return build_settings(read_values(self.config, Settings.model_fields), self.config)

    def options(self) -> list[str]:
        """Return the ``hub init`` options, except those that concern the contracts."""
        proxy, api, superlink = (reserve_port() for _ in range(3))
        settings = {"port": api, "superlink_port": superlink, "proxy_host": "127.0.0.1", "confirmations": 0}
        others = (f"--set={name}={value}" for name, value in settings.items())
        return [f"--public-url=https://localhost:{proxy}", f"--rpc-url={self.anvil.rpc_url}", *others]

    def give_relayer(self) -> str:
        """Write a funded relayer key where ``init`` would create one, and return its address."""
        (self.folder / "keys").mkdir(parents=True)
        write_key(self.folder / "keys" / "relayer", key := new_private_key())
        self.anvil.give_gas(derive_address(key))
        return derive_address(key)

    def invoke(self, *arguments: object) -> tuple[int, Any]:
        """Run a command and return its exit code and JSON output."""
        command = [*map(str, arguments), "--config", str(self.config), "--json"]
        result = CliRunner().invoke(app, command, catch_exceptions=False)
        return result.exit_code, json.loads(result.stdout or json.dumps(result.stderr))

    def run(self, *arguments: object) -> Any:
        """Run a command that must succeed and return its ``data``."""
        code, response = self.invoke(*arguments)
        assert code == 0, response
        return response["data"]

    def run_failing(self, code: int, *arguments: object) -> str:
        """Run a command that must exit with ``code`` and return its error message."""
        found, response = self.invoke(*arguments)
        assert found == code, response
        return str(response["error"]["message"])
