"""Tests for proposal files: size, accuracy, validation and memory use."""

import math
import struct
from collections import deque
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from contracts.adapter.delta_file import MAGIC
from contracts.adapter.manifest import Manifest
from contracts.aggregation import Contribution, aggregate_slices
from contracts.digests import sha256_digest
from contracts.errors import InvalidAdapterError
from contracts.task import TaskSpec
from contracts.task.proposal import decode_proposal, get_proposal_format, open_proposal
from tests.support.errors import raises_invalid_adapter
from tests.support.memory import peak_bytes
from tests.support.task_specs import encode_proposal, task_spec


def compressed_spec(tensors: dict[str, Any], bits: int = 4) -> TaskSpec:
    return task_spec(Manifest.from_tensors(tensors), compression={"method": "quantized_delta", "bits": bits})


def noise(*shape: int, seed: int = 0) -> Any:
    return np.random.default_rng(seed).standard_normal(shape, np.float32)


def relative_error(name: str, delta: Any, bits: int = 4) -> float:
    parent = {name: noise(*delta.shape, seed=9)}
    spec, adapter = compressed_spec(parent, bits), {name: parent[name] + delta.astype(np.float32)}
    decoded = decode_proposal(spec, parent, encode_proposal(spec, parent, adapter))
    return float(np.linalg.norm(decoded[name] - adapter[name]) / np.linalg.norm(delta))


PARENT, TRAINED = ({"m.lora_A.weight": noise(4, 9, seed=n), "v": noise(8, seed=n)} for n in (1, 2))
SPEC = compressed_spec(PARENT)
FILE = encode_proposal(SPEC, PARENT, TRAINED)


def test_by_default_a_proposal_is_the_adapter_file() -> None:
    spec = task_spec(SPEC.manifest)
    data = encode_proposal(spec, PARENT, TRAINED)
    assert data == spec.manifest.encode(TRAINED) == spec.manifest.encode(decode_proposal(spec, PARENT, data))


@pytest.mark.parametrize("rank", [4, 8, 16, 32, 64, 128, 512])
def test_lora_shrinks_about_thirtyfold(rank: int) -> None:
    """The layers are those of a block of the demo's model."""
    layers = [(576, 576), (576, 192), (576, 1536)] * 2 + [(1536, 576)]
    tensors = {}
    for index, (inputs, outputs) in enumerate(layers):
        tensors[f"{index}.lora_A.weight"] = np.empty((rank, inputs), np.float32)
        tensors[f"{index}.lora_B.weight"] = np.empty((outputs, rank), np.float32)
    file_bytes = get_proposal_format(compressed_spec(tensors)).file_bytes
    ratio = sum(tensor.nbytes for tensor in tensors.values()) / file_bytes
    assert (31 if rank == 16 else 28) < ratio < 34


@pytest.mark.parametrize("rank", [8, 16, 64, 256])
def test_a_factor_with_dominant_directions_beats_signs(rank: int) -> None:
    delta = (np.linalg.qr(noise(rank, rank)).Q / np.arange(1, rank + 1)) @ noise(rank, 600, seed=1)
    limit = 0.6 * relative_error("other", delta, bits=1)
    assert relative_error("m.lora_A.weight", delta) < limit
    assert relative_error("m.lora_B.weight", delta.T) < limit


@pytest.mark.parametrize(("bits", "limit"), [(1, 0.77), (2, 0.38), (4, 0.11), (8, 0.01)])
def test_other_tensors_are_near_the_optimal_uniform_quantizer(bits: int, limit: float) -> None:
    assert relative_error("other", noise(601, 1001), bits) < limit


