"""A hub in one folder, made by ``collegium hub init`` on a real chain; its commands run in this process."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from typer.testing import CliRunner

from collegium.cli.main import app
from collegium.system.settings_file import read_values
from contracts.protocol.signatures import derive_address, new_private_key
from deploy.demo.ports import free_ports
from orchestrator.settings import Settings, build_settings
from tests.chain.anvil import Anvil
from tests.chain.world import MEMBERS, write_key

COUNCIL = (*(f"--member={member}" for member in MEMBERS), "--threshold=2")


@dataclass
class HubFolder:
    """``folder`` need not exist."""

    folder: Path
    anvil: Anvil

    @property
    def config(self) -> Path:
        """Its hub.toml."""
        return self.folder / "hub.toml"

    @property
    def settings(self) -> Settings:
        """What that says."""
        return build_settings(read_values(self.config, Settings.model_fields), self.config)

    def options(self) -> list[str]:
        """What a new hub is told, but for its contracts."""
        proxy, api, superlink = free_ports(3)
        settings = {"port": api, "superlink_port": superlink, "proxy_host": "127.0.0.1", "confirmations": 0}
        others = (f"--set={name}={value}" for name, value in settings.items())
        return [f"--public-url=https://localhost:{proxy}", f"--rpc-url={self.anvil.rpc_url}", *others]

    def give_relayer(self) -> str:
        """Put a key with gas where ``init`` would make one; its address."""
        (self.folder / "keys").mkdir(parents=True)
        write_key(self.folder / "keys" / "relayer", key := new_private_key())
        self.anvil.give_gas(derive_address(key))
        return derive_address(key)

    def invoke(self, *arguments: object) -> tuple[int, Any]:
        """A command's exit code and answer."""
        command = [*map(str, arguments), "--config", str(self.config), "--json"]
        result = CliRunner().invoke(app, command, catch_exceptions=False)
        return result.exit_code, json.loads(result.stdout or json.dumps(result.stderr))

    def run(self, *arguments: object) -> Any:
        """The data of a command that succeeds."""
        code, response = self.invoke(*arguments)
        assert code == 0, response
        return response["data"]

    def run_failing(self, code: int, *arguments: object) -> str:
        """The sentence of a command that ends with this code."""
        found, response = self.invoke(*arguments)
        assert found == code, response
        return str(response["error"]["message"])
