"""Tests for the manifest: one canonical encoding, and a specific error for anything else."""

import json
from collections.abc import Callable

import numpy as np
import pytest
import safetensors.numpy
from pydantic import ValidationError

from contracts.adapter.manifest import FloatArray, Manifest, TensorSpec
from contracts.digests import sha256_digest
from tests.support.errors import raises_invalid_adapter

MANIFEST = Manifest(
    tensors=(
        TensorSpec(name="a.weight", dtype="F16", shape=(2, 2)),
        TensorSpec(name="b.weight", dtype="F32", shape=(3,)),
    )
)


def good_tensors() -> dict[str, FloatArray]:
    return {
        "a.weight": np.array([[1, 2], [3, 4]], dtype=np.float16),
        "b.weight": np.array([0.5, -0.5, 1e-3], dtype=np.float32),
    }


def with_header(header: bytes, body: bytes) -> bytes:
    return len(header).to_bytes(8, "little") + header + body


def test_the_canonical_file_is_ordered_by_name_alone_and_aligned() -> None:
    data = MANIFEST.encode(good_tensors())
    length = int.from_bytes(data[:8], "little")
    header = data[8 : 8 + length]
    assert length % 8 == 0
    # The safetensors library would put the float32 tensor first; we sort by name only.
    assert header.rstrip(b" ") == (
        b'{"a.weight":{"dtype":"F16","shape":[2,2],"data_offsets":[0,8]},'
        b'"b.weight":{"dtype":"F32","shape":[3],"data_offsets":[8,20]}}'
    )
    assert len(data) == MANIFEST.file_bytes == 8 + length + 20


def test_lazy_encoding_gives_the_same_file() -> None:
    tensors = good_tensors()
    slices = [(name, part) for name in sorted(tensors) for part in np.split(tensors[name].reshape(-1), [1])]
    assert b"".join(MANIFEST.encode_slices(slices)) == MANIFEST.encode(tensors)
    with raises_invalid_adapter("tensor_missing"):
        list(MANIFEST.encode_slices(slices[1:]))


@pytest.mark.parametrize(
    ("tensor", "code"),
    [
        (np.array([1, np.inf, 0], dtype=np.float32), "not_finite"),
        (np.zeros(4, dtype=np.float32), "wrong_shape"),
        (np.zeros(3, dtype=np.float16), "wrong_dtype"),
    ],
)
def test_lazy_encoding_rejects_an_invalid_tensor(tensor: FloatArray, code: str) -> None:
    tensors = good_tensors() | {"b.weight": tensor}
    chunks = MANIFEST.encode_slices(sorted(tensors.items()))
    written = [next(chunks), next(chunks)]
    with raises_invalid_adapter(code):
        next(chunks)
    assert b"".join(written) == MANIFEST.encode(good_tensors())[:-12]


def test_safetensors_library_reads_the_canonical_file() -> None:
    data = MANIFEST.encode(good_tensors())
    read = safetensors.numpy.load(data)
    assert read.keys() == good_tensors().keys()
    for name, array in good_tensors().items():
        np.testing.assert_array_equal(read[name], array)
    assert MANIFEST.encode(MANIFEST.decode(data, digest=sha256_digest(data))) == data


def test_order_and_memory_layout_do_not_change_the_bytes() -> None:
    tensors = good_tensors()
    reordered = dict(reversed(tensors.items()))
    reordered["a.weight"] = np.asfortranarray(tensors["a.weight"])
    assert MANIFEST.encode(reordered) == MANIFEST.encode(tensors)


def test_manifest_is_derived_from_tensors() -> None:
    assert Manifest.from_tensors(good_tensors()) == MANIFEST
    with raises_invalid_adapter("wrong_dtype", match="float64"):
        Manifest.from_tensors({"a": np.zeros(2)})  # type: ignore[dict-item]


def _missing(tensors: dict[str, FloatArray]) -> None:
    del tensors["b.weight"]


def _extra(tensors: dict[str, FloatArray]) -> None:
    tensors["c.weight"] = np.zeros(1, dtype=np.float32)


def _shape(tensors: dict[str, FloatArray]) -> None:
    tensors["b.weight"] = np.zeros((3, 1), dtype=np.float32)


def _dtype(tensors: dict[str, FloatArray]) -> None:
    tensors["b.weight"] = np.zeros(3, dtype=np.float16)


def _nan(tensors: dict[str, FloatArray]) -> None:
    tensors["b.weight"][1] = np.nan


