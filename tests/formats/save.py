"""Rewrites the fingerprints, states and archives of the package's version: `python -m tests.formats.save`."""

import json
import os
import shutil
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import collegium
from collegium.common.system.settings_file import render_toml
from contracts.digests import ZERO_DIGEST, sha256_digest
from contracts.protocol.messages import Commit
from contracts.versions import NODE_SETTINGS
from deploy.consortium.deployed.ports import reserve_port
from deploy.hub.builtin_chain.service import ensure_chain_runs
from orchestrator.composition import open_database
from orchestrator.worker.loop import build_worker
from tests.chain.anvil import Anvil
from tests.chain.consortium import MEMBERS
from tests.chain.hub_folder import COUNCIL, HubFolder
from tests.formats import saved_states
from tests.formats.archives import save_archives
from tests.formats.schemas import FINGERPRINTS_FILE, STATES, compute_fingerprints
from tests.support.kind_data import make_table
from tests.support.kind_tasks import DraftedTask, Site
from tests.support.replies import decode_success
from tests.support.task_specs import changed
from tier_global.node.config import NodeConfig
from tier_global.node.factory import list_database_files, open_node_database
from tier_global.rounds.stages import Stage
from tier_global.signer.rules import SignatureLog
from tier_local.common.network import Network
from tier_local.hospital.withdrawal import withdraw
from tier_local.nvflare.provisioning.hospital import render_settings
from tier_local.site.policy import consent

_RELEASED = ("0.2.0", "0.3.0")
"""The versions whose folders are frozen."""
_SKIPPED = {
    "hub": ("keys", "tls", "tokens", "coordinator", "flower", "proxy", "superlink", "systemd"),
    "node": (),
    "hospital": ("upload.jsonl", "progress", "staging", "state/checkpoints", "state/site.log"),
}
"""Secrets, files that `upgrade` writes anew, and leftovers."""


def _build_hub(home: Path) -> None:
    """Found a consortium on the built-in chain, and index its blocks."""
    port = reserve_port()
    hub = HubFolder(home, Anvil(f"http://127.0.0.1:{port}", 0))
    options = [each for each in hub.options() if "rpc-url" not in each and "confirmations" not in each]
    with patch.dict(os.environ):
        hub.run("hub", "init", *options, *COUNCIL, f"--set=chain_port={port}")
        with ensure_chain_runs(hub.settings), closing(open_database(hub.settings)) as database:
            indexer = build_worker(hub.settings.model_copy(update={"flower_home": None})).indexer
            indexer.database = database
            indexer.run_once()


def _build_node(home: Path) -> None:
    """Write a node that has signed a vote and failed to train. It has no keys, and so no NVFlare server."""
    url = "https://hub.example.org"
    settings = {"address": MEMBERS[0], "hub_url": url, "rpc_url": f"{url}/v1/rpc", "api": {"port": 8111}}
    network = {
        "name": "aurora",
        "sites": [{"name": "north", "data_folder": "north"}],
        "model_cache": "models",
    }
    text = render_toml(NodeConfig, settings | {"allowed_bundles": [ZERO_DIGEST]}, NODE_SETTINGS)
    home.mkdir()
    (home / "node.toml").write_text(f"{text}[network]\n{render_toml(Network, network)}")
    shutil.copy(home.with_name("hub") / "deployment.json", home)
    config = NodeConfig.load(home / "node.toml")
    with open_node_database(config) as database, SignatureLog(list_database_files(config)[0]) as log:
        database.record_failure(1, 1, Stage.TRAIN, "too_late", "the phase had ended")
        log.store(Commit.model_construct(task=1, round=2, context=ZERO_DIGEST), sha256_digest(b"vote"))


def _build_hospital(home: Path) -> None:
    """Train a private task for a round, withdraw a patient, and approve a second task under a waiver."""
    task = DraftedTask(home.with_name("task"), "tabular-classification", make_table(60), ["--epsilon=8"])
    site = Site(home)
    values = {"name": "north", "network": "aurora", "ca_fingerprint": "00" * 32, "data_folder": "records"}
    site.hospital.file.write_text(render_settings(values))
    (home / "state").mkdir(mode=0o700)
    (home / "state" / consent.KEY_FILE).write_bytes(b"not a secret".ljust(32, b"."))
    site.join(task, "stays")
    decode_success(site.request(task, "train"))
    withdraw(site.hospital, [], [], [], ["P0-1"], dry_run=False)
    waiver = site.hospital.get_protection("stays").describe_waiver().disclosure_digest
    site.approve(changed(task.spec, name="without-noise", privacy=None), "stays", waiver)


def main() -> None:
    """Build each role in a temporary folder, and replace the saved one."""
    if collegium.__version__ in _RELEASED:
        sys.exit(f"{collegium.__version__} is released, so its folder is frozen: raise the package's version")
    with tempfile.TemporaryDirectory() as name:
        out, facts = Path(name, "saved"), {}
        for role, build, read_facts in (
            ("hub", _build_hub, saved_states.read_hub_facts),
            ("node", _build_node, saved_states.read_node_facts),
            ("hospital", _build_hospital, saved_states.read_hospital_facts),
        ):
            build(home := Path(name, role))
            facts[role] = read_facts(home)
            saved_states.save_folder(home, out / role, _SKIPPED[role])
        for file, content in ((saved_states.FACTS_FILE, facts), (FINGERPRINTS_FILE, compute_fingerprints())):
            (out / file).write_text(json.dumps(content, indent=2) + "\n")
        shutil.rmtree(STATES / collegium.__version__, ignore_errors=True)
        shutil.copytree(out, STATES / collegium.__version__)
        save_archives(Path(name))


if __name__ == "__main__":
    main()
