"""File-backed adapters give the same errors and aggregates as in-memory ones, and use little memory."""

import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from contracts.adapter.adapter_file import FileTensors
from contracts.adapter.manifest import Manifest, TensorSpec
from contracts.digests import sha256_digest
from contracts.errors import InvalidAdapterError
from tests.support.errors import raises_invalid_adapter
from tests.support.global_sim import INITIAL_ADAPTER, MANIFEST, make_adapter

NAN = np.float16("nan").tobytes()


@pytest.mark.parametrize("chunk_bytes", [1, 7, 1 << 20])
@pytest.mark.parametrize(
    ("data", "digest"),
    [
        (INITIAL_ADAPTER[:-2] + NAN, None),
        (INITIAL_ADAPTER[:-2] + NAN, sha256_digest(INITIAL_ADAPTER)),
        (make_adapter(1), sha256_digest(INITIAL_ADAPTER)),
        (INITIAL_ADAPTER[:-1], None),
        (INITIAL_ADAPTER + b" ", None),
        (INITIAL_ADAPTER.replace(b"layer.a", b"layer.c"), None),
        (b"", None),
    ],
    ids=["NaN", "gone bad", "another", "short", "long", "other names", "empty"],
)
def test_chunked_validation_raises_the_same_error_as_decoding(
    data: bytes, digest: str | None, chunk_bytes: int
) -> None:
    with pytest.raises(InvalidAdapterError) as unchunked_error:
        MANIFEST.decode(data, digest=digest)
    chunks = [data[start : start + chunk_bytes] for start in range(0, len(data), chunk_bytes)]
    with pytest.raises(type(unchunked_error.value)) as chunked_error:
        MANIFEST.check_file(len(data), chunks, digest=digest)
    assert str(chunked_error.value) == str(unchunked_error.value)


def test_large_file_of_the_wrong_format_is_rejected_unread() -> None:
    chunks = (bytes(1 << 20) for _ in range(1 << 10))
    with raises_invalid_adapter("not_canonical", match="has 1073741824 bytes"):
        MANIFEST.check_file(1 << 30, chunks)
    assert sum(1 for _ in chunks) == (1 << 10) - 1


def test_tensor_stays_valid_while_others_are_read(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(INITIAL_ADAPTER)
    assert MANIFEST.encode(dict(FileTensors(MANIFEST, tmp_path / "file"))) == INITIAL_ADAPTER


AGGREGATE_SCRIPT = """
import sys
from pathlib import Path
from contracts.adapter.adapter_file import FileTensors, write_tensors
from contracts.aggregation import Contribution, aggregate_slices
from contracts.aggregation.spec import NormClippedMean
from contracts.adapter.manifest import Manifest

def peak_kib():
    return int(Path("/proc/self/status").read_text().split("VmHWM:")[1].split()[0])

folder = Path(sys.argv[1])
manifest, before_kib = Manifest.model_validate_json((folder / "manifest").read_text()), peak_kib()
parent, *others = (FileTensors(manifest, folder / name) for name in "012")
contributions = [Contribution(f"0x{place}", str(place), each) for place, each in enumerate(others)]
rule = NormClippedMean(rule="norm_clipped_mean", max_norm_millionths=10**6)
write_tensors(manifest, aggregate_slices(rule, contributions, parent=parent), folder / "aggregate")
print(peak_kib() - before_kib)
"""


def test_aggregating_files_uses_less_memory_than_one_adapter(tmp_path: Path) -> None:
    manifest = Manifest(
        tensors=tuple(TensorSpec(name=f"t{n:02}", dtype="F32", shape=(1 << 18,)) for n in range(80))
    )
    (tmp_path / "manifest").write_text(manifest.model_dump_json())
    for level in range(3):
        tensors = dict.fromkeys((each.name for each in manifest.tensors), np.full(1 << 18, level, np.float32))
        (tmp_path / str(level)).write_bytes(manifest.encode(tensors))

    done = subprocess.run(
        [sys.executable, "-c", AGGREGATE_SCRIPT, tmp_path], capture_output=True, text=True, check=True
    )

    assert 1024 * int(done.stdout) < manifest.file_bytes * 3 / 4
    assert 0 < FileTensors(manifest, tmp_path / "aggregate")["t79"][0] < 1