def _infinity(tensors: dict[str, FloatArray]) -> None:
    tensors["a.weight"][0, 0] = -np.inf


BREAKS = [
    (_missing, "tensor_missing", "b.weight is missing"),
    (_extra, "tensor_unexpected", "'c.weight'"),
    (_shape, "wrong_shape", r"\(3, 1\).*\(3,\)"),
    (_dtype, "wrong_dtype", "float16.*F32"),
    (_nan, "not_finite", "b.weight holds NaN"),
    (_infinity, "not_finite", "a.weight.*infinity"),
]


@pytest.mark.parametrize(("damage", "code", "expected"), BREAKS)
def test_encode_and_decode_reject_tensors_that_violate_the_manifest(
    damage: Callable[[dict[str, FloatArray]], None], code: str, expected: str
) -> None:
    tensors = good_tensors()
    damage(tensors)
    with raises_invalid_adapter(code, match=expected):
        MANIFEST.encode(tensors)
    with raises_invalid_adapter(code, match=expected):
        MANIFEST.decode(safetensors.numpy.save(tensors))


def test_a_wrong_digest_is_refused_before_anything_is_read() -> None:
    with raises_invalid_adapter("digest_mismatch"):
        MANIFEST.decode(b"whatever", digest=sha256_digest(b"something else"))


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\x00" * 7,
        b"\xff" * 8,
        b"\x80\x04\x95.",
        b"PK\x03\x04" + b"\x00" * 60,
        with_header(b"{}      ", b""),
        with_header(b"[1,2]   ", b""),
        with_header(b'{"a.weight":{"dtype":"F16","shape":[2,2],"data_offsets":[0,9]}}', b"\0" * 8),
        with_header(b'{"a.weight":{"dtype":"Q4","shape":[2,2],"data_offsets":[0,8]}}', b"\0" * 8),
    ],
)
def test_malformed_safetensors_file_is_rejected(data: bytes) -> None:
    with raises_invalid_adapter("not_safetensors", "tensor_missing"):
        MANIFEST.decode(data)


@pytest.mark.parametrize(
    "header",
    [
        {"a.weight": {"dtype": "\x1b[2Jok: 7 facts agree", "shape": [1], "data_offsets": [0, 4]}},
        {"\x1b[2J\nok": {"dtype": "F32", "shape": [1], "data_offsets": [1, 5]}},
        {"a.weight": {"dtype": "x" * 100_000, "shape": [1], "data_offsets": [0, 4]}},
    ],
    ids=["dtype", "name", "long"],
)
def test_error_for_a_hostile_file_is_short_and_has_no_control_characters(header: dict[str, object]) -> None:
    with raises_invalid_adapter("not_safetensors") as refusal:
        MANIFEST.decode(with_header(json.dumps(header).encode(), bytes(4)))
    assert str(refusal.value).isprintable()
    assert len(str(refusal.value)) < 400


def test_a_truncated_or_extended_file_is_refused() -> None:
    data = MANIFEST.encode(good_tensors())
    for wrong in (data[:-1], data + b"\0"):
        with raises_invalid_adapter("not_safetensors"):
            MANIFEST.decode(wrong)


def test_non_canonical_encoding_is_rejected() -> None:
    tensors = good_tensors()
    data = MANIFEST.encode(tensors)
    length = int.from_bytes(data[:8], "little")
    header, body = data[8 : 8 + length], data[8 + length :]
    spaced = json.dumps(json.loads(header)).encode()
    for wrong in (
        safetensors.numpy.save(tensors),
        safetensors.numpy.save(tensors, metadata={"format": "pt"}),
        with_header(header + b" " * 8, body),
        with_header(spaced + b" " * (-len(spaced) % 8), body),
    ):
        with raises_invalid_adapter("not_canonical"):
            MANIFEST.decode(wrong)


@pytest.mark.parametrize(
    "tensors",
    [
        [],
        [("b", (1,)), ("a", (1,))],
        [("a", (1,)), ("a", (2,))],
        [("a b", (1,))],
        [("", (1,))],
        [("a", ())],
        [("a", (0,))],
        [("a", (1, 1, 1, 1, 1, 1))],
    ],
)
def test_manifest_requires_unique_sorted_names_and_valid_shapes(
    tensors: list[tuple[str, tuple[int, ...]]],
) -> None:
    with pytest.raises(ValidationError):
        Manifest.model_validate_json(
            json.dumps(
                {"tensors": [{"name": name, "dtype": "F32", "shape": shape} for name, shape in tensors]}
            )
        )
