"""The files of a round, in a folder by their digests; what is missing is fetched from the hub's store.

A file is held against its digest when it is first used, so nobody who passes it on is trusted. Adapters are
checked and folded from their files; only what ``keep`` is given is in memory whole.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Protocol

from collegium.client.errors import HubRejectedError
from collegium.system.files import PARTIAL_PREFIX, atomic_write, partial_path
from contracts.adapter.adapter_file import FileTensors, write_tensors
from contracts.adapter.manifest import Manifest, NamedTensor
from contracts.digests import file_digest, sha256_digest
from contracts.protocol.messages import MAX_REPORT_BYTES
from contracts.task import MAX_SPEC_BYTES, TaskSpec
from contracts.task.parent import Parent, open_parent

MAX_ARTIFACT_BYTES = 1 << 30
_MISSING_FILE_CODES = ("not_found", "wrong_bytes", "artifact_too_large")
"""What says something of the file; other refusals are about who asks, or when."""


class Store(Protocol):
    """Artifacts by digest. Every method may raise HubUnavailableError, HubRejectedError or OSError."""

    def download(self, digest: str, file: Path, max_bytes: int) -> None:
        """Put the artifact at ``file``, whole and checked; what broke off goes on."""

    def upload(self, digest: str, file: Path) -> None:
        """Store a file, unless it is there; what broke off goes on."""


class RoundFileMissingError(HubRejectedError):
    """The store has no file with the digest."""


class RoundFiles:
    """Whatever needs a file may raise RoundFileMissingError, and as ``Store``."""

    def __init__(self, folder: Path, store: Store) -> None:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._folder = folder
        self._store = store
        self._checked: set[str] = set()
        self._written: list[str] = []
        self.fetched_bytes = self.stored_bytes = 0

    def has(self, digest: str) -> bool:
        """Whether the file is here, and its bytes have not gone bad."""
        path = self._folder / digest
        if digest not in self._checked and path.exists() and file_digest(path) == digest:
            self._checked.add(digest)
        return digest in self._checked

    def path(self, digest: str, max_bytes: int = MAX_ARTIFACT_BYTES) -> Path:
        """Where the file is, once it is here."""
        path = self._folder / digest
        if not self.has(digest):
            try:
                self._store.download(digest, path, max_bytes)
            except HubRejectedError as refusal:
                if refusal.code in _MISSING_FILE_CODES:
                    raise RoundFileMissingError(
                        f"{digest} is not to be had: {refusal}", code="file_missing"
                    ) from refusal
                raise
            self._checked.add(digest)
            self.fetched_bytes += path.stat().st_size
        return path

    def spec(self, digest: str) -> TaskSpec:
        """A task's spec. Raises InvalidTaskSpecError."""
        return TaskSpec.parse(self.path(digest, MAX_SPEC_BYTES).read_bytes())

    def parent(self, spec: TaskSpec, digest: str) -> Parent:
        """A round's parent. Raises InvalidAdapterError."""
        return open_parent(spec, digest, self.path(digest, spec.parent_manifest.file_bytes))

    def adapter(self, manifest: Manifest, digest: str) -> FileTensors:
        """A proposal's tensors. Raises InvalidAdapterError."""
        # As large as the hub takes it from a proposer: what is no adapter is seen to be none.
        return FileTensors(manifest, self.path(digest, max(manifest.file_bytes, MAX_REPORT_BYTES)))

    def write_bytes(self, data: bytes) -> str:
        """Put bytes here that could not be made again, durably; their digest."""
        digest = sha256_digest(data)
        atomic_write(self._folder / digest, data, is_private=True)
        self._checked.add(digest)
        return digest

    def write_adapter(self, manifest: Manifest, tensors: Iterable[NamedTensor]) -> str:
        """Put the canonical file of tensors here; its digest. Raises InvalidAdapterError."""
        temporary = partial_path(self._folder / "new")
        try:
            write_tensors(manifest, tensors, temporary)
            digest = file_digest(temporary)
            if not (self._folder / digest).exists():
                self._written.append(digest)
            temporary.replace(self._folder / digest)
        finally:
            temporary.unlink(missing_ok=True)
        self._checked.add(digest)
        return digest

    def upload(self, digest: str) -> None:
        """Have the store hold a file that is here."""
        self._store.upload(digest, self._folder / digest)
        self.stored_bytes += (self._folder / digest).stat().st_size

    def remove_partial(self) -> None:
        """Remove what a killed process was writing."""
        for path in self._folder.glob(f"{PARTIAL_PREFIX}*"):
            path.unlink(missing_ok=True)

    @contextmanager
    def scratch(self) -> Iterator[None]:
        """The files that ``write`` adds in the block go at its end."""
        self._written.clear()
        try:
            yield
        finally:
            for digest in self._written:
                (self._folder / digest).unlink(missing_ok=True)
                self._checked.discard(digest)
