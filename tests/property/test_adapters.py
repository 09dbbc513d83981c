"""Property tests for adapter serialization."""

from hypothesis import given
from hypothesis import strategies as st
from hypothesis.extra import numpy as hnp

from contracts.adapter.manifest import FloatArray, Manifest
from contracts.digests import sha256_digest
from contracts.errors import InvalidAdapterError

SHAPES = hnp.array_shapes(min_dims=1, max_dims=3, max_side=5)
NAMES = st.text("abcxyzABC019_.-", min_size=1, max_size=12)


@st.composite
def arrays(draw: st.DrawFn, shape: tuple[int, ...], dtype: str) -> FloatArray:
    width = 32 if dtype == "float32" else 16
    numbers = st.floats(allow_nan=False, allow_infinity=False, width=width)
    return draw(hnp.arrays(dtype, shape, elements=numbers))


@st.composite
def tensor_sets(draw: st.DrawFn) -> dict[str, FloatArray]:
    names = draw(st.lists(NAMES, min_size=1, max_size=4, unique=True))
    return {name: draw(arrays(draw(SHAPES), draw(st.sampled_from(["float32", "float16"])))) for name in names}


@given(tensor_sets())
def test_adapter_round_trips_through_its_file_bit_for_bit(tensors: dict[str, FloatArray]) -> None:
    manifest = Manifest.from_tensors(tensors)
    data = manifest.encode(tensors)
    assert len(data) == manifest.file_bytes
    read = manifest.decode(data, digest=sha256_digest(data))
    assert list(read) == sorted(tensors)
    for name, array in tensors.items():
        assert read[name].dtype == array.dtype
        assert read[name].tobytes() == array.tobytes()


@given(tensor_sets(), st.data())
def test_each_adapter_has_exactly_one_encoding(tensors: dict[str, FloatArray], data: st.DataObject) -> None:
    """A file with any byte changed is rejected or decodes to a different adapter."""
    manifest = Manifest.from_tensors(tensors)
    honest = manifest.encode(tensors)
    forged = bytearray(honest)
    place = data.draw(st.integers(0, len(forged) - 1))
    forged[place] ^= data.draw(st.integers(1, 255))
    try:
        read = manifest.decode(bytes(forged))
    except InvalidAdapterError:
        return
    assert manifest.encode(read) == bytes(forged) != honest


@given(tensor_sets(), st.binary(max_size=200))
def test_arbitrary_bytes_raise_only_the_adapter_error(tensors: dict[str, FloatArray], data: bytes) -> None:
    manifest = Manifest.from_tensors(tensors)
    try:
        read = manifest.decode(data)
    except InvalidAdapterError:
        return
    assert manifest.encode(read) == data
