"""The files and folders of a consortium on this machine."""

import json
from pathlib import Path

from collegium.common.system.files import atomic_write

MIN_PHASE_S = 10
"""The shortest phase that the local chain's contracts allow."""
NETWORK_FILE = "network.json"
"""The settings of a network that runs in the simulation's own process."""


class RunLayout:
    """The paths inside one run's folder. With a `scratch` folder, the networks and hospitals work there."""

    def __init__(self, folder: Path, scratch: Path | None = None) -> None:
        self.folder = folder
        self.networks = (scratch or folder) / "networks"
        """The folder of the networks' private folders."""
        self.resume = folder / "resume"
        """The folder of what an unfinished simulation needs in order to go on."""
        self.resume_inputs, self.resume_state = self.resume / "inputs.json", self.resume / "state.zip"
        self.marker = folder / ".collegium-run"
        """The file that marks a folder as created by the demo, so that the next run may delete it."""
        self.logs = folder / "logs"
        """The folder with one log file per daemon and command."""
        self.hub = folder / "hub"
        """The folder that ``collegium hub init`` fills."""
        self.hub_settings = self.hub / "hub.toml"
        """The hub's settings file."""
        self.keys = self.hub / "keys"
        """The folder of the hub's private keys."""
        self.tokens = self.hub / "tokens"
        """The folder of the hub's API tokens, one file per role."""
        self.chain_state = folder / "chain" / "state.json"
        """The file in which Anvil, the local Ethereum chain, saves its state."""
        self.chain_history = folder / "chain" / "history"
        """The folder in which Anvil, the local chain, caches old states; it is useless after a restart."""
        self.deployment = self.hub / "deployment.json"
        """The JSON file with the contracts' addresses."""
        self.database = self.hub / "database" / "hub.sqlite3"
        """The hub's SQLite database."""
        self.artifacts = self.hub / "artifacts"
        """The hub's artifact store."""
        self.coordinator_journal = self.hub / "journal.jsonl"
        """The round coordinator's record of timings."""
        self.hub_ca = self.hub / "tls" / "ca.pem"
        """The certificate of the hub's private CA, which issues the proxy's certificate."""
        self.superlink_certificate = self.hub / "tls" / "superlink.pem"
        """The SuperLink's self-signed certificate."""
        self.ports = folder / "ports.json"
        """The JSON file with the ports of the chain and the hub, saved for ``collegium demo --reopen``."""
        self.learning_curve = folder / "learning-curve.png"
        """The plot of the test metric after each round."""
        self.data = folder / "data"
        """The folder of the hospitals' records."""
        self.task = folder / "task"
        """The folder of the task's spec, terms and initial adapter."""
        self.result = folder / "adapter"
        """The folder of the final adapter, in PEFT format."""
        self.report = folder / "report.json"
        """The run's report; it exists once the run has finished."""
        self.pinned_council = folder / "council" / "signers.txt"
        """The file with the council members' addresses, for ``collegium verify --signers``."""
        self.funder_key = folder / "funder" / "key"
        """The key file of the account that funds the demo's rewards with test tokens."""

    def policy_file(self, network: str, hospital: str) -> Path:
        """Return the file of a hospital's policy."""
        return self.network(network) / hospital / "policy" / "policy.json"

    def council_key(self, member: str) -> Path:
        """Return the key file of a council member."""
        return self.folder / "council" / member / "key"

    def network(self, name: str) -> Path:
        """Return a network's private folder, which the hub never reads."""
        return self.networks / name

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
        for folder in (self.chain_state.parent, self.hub):
            folder.mkdir(parents=True, exist_ok=True)
        # Logs are private too, in case a daemon logs something sensitive.
        for folder in (self.keys, self.tokens, self.logs):
            folder.mkdir(mode=0o700, exist_ok=True)


def write_json(path: Path, value: object) -> None:
    """Write ``value`` atomically as indented JSON."""
    path.parent.mkdir(parents=True, exist_ok=True)
    atomic_write(path, (json.dumps(value, indent=2, ensure_ascii=False) + "\n").encode())
