"""Slicing a large tensor changes no result, and keeps resident memory below the tensor's size."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from contracts.adapter.adapter_file import write_tensors
from contracts.adapter.manifest import Manifest
from contracts.adapter.slices import SLICE_VALUES
from contracts.aggregation import Contribution
from contracts.digests import ZERO_DIGEST
from contracts.task.parent import Parent, next_parent, next_parent_slices
from contracts.task.proposal import decode_proposal
from tests.support.task_specs import encode_proposal, task_spec


def make_tensors(seed: int) -> dict[str, Any]:
    random = np.random.default_rng(seed)
    shapes = {"a": (5,), "b": (3, SLICE_VALUES // 3 + 1001), "c": (2, 2)}
    return {name: random.random(shape, np.float32) for name, shape in shapes.items()}


@pytest.mark.parametrize(
    "sections",
    [
        {"aggregation": {"rule": "coordinate_median"}},
        {"aggregation": {"rule": "norm_clipped_mean", "max_norm_millionths": 10**8}},
    ],
    ids=["median", "clipped"],
)
def test_slices_give_the_bytes_of_whole_tensors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sections: dict[str, Any]
) -> None:
    start = make_tensors(0)
    spec = task_spec(Manifest.from_tensors(start), compression={"method": "quantized_delta"}, **sections)
    parent = Parent(ZERO_DIGEST, b"", start)
    proposals = [
        Contribution(
            hex(n), hex(n), decode_proposal(spec, start, encode_proposal(spec, start, make_tensors(n)))
        )
        for n in (1, 2)
    ]
    write_tensors(spec.manifest, next_parent_slices(spec, parent, proposals), tmp_path / "file")
    joined = next_parent(spec, parent, proposals).data

    monkeypatch.setattr("contracts.adapter.slices.SLICE_VALUES", 1 << 30)
    assert next_parent(spec, parent, proposals).data == joined == (tmp_path / "file").read_bytes()


ROUND_SCRIPT = """
import sys
from pathlib import Path
from contracts.adapter.adapter_file import write_tensors
from contracts.aggregation import Contribution
from contracts.digests import sha256_digest
from contracts.task import TaskSpec
from contracts.task.parent import next_parent_slices, open_parent
from contracts.task.proposal import iter_proposal_chunks, open_proposal

def peak_kib():
    return int(Path("/proc/self/status").read_text().split("VmHWM:")[1].split()[0])

folder = Path(sys.argv[1])
spec, before_kib = TaskSpec.parse((folder / "spec").read_bytes()), peak_kib()
parent = open_parent(spec, "", folder / "parent")
sha256_digest(parent.data)
with (folder / "proposal").open("wb") as file:
    file.writelines(iter_proposal_chunks(spec, parent.adapter, spec.manifest.decode(parent.data), 0))
proposal = open_proposal(spec, parent.adapter, folder / "proposal")
proposals = [Contribution(hex(n), hex(n), proposal) for n in (1, 2)]
write_tensors(spec.manifest, next_parent_slices(spec, parent, proposals), folder / "next")
print(peak_kib() - before_kib)
"""


@pytest.mark.slow
def test_a_round_needs_less_memory_than_its_largest_tensor(tmp_path: Path) -> None:
    tensors = {"embedding": np.ones((32, SLICE_VALUES), np.float32)}
    spec = task_spec(Manifest.from_tensors(tensors), compression={"method": "quantized_delta"})
    (tmp_path / "spec").write_bytes(spec.canonical_bytes())
    write_tensors(spec.manifest, tensors.items(), tmp_path / "parent")

    done = subprocess.run([sys.executable, "-c", ROUND_SCRIPT, tmp_path], capture_output=True, check=True)

    assert 1024 * int(done.stdout) < spec.manifest.file_bytes * 2 / 3
