"""Times the artifact checks of ``collegium verify`` for one round against hashing its proposals once.

The round has 16 accepted proposals of 33.5 MB in a folder. Verification checks each proposal's digest and
manifest, recomputes the mean, and checks the stored aggregate. The baseline only computes the SHA-256 of the
same files.
"""

import hashlib
import tempfile
from pathlib import Path

from collegium.verify.adapters import AcceptedAdapter, ArtifactChecks
from collegium.verify.artifact_source import FolderArtifactSource
from collegium.verify.comparison import Comparison
from contracts.adapter.manifest import Manifest
from contracts.aggregation import Contribution
from contracts.digests import sha256_digest
from contracts.task import TaskSpec
from contracts.task.parent import next_parent, read_parent
from tests.bench._adapters import ADAPTERS, adapter
from tests.bench._rows import Row
from tests.bench._timing import min_times
from tests.support.task_specs import task_spec

REPETITIONS = 5
TARGET = 3.0


def run() -> list[Row]:
    """Return the rows of ``verify``."""
    with tempfile.TemporaryDirectory(prefix="collegium-bench-") as folder:
        return [_measure(Path(folder))]


def _measure(folder: Path) -> Row:
    initial_adapter = adapter(ADAPTERS)
    manifest = Manifest.from_tensors(initial_adapter)
    initial_adapter_digest = _store(folder, manifest.encode(initial_adapter))
    digests = [_store(folder, manifest.encode(adapter(seed))) for seed in range(ADAPTERS)]
    spec_digest = _store(folder, _spec(manifest, initial_adapter_digest).canonical_bytes())
    source = FolderArtifactSource(folder)
    accepted = [AcceptedAdapter(f"0x{number:040x}", digest) for number, digest in enumerate(digests, start=1)]

    def checked() -> tuple[ArtifactChecks, str]:
        checks = ArtifactChecks(source, Comparison(), spec_digest)
        for each in accepted:
            checks.check_accepted(1, initial_adapter_digest, each.node, each.digest)
        return checks, checks.aggregate_digest(1, initial_adapter_digest, accepted)

    checks, aggregate_digest = checked()
    contributions = [
        Contribution(node, digest, manifest.decode(_path(folder, digest).read_bytes()))
        for node, digest in accepted
    ]
    parent = read_parent(
        checks.spec, initial_adapter_digest, _path(folder, initial_adapter_digest).read_bytes()
    )
    assert _store(folder, next_parent(checks.spec, parent, contributions).data) == aggregate_digest

    def verify() -> None:
        checks, found = checked()
        checks.check_aggregate(1, found)

    def hash_once() -> None:
        for digest in digests:
            with _path(folder, digest).open("rb") as file:
                assert "0x" + hashlib.file_digest(file, "sha256").hexdigest() == digest

    times = min_times({"verify": verify, "hash": hash_once}, REPETITIONS)
    how = (
        f"checks of {ADAPTERS} proposals and their aggregate {times['verify']}, "
        f"hashing the proposals once {times['hash']}; wall times, best of {REPETITIONS} interleaved"
    )
    return Row.at_most("verify.vs_hash", times["verify"].wall_s / times["hash"].wall_s, "ratio", TARGET, how)


def _store(folder: Path, data: bytes | memoryview) -> str:
    digest = sha256_digest(data)
    path = _path(folder, digest)
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(data)
    return digest


def _path(folder: Path, digest: str) -> Path:
    return folder / digest[2:4] / digest[2:]


def _spec(manifest: Manifest, initial_adapter_digest: str) -> TaskSpec:
    return task_spec(manifest, name="benchmark", initial_adapter_digest=initial_adapter_digest)
