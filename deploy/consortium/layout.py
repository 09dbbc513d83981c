"""The files and folders of a consortium on this machine."""

import json
from dataclasses import dataclass
from pathlib import Path

from collegium.cli.output import CommandError
from collegium.system.files import atomic_write

ANVIL = Path(__file__).parents[2] / "contracts" / "evm" / "node_modules" / ".bin" / "anvil"
"""The local chain's executable. `make setup` installs it, so it exists only in a source checkout."""
MIN_PHASE_S = 10
"""The shortest phase that the local chain's contracts allow."""


@dataclass(frozen=True)
class RunLayout:
    """The paths inside one run's folder."""

    folder: Path

    @property
    def marker(self) -> Path:
        """The file that marks a folder as created by the demo, so that the next run may delete it."""
        return self.folder / ".collegium-run"

    @property
    def logs(self) -> Path:
        """The folder with one log file per daemon and command."""
        return self.folder / "logs"

    @property
    def hub(self) -> Path:
        """The folder that ``collegium hub init`` fills."""
        return self.folder / "hub"

    @property
    def hub_settings(self) -> Path:
        """The hub's settings file."""
        return self.hub / "hub.toml"

    @property
    def keys(self) -> Path:
        """The folder of the hub's private keys."""
        return self.hub / "keys"

    @property
    def tokens(self) -> Path:
        """The folder of the hub's API tokens, one file per role."""
        return self.hub / "tokens"

    @property
    def chain_state(self) -> Path:
        """The file in which Anvil, the local Ethereum chain, saves its state."""
        return self.folder / "chain" / "state.json"

    @property
    def chain_history(self) -> Path:
        """The folder in which Anvil, the local chain, caches old states; it is useless after a restart."""
        return self.folder / "chain" / "history"

    @property
    def deployment(self) -> Path:
        """The JSON file with the contracts' addresses."""
        return self.hub / "deployment.json"

    @property
    def database(self) -> Path:
        """The hub's SQLite database."""
        return self.hub / "database" / "hub.sqlite3"

    @property
    def artifacts(self) -> Path:
        """The hub's artifact store."""
        return self.hub / "artifacts"

    @property
    def coordinator_journal(self) -> Path:
        """The round coordinator's record of timings and traffic."""
        return self.hub / "journal.jsonl"

    @property
    def hub_ca(self) -> Path:
        """The certificate of the hub's private CA, which issues the proxy's certificate."""
        return self.hub / "tls" / "ca.pem"

    @property
    def superlink_certificate(self) -> Path:
        """The SuperLink's self-signed certificate."""
        return self.hub / "tls" / "superlink.pem"

    @property
    def ports(self) -> Path:
        """The JSON file with the ports of the chain and the hub, saved for ``collegium demo --reopen``."""
        return self.folder / "ports.json"

    @property
    def learning_curve(self) -> Path:
        """The plot of the test metric after each round."""
        return self.folder / "learning-curve.png"

    @property
    def data(self) -> Path:
        """The folder of the hospitals' records and the test set."""
        return self.folder / "data"

    @property
    def test_records(self) -> Path:
        """The JSONL file of the test set, which no hospital holds."""
        return self.data / "test.jsonl"

    @property
    def task(self) -> Path:
        """The folder of the task's spec, terms and initial adapter."""
        return self.folder / "task"

    @property
    def result(self) -> Path:
        """The folder of the final adapter, in PEFT format."""
        return self.folder / "adapter"

    @property
    def report(self) -> Path:
        """The run's report; it exists once the run has finished."""
        return self.folder / "report.json"

    @property
    def approved_actions(self) -> Path:
        """The JSON file that lists the governance actions that the simulated council may currently sign."""
        return self.folder / "council" / "approved-actions.json"

    @property
    def pinned_council(self) -> Path:
        """The file with the council members' addresses, for ``collegium verify --signers``."""
        return self.folder / "council" / "signers.txt"

    @property
    def funder_key(self) -> Path:
        """The key file of the account that funds the demo's rewards with test tokens."""
        return self.folder / "funder" / "key"

    def policy_file(self, network: str, hospital: str) -> Path:
        """Return the file of a hospital's policy."""
        return self.network(network) / hospital / "policy" / "policy.json"

    def council_key(self, member: str) -> Path:
        """Return the key file of a council member."""
        return self.folder / "council" / member / "key"

    def network(self, name: str) -> Path:
        """Return a network's private folder, which the hub never reads."""
        return self.folder / "networks" / name

    def federation(self, name: str) -> Path:
        """Return the folder of a deployed network's NVFlare startup kits."""
        return self.network(name) / "federation"

    def node_settings(self, name: str) -> Path:
        """Return the settings file of a network's node."""
        return self.network(name) / "node.toml"

    def hospital_settings(self, network: str, hospital: str) -> Path:
        """Return the settings file of a hospital in a deployed network."""
        return self.network(network) / hospital / "hospital.toml"

    def signer_socket(self, name: str) -> Path:
        """Return the socket of the signer process, which holds a node's key."""
        return self.network(name) / "signer" / "socket"

    def make(self) -> None:
        """Create the daemons' folders. Those for keys, tokens and logs are accessible only to their owner."""
        self.folder.mkdir(parents=True, exist_ok=True)
        for folder in (self.chain_state.parent, self.hub):
            folder.mkdir(parents=True, exist_ok=True)
        # Logs are private too, in case a daemon logs something sensitive.
        for folder in (self.keys, self.tokens, self.logs):
            folder.mkdir(mode=0o700, exist_ok=True)


def require_anvil() -> None:
    """Raise ``CommandError`` unless the local chain is installed."""
    if not ANVIL.exists():
        raise CommandError(
            f"the local chain Anvil is not at {ANVIL}. It is installed only in a source checkout: clone the "
            "repository and run `make demo` there",
            code="no_anvil",
        )


def write_json(path: Path, value: object) -> None:
    """Write ``value`` atomically as indented JSON."""
    path.parent.mkdir(parents=True, exist_ok=True)
    atomic_write(path, (json.dumps(value, indent=2, ensure_ascii=False) + "\n").encode())
