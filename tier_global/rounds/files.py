"""A local content-addressed cache of a round's files, backed by the hub's artifact store.

Each file is verified against its digest on first use, so the hub and any cache need not be trusted. Adapters
are validated and aggregated from disk; only data passed to ``write_bytes`` is held in memory in full.
"""

from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Protocol

from collegium.common.hub_errors import HubRejectedError
from collegium.common.system.files import PARTIAL_PREFIX, atomic_write, atomic_writer, partial_path
from contracts.adapter.adapter_file import write_tensors
from contracts.adapter.manifest import Manifest, NamedTensor, Tensors
from contracts.digests import file_digest, sha256_digest
from contracts.protocol.messages import MAX_REPORT_BYTES
from contracts.protocol.views import ProposalView
from contracts.task import MAX_SPEC_BYTES, TaskSpec
from contracts.task.label_correction import LabelMix, StatedMixes
from contracts.task.parent import Parent, open_parent
from contracts.task.proposal import (
    Weighting,
    get_proposal_format,
    iter_proposal_chunks,
    open_proposal,
    read_stated_mix,
    weigh_proposals,
)

_MISSING_FILE_CODES = ("not_found", "proposal_deleted", "wrong_bytes", "artifact_too_large")
"""Refusals that concern the file itself, as opposed to the caller or the timing."""


class Store(Protocol):
    """Content-addressed artifact store. Every method may raise HubError or OSError."""

    def download(self, digest: str, file: Path, max_bytes: int) -> None:
        """Download an artifact and verify its digest, resuming an interrupted download.

        Args:
            digest: The artifact's SHA-256.
            file: The destination, which appears only when it is complete.
            max_bytes: Larger artifacts are refused.
        """

    def upload(self, digest: str, file: Path) -> None:
        """Upload a file, resuming an interrupted upload."""


class RoundFileMissingError(HubRejectedError):
    """The store cannot provide a file with the requested digest."""