@pytest.mark.parametrize(
    ("data", "code"),
    [
        *((data, "not_canonical") for data in (b"", FILE[:-1], FILE + b"\0", b"X" + FILE[1:])),
        (SPEC.manifest.encode(TRAINED), "not_canonical"),
        *(
            (FILE[:offset] + struct.pack("<f", scale) + FILE[offset + 4 :], "invalid_scale")
            for offset in (len(MAGIC), len(FILE) - 8)
            for scale in (math.nan, math.inf, -1.0, -0.0, 1e-40, 2.0**-101, 2.0**101)
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "file",
)
def test_a_malformed_file_is_refused_before_decoding(tmp_path: Path, data: bytes, code: str) -> None:
    (tmp_path / "file").write_bytes(data)
    with pytest.raises(InvalidAdapterError) as in_memory:
        decode_proposal(SPEC, {}, data)
    with pytest.raises(InvalidAdapterError) as on_disk:
        open_proposal(SPEC, {}, tmp_path / "file")
    assert in_memory.value.code == on_disk.value.code == code


def test_corruption_in_storage_is_a_digest_mismatch() -> None:
    file_format, digest = get_proposal_format(SPEC), sha256_digest(FILE)
    file_format.check_file(len(FILE), (bytes([byte]) for byte in FILE), digest=digest)
    with pytest.raises(InvalidAdapterError) as refusal:
        file_format.check_file(len(FILE), [b"\xff" * len(FILE)], digest=digest)
    assert refusal.value.code == "digest_mismatch"


@pytest.mark.parametrize("name", PARENT)
@pytest.mark.parametrize(("value", "code"), [(math.nan, "not_finite"), (3e38, "invalid_scale")])
def test_an_unusable_adapter_is_not_encoded(name: str, value: float, code: str) -> None:
    with pytest.raises(InvalidAdapterError) as refusal:
        encode_proposal(SPEC, PARENT, TRAINED | {name: np.full_like(PARENT[name], value)})
    assert refusal.value.code == code


@pytest.mark.parametrize("dtype", [np.float16, np.float32])
def test_overflow_is_clipped(dtype: Any) -> None:
    parent = {"v": np.full(8, np.finfo(dtype).max, dtype)}
    data = MAGIC + struct.pack("<f", 2.0**100) + b"\xff" * 8
    assert (decode_proposal(compressed_spec(parent, 8), parent, data)["v"] == parent["v"]).all()


def test_aggregation_holds_only_a_few_decoded_tensors(tmp_path: Path) -> None:
    parent = dict.fromkeys(map(str, range(64)), noise(1 << 18))
    spec, file = compressed_spec(parent), tmp_path / "file"
    file.write_bytes(encode_proposal(spec, parent, dict.fromkeys(parent, noise(1 << 18, seed=1))))

    def aggregate() -> None:
        proposals = [Contribution(hex(n), hex(n), open_proposal(spec, parent, file)) for n in range(3)]
        deque(aggregate_slices(spec.aggregation, proposals, parent=parent), maxlen=0)

    assert peak_bytes(aggregate) < spec.manifest.file_bytes / 3


@pytest.mark.parametrize("compression", [{}, {"compression": {"method": "quantized_delta"}}])
def test_weighted_proposal_starts_with_a_coarse_size(tmp_path: Path, compression: dict[str, Any]) -> None:
    equal = task_spec(SPEC.manifest, **compression)
    spec = task_spec(SPEC.manifest, aggregation={"rule": "weighted_mean"}, **compression)
    body, data = (encode_proposal(each, PARENT, TRAINED, 12_985) for each in (equal, spec))
    assert data == struct.pack("<Q", 12_000) + body
    (file := tmp_path / "file").write_bytes(data)
    expected = spec.manifest.encode(decode_proposal(equal, PARENT, body))
    for decoded in (decode_proposal(spec, PARENT, data), open_proposal(spec, PARENT, file)):
        assert spec.manifest.encode(decoded) == expected

    check = partial(get_proposal_format(spec).check_file, digest=sha256_digest(data))
    check(len(data), [data])
    for corrupted in (bytes(8) + body, data[:8] + bytes(8) + body[8:]):
        with raises_invalid_adapter("digest_mismatch"):
            check(len(data), [corrupted])
    for malformed in (body, data[:3], data + b"0"):
        file.write_bytes(malformed)
        with pytest.raises(InvalidAdapterError):
            check(len(malformed), [malformed])
        with pytest.raises(InvalidAdapterError):
            open_proposal(spec, PARENT, file)
        with pytest.raises(InvalidAdapterError):
            decode_proposal(spec, PARENT, malformed)
