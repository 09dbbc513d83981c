"""A single hospital without a federation, which trains and evaluates on records with a marker word.

``python -m tests.support.one_hospital FOLDER TRAINER [WHEEL]`` creates model, task and records in the folder.
"""

import json
import sys
from pathlib import Path

from contracts.digests import sha256_digest
from contracts.job import PARENT, JobKind
from contracts.task import TaskSpec
from contracts.task.base_model import FolderSource
from deploy.demo import random_llama
from tests.support.local_policies import approve_if_open, policy_fields
from tests.support.local_world import draft
from tests.support.replies import decode_failure, decode_success
from tests.support.site_requests import build_request
from tests.support.transport_double import TransportDouble
from tier_local.learning.models.model_cache import add
from tier_local.learning.plugins.store import install_plugin
from tier_local.learning.tasks.task import Task
from tier_local.messages import Meta, encode_request
from tier_local.site.cache import SiteCache
from tier_local.site.handlers import handle_request
from tier_local.site.settings import SiteFile
from tier_local.transfers import publish_chunks

WORD = "Zyxwvut"
RECORDS = 8
CHAT = {"kind": "chat", "template": "plain", "max_tokens": 64}


def make_task(folder: Path, trainer: str, plugin: str | None = None) -> TaskSpec:
    """Add the tiny model to the folder's cache, and create a task for it."""
    random_llama.write(folder / "random-llama")
    add(FolderSource(kind="folder", name="random-llama"), folder / "models", folder / "random-llama")
    training = {"steps": 2, "batch_size": 4, "learning_rate": 0.01, "seed": 7, "trainer": trainer}
    (folder / "draft.json").write_text(json.dumps(draft(data=CHAT, training=training, plugin=plugin)))
    return Task.load(folder / "draft.json", folder / "models").build(folder / "task").spec


def make_site(folder: Path, trainer: str, plugin: str | None = None) -> SiteFile:
    """Write the hospital's records and policy."""
    record = {"messages": [{"role": "user", "content": WORD}, {"role": "assistant", "content": f"{WORD}!"}]}
    (folder / "records").mkdir()
    for name in ("train.jsonl", "heldout.jsonl"):
        (folder / "records" / name).write_text((json.dumps(record) + "\n") * RECORDS)
    policy = policy_fields(trainers=[trainer], plugins=[plugin] if plugin else [])
    (folder / "policy.json").write_text(json.dumps(policy))
    return SiteFile(
        site="hospital-1",
        data_folder=folder / "records",
        model_cache=folder / "models",
        threads=1,
        progress_file=folder / "progress.json",
        policy_file=folder / "policy.json",
        state_folder=folder / "state",
    )


def run_request(
    site: SiteFile,
    spec: TaskSpec,
    kind: JobKind,
    parent: bytes,
    parent_digest: str | None = None,
    cache: SiteCache | None = None,
    round_number: int = 1,
) -> Meta:
    """Have the hospital train or evaluate the adapter ``parent``, and return its reply."""
    approve_if_open(site.policy_file, spec)
    transport = TransportDouble()
    offered = publish_chunks(
        transport, spec.manifest.iter_chunks(spec.manifest.decode(parent)), site.data_folder.parent
    )
    request = build_request(
        spec,
        kind,
        parent_digest=parent_digest or sha256_digest(parent),
        round_number=round_number,
        adapters={PARENT: offered},
    )
    return handle_request(site, encode_request(request), transport, cache)


def main(folder: Path, trainer: str, wheel: str | None = None) -> None:
    """Train, then evaluate; exit with an error if either fails."""
    plugin = wheel and install_plugin(Path(wheel).read_bytes(), folder / "models").wheel.digest
    spec, site = make_task(folder, trainer, plugin), make_site(folder, trainer, plugin)
    initial_adapter = (folder / "task" / "adapter.safetensors").read_bytes()
    kinds: tuple[JobKind, ...] = ("train", "evaluate")
    for kind in kinds:
        reply = run_request(site, spec, kind, initial_adapter)
        if (failure := decode_failure(reply)) is not None:
            sys.exit(failure[1])
        sys.stdout.write(decode_success(reply).model_dump_json() + "\n")


if __name__ == "__main__":
    main(Path(sys.argv[1]), *sys.argv[2:])
