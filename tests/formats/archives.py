"""Writes what users keep apart from their machines: a backup of each role, an evidence bundle and a LoRA run.

The backups hold throwaway keys, and `identity.txt` decrypts them.
"""

import json
import os
import shutil
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import numpy as np

import collegium
from contracts.digests import sha256_digest
from deploy.demo import random_llama
from orchestrator.artifacts.folder import FolderArtifactStore
from orchestrator.audit.queries import AuditRepository
from orchestrator.common.clock import SystemClock
from orchestrator.composition import open_artifacts
from orchestrator.reports.evidence import EvidenceService
from orchestrator.worker.indexer import Indexer
from tests.chain.anvil import running_anvil
from tests.chain.consortium import COUNCIL_LINE, ChainConsortium
from tests.chain.hub_folder import HubFolder
from tests.chain.test_verify_bundle import ENTRY
from tests.formats import saved_states
from tests.integration.collegium.common.machine.test_backup import run
from tests.support.backup_keys import IDENTITY, RECIPIENT
from tests.support.databases import new_database, open_test_database
from tier_global.node.config import NodeConfig

ARCHIVES = Path(__file__).with_name("archived")
ARTIFACT = b"a model"
ROWS = [{"who": f"P{n}", "age": 20 + n, "outcome": "AB"[n % 3 == 0]} for n in range(60)]


def save_backups(homes, out):
    """Back up the machines in the subfolders `hub`, `node` and `hospital`, and return their facts."""
    (out / "identity.txt").write_text(f"{IDENTITY}\n")
    open_artifacts(HubFolder(homes / "hub", None).settings).put(sha256_digest(ARTIFACT), [ARTIFACT])
    NodeConfig.load(homes / "node/node.toml").key_file.write_text("not a key")
    facts = {}
    for role in ("hub", "node", "hospital"):
        facts[role] = getattr(saved_states, f"read_{role}_facts")(homes / role)
        options = ["--out", out / f"{role}.zip.age", "--recipient", RECIPIENT]
        with patch.dict(os.environ):
            run(role, "backup", "--config", homes / role / f"{role}.toml", *options)
    return facts


def save_bundle(scratch, out):
    """Play a task of one round, and export its evidence."""
    with (
        running_anvil(scratch / "anvil.log") as anvil,
        closing(open_test_database(new_database(scratch))) as database,
    ):
        consortium = ChainConsortium.deploy(anvil, scratch)
        consortium.play_round(task := consortium.create_task(rounds=1))
        with database.write() as unit:
            for _ in range(3):
                unit[AuditRepository].append(ENTRY)
        at, store = consortium.deployment, FolderArtifactStore(consortium.artifacts.folder, 1 << 20)
        Indexer(database, consortium.reader, SystemClock(), at.block, 0).run_once()
        bundle = EvidenceService(database, store, at, (anvil.rpc_url,)).bundle(task)
        (out / "bundle.zip").write_bytes(b"".join(bundle))
    (out / "deployment.json").write_bytes(at.to_json())
    (out / "signers.txt").write_text(COUNCIL_LINE)


def draft_language_task(scratch):
    """Draft a task, which puts the same base model into the folder `models` on every machine."""
    random_llama.write(scratch / "llama")
    options = {"label": "outcome", "patient": "who", "prompt": "age", "private": False}
    return collegium.draft(ROWS, model=scratch / "llama", model_cache=scratch / "models", **options)


def save_run(scratch, out):
    """Store a run with random LoRA weights, and return its predictions."""
    task, cache = draft_language_task(scratch), scratch / "models"
    built = task.update(data={"stratum_weights": "equal"}, adapter={"rank": 1}).build(scratch / "task")
    saved = collegium.Run.create(out / "run", built.spec, model_cache=cache, columns=task.columns)
    initial, random = built.spec.manifest.decode(built.adapter_file.read_bytes()), np.random.RandomState(0)
    tensors = {key: random.normal(0, 0.1, each.shape).astype(np.float32) for key, each in initial.items()}
    saved.add_adapter("federated", built.spec.manifest.encode(tensors))
    return collegium.Run.load(out / "run", cache).predict(ROWS[:5])


def save_archives(homes):
    """Replace the archives of the package's version. `homes` has a folder for each role."""
    (out := homes / "archived").mkdir()
    facts = save_backups(homes, out)
    save_bundle(homes, out)
    facts["predictions"] = save_run(homes, out)
    (out / saved_states.FACTS_FILE).write_text(json.dumps(facts, indent=2) + "\n")
    shutil.rmtree(ARCHIVES / collegium.__version__, ignore_errors=True)
    shutil.copytree(out, ARCHIVES / collegium.__version__)