class RoundFiles:
    """A folder of files named by digest, downloaded on demand.

    Methods that read a file may raise RoundFileMissingError and the errors of ``Store``.

    Args:
        folder: The local folder, created if missing.
        store: Where files are downloaded from and uploaded to.
    """

    def __init__(self, folder: Path, store: Store) -> None:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._folder = folder
        self._store = store
        self._checked: set[str] = set()

    def has(self, digest: str) -> bool:
        """Return whether the round's local folder holds an intact file with this SHA-256 digest."""
        path = self._folder / digest
        if digest not in self._checked and path.exists() and file_digest(path) == digest:
            self._checked.add(digest)
        return digest in self._checked

    def path(self, digest: str, max_bytes: int = MAX_SPEC_BYTES) -> Path:
        """Return the local path of the file with this SHA-256, downloading it if it is missing or corrupt.

        The default limit suits a spec. Load larger files with ``parent`` or ``proposal`` first.

        Raises:
            RoundFileMissingError: The hub lacks the file, serves other bytes, or it exceeds ``max_bytes``.
            HubError: The download failed for another reason.
        """
        path = self._folder / digest
        if not self.has(digest):
            try:
                self._store.download(digest, path, max_bytes)
            except HubRejectedError as refusal:
                if refusal.code in _MISSING_FILE_CODES:
                    raise RoundFileMissingError(
                        f"{digest} is not available from the hub: {refusal}", code="file_missing"
                    ) from refusal
                raise
            self._checked.add(digest)
        return path

    def spec(self, digest: str) -> TaskSpec:
        """Load the task spec with this digest, downloading it if needed.

        Raises:
            InvalidTaskSpecError: The file is not a valid spec.
        """
        return TaskSpec.parse(self.path(digest, MAX_SPEC_BYTES).read_bytes())

    def parent(self, spec: TaskSpec, digest: str) -> Parent:
        """Open the parent adapter with this digest, downloading it if needed.

        Raises:
            InvalidAdapterError: Its tensors do not fit the task spec.
        """
        return open_parent(spec, digest, self.path(digest, spec.manifest.file_bytes))

    def proposal(self, spec: TaskSpec, parent: Parent, digest: str) -> Tensors:
        """Return the adapter in the proposal file with this digest, downloading the file if needed.

        Args:
            spec: The task spec, which gives the format of proposals.
            parent: The adapter that the round starts from; a compressed proposal is relative to it.
            digest: The proposal file's SHA-256.

        Raises:
            InvalidAdapterError: The file is not a valid proposal for the task.
        """
        # Allow the size that the hub accepts from a proposer, so that a non-adapter counts as broken, not
        # missing.
        max_bytes = max(get_proposal_format(spec).file_bytes, MAX_REPORT_BYTES)
        return open_proposal(spec, parent.adapter, self.path(digest, max_bytes))

    def weigh_proposals(self, spec: TaskSpec, digests: Iterable[str]) -> dict[str, Weighting]:
        """Return the weights of a round's accepted proposals by digest, downloading their files if needed."""
        return weigh_proposals(spec, digests, partial(self._read_start, spec))

    def read_stated_mixes(self, spec: TaskSpec, accepted: Iterable[ProposalView]) -> StatedMixes:
        """Return what valid proposals state about labels; nothing unless the task `corrects_label_mix`."""
        header_bytes = get_proposal_format(spec).header_bytes
        return {
            each.node: read_stated_mix(self._read_start(spec, each.adapter_digest, header_bytes))
            for each in (accepted if spec.corrects_label_mix else ())
        }

    def _read_start(self, spec: TaskSpec, digest: str, size_bytes: int) -> bytes:
        with self.path(digest, get_proposal_format(spec).file_bytes).open("rb") as file:
            return file.read(size_bytes)

    def write_proposal(
        self, spec: TaskSpec, parent: Parent, adapter: Tensors, records: int, mix: LabelMix | None = None
    ) -> str:
        """Write a trained adapter's proposal file durably, named by its SHA-256, and return that digest.

        Args:
            spec: The task spec, which gives the format of proposals.
            parent: The adapter that the round starts from; a compressed proposal is relative to it.
            adapter: The trained tensors.
            records: The network's training records, or 0 if they are withheld.
            mix: The network's mix of labels, if its job has measured one.

        Raises:
            InvalidAdapterError: The adapter does not fit the task, or cannot be compressed.
        """
        temporary = partial_path(self._folder / "new")
        with atomic_writer(temporary, is_private=True) as file:
            file.writelines(iter_proposal_chunks(spec, parent.adapter, adapter, records, mix))
        digest = file_digest(temporary)
        temporary.replace(self._folder / digest)
        self._checked.add(digest)
        return digest

    def write_bytes(self, data: bytes) -> str:
        """Write ``data`` durably to the round's local folder, named by its SHA-256; return that digest."""
        digest = sha256_digest(data)
        atomic_write(self._folder / digest, data, is_private=True)
        self._checked.add(digest)
        return digest

    def write_adapter(self, manifest: Manifest, tensors: Iterable[NamedTensor]) -> str:
        """Write tensors to a local safetensors file, named by its SHA-256, and return that digest.

        Raises:
            InvalidAdapterError: A value is not finite, or names, shapes or dtypes differ from ``manifest``.
        """
        temporary = partial_path(self._folder / "new")
        try:
            write_tensors(manifest, tensors, temporary)
            digest = file_digest(temporary)
            temporary.replace(self._folder / digest)
        finally:
            temporary.unlink(missing_ok=True)
        self._checked.add(digest)
        return digest

    def upload(self, digest: str) -> None:
        """Upload the round's local file with this digest to the hub's artifact store."""
        self._store.upload(digest, self._folder / digest)

    def remove(self, digest: str) -> None:
        """Delete the local file with this digest, if there is one."""
        self._checked.discard(digest)
        (self._folder / digest).unlink(missing_ok=True)

    def remove_partial(self) -> None:
        """Delete the half-written files that a killed process left in the round's local folder."""
        for path in self._folder.glob(f"{PARTIAL_PREFIX}*"):
            path.unlink(missing_ok=True)
