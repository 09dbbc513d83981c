"""Cache of noised updates, so that a retried assignment gets the same bytes and is charged once.

The cache key depends on the request, never on the records or the training result. Equal replies therefore
tell the server only what it already knows, and whether records were withdrawn in between. Callers must hold
the egress log's lock.
"""

import hashlib
import json
from collections.abc import Collection
from pathlib import Path

from collegium.system.files import atomic_writer, sync_folder
from contracts.adapter.manifest import FloatArray, Manifest, Tensors
from contracts.errors import ProtocolError
from contracts.task import TaskSpec
from tier_local.errors import JobFailedError
from tier_local.files import mmap_copy, prune_old_files
from tier_local.policy.schema import PrivacySettings

UPDATES_FOLDER = "noised-updates"
MAX_STORED_UPDATES = 4
"""With full fine-tuning each is as large as the model. A retry of an older one is a new, charged release."""


def build_update_path(
    state_folder: Path,
    *,
    spec: TaskSpec,
    parent: Tensors,
    parent_digest: str,
    round_number: int,
    inner_round: int,
    settings: PrivacySettings,
    withdrawn: Collection[bytes],
) -> Path:
    """Return the cache path for a round's differentially private update, so that a retry can resend it.

    The file name is a hash of the arguments, and never depends on the training result. Nothing is written.

    Args:
        state_folder: The site's state folder.
        spec: The task.
        parent: The parent's values. With an outer optimizer, `parent_digest` is not their digest.
        parent_digest: The digest that the server named, which seeds the batches.
        round_number: The round, which sets the learning rate.
        inner_round: The inner round, which selects the batches.
        settings: The clipping and noise in force.
        withdrawn: Hashes of all withdrawn records. An update from before a withdrawal is never sent again.
    """
    hashes = sorted(each.hex() for each in withdrawn)
    request = [spec.digest, parent_digest, round_number, inner_round]
    fields = [*request, settings.clip_norm, settings.noise_multiplier, hashes]
    key = hashlib.sha256(json.dumps(fields).encode())
    for chunk in spec.manifest.iter_chunks(parent):
        key.update(chunk)
    return state_folder / UPDATES_FOLDER / f"{key.hexdigest()}.safetensors"


def load_update(path: Path, manifest: Manifest) -> dict[str, FloatArray] | None:
    """Load a cached differentially private adapter, memory-mapped; return None if the file is missing.

    Raises:
        JobFailedError: The file is damaged, or does not have the tensors that `manifest` lists.
        OSError: The file cannot be read.
    """
    if not path.exists():
        return None
    try:
        return manifest.decode(mmap_copy(path))
    except ProtocolError as error:
        raise JobFailedError(f"the stored update {path} is damaged ({error}); delete that file") from error


def store_update(path: Path, spec: TaskSpec, update: Tensors) -> None:
    """Cache a differentially private adapter durably at `path`, so that a retry can resend it.

    Deletes older files in that folder, leaving `MAX_STORED_UPDATES`, or one round's if that is more. Hold
    the egress log's lock.

    Args:
        path: The result of `build_update_path`.
        spec: The task.
        update: The noised adapter.

    Raises:
        OSError: There is no room for it.
    """
    path.parent.mkdir(mode=0o700, exist_ok=True)
    # Prune before writing, so that the limit holds even if this process is killed.
    prune_old_files(path, max(MAX_STORED_UPDATES, spec.training.inner_rounds))
    with atomic_writer(path, is_private=True) as file:
        file.writelines(spec.manifest.iter_chunks(update))
    sync_folder(path.parent)
    sync_folder(path.parent.parent)
