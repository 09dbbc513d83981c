"""Where a local run keeps everything: one folder, one sub-folder or file per subject."""

import json
import os
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class RunLayout:
    """The paths below the folder of one run."""

    folder: Path

    @property
    def marker(self) -> Path:
        """Says that this folder is a run's, and may be removed for the next one."""
        return self.folder / ".collegium-run"

    @property
    def logs(self) -> Path:
        return self.folder / "logs"

    @property
    def hub(self) -> Path:
        """What ``collegium hub init`` fills."""
        return self.folder / "hub"

    @property
    def hub_settings(self) -> Path:
        return self.hub / "hub.toml"

    @property
    def keys(self) -> Path:
        return self.hub / "keys"

    @property
    def tokens(self) -> Path:
        return self.hub / "tokens"

    @property
    def chain_state(self) -> Path:
        return self.folder / "chain" / "state.json"

    @property
    def chain_history(self) -> Path:
        """Old states that Anvil has no room for; of no use to the next Anvil."""
        return self.folder / "chain" / "history"

    @property
    def deployment(self) -> Path:
        return self.hub / "deployment.json"

    @property
    def database(self) -> Path:
        return self.hub / "database" / "hub.sqlite3"

    @property
    def artifacts(self) -> Path:
        return self.hub / "artifacts"

    @property
    def coordinator_journal(self) -> Path:
        return self.hub / "journal.jsonl"

    @property
    def hub_ca(self) -> Path:
        return self.hub / "tls" / "ca.pem"

    @property
    def data(self) -> Path:
        return self.folder / "data"

    @property
    def test_records(self) -> Path:
        return self.data / "test.jsonl"

    @property
    def task(self) -> Path:
        return self.folder / "task"

    @property
    def spec(self) -> Path:
        return self.task / "task.json"

    @property
    def initial_adapter(self) -> Path:
        return self.task / "adapter.safetensors"

    @property
    def evaluations(self) -> Path:
        return self.folder / "evaluations"

    @property
    def baselines(self) -> Path:
        return self.folder / "baselines"

    @property
    def result(self) -> Path:
        return self.folder / "adapter"

    @property
    def report(self) -> Path:
        return self.folder / "report.json"

    @property
    def approved_actions(self) -> Path:
        """What the council has agreed on, and not yet ordered."""
        return self.folder / "council" / "minutes.json"

    @property
    def pinned_council(self) -> Path:
        """For ``collegium verify --signers``."""
        return self.folder / "council" / "signers.txt"

    @property
    def funder_key(self) -> Path:
        return self.folder / "funder" / "key"

    def council_key(self, member: str) -> Path:
        return self.folder / "council" / member / "key"

    def network(self, name: str) -> Path:
        """The folder of one network: its own files, which the hub never opens."""
        return self.folder / "networks" / name

    def federation(self, name: str) -> Path:
        """Where the startup kits of a network's participants lie, when its federation is deployed."""
        return self.network(name) / "federation"

    def node_settings(self, name: str) -> Path:
        return self.network(name) / "node.toml"

    def hospital_settings(self, network: str, hospital: str) -> Path:
        return self.network(network) / hospital / "hospital.toml"

    def signer_socket(self, name: str) -> Path:
        """Where the process that holds the node's key is asked for signatures."""
        return self.network(name) / "signer" / "socket"

    def make(self) -> None:
        """Make the folders; those with secrets only for their owner."""
        self.folder.mkdir(parents=True, exist_ok=True)
        self.marker.write_text("The folder of a local run of Collegium; the next run removes it.\n")
        for folder in (self.chain_state.parent, self.hub, self.evaluations):
            folder.mkdir(parents=True, exist_ok=True)
        # Logs too: a daemon may say more than its author meant to.
        for folder in (self.keys, self.tokens, self.logs):
            folder.mkdir(mode=0o700, exist_ok=True)


def write_json(path: Path, value: object) -> None:
    """Write ``value`` as indented JSON, all at once."""
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_name(path.name + ".part")
    temporary.write_text(json.dumps(value, indent=2, ensure_ascii=False) + "\n")
    os.replace(temporary, path)


def write_secret(path: Path, text: str) -> None:
    """Write a file that only its owner can read."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "w") as file:
        file.write(text + "\n")
