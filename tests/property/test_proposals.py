"""Compressed proposals of any layout, honest or not, against the decoder in the protocol reference."""

import json
import re
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.adapter.manifest import Manifest, Tensors
from contracts.errors import InvalidAdapterError
from contracts.task import TaskSpec
from contracts.task.proposal import decode_proposal, get_proposal_format
from tests.support.paths import REPOSITORY
from tests.support.task_specs import encode_proposal, task_spec

PAGE = (REPOSITORY / "docs/reference/protocol.md").read_text()
REFERENCE: dict[str, Any] = {}
exec("\n".join(re.findall(r"^```python\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)), REFERENCE)

Case = tuple[TaskSpec, Tensors, Tensors]


def decode_by_reference(spec: TaskSpec, parent: Tensors, data: bytes) -> Tensors:
    tensors: Tensors = REFERENCE["decode_delta"](json.loads(spec.canonical_bytes()), parent, data)
    return tensors


@st.composite
def cases(draw: st.DrawFn, dtypes: tuple[str, ...] = ("f4", "f2")) -> Case:
    """Return a spec, a parent and a trained adapter."""
    rank, width = draw(st.integers(1, 70) | st.just(513)), st.integers(1, 700)
    shapes = {
        "m.lora_A.weight": (rank, draw(width)),
        "m.lora_B.weight": (draw(width), rank),
        "n.lora_A.weight": (draw(width),),
        "other": (2, draw(width), 1),
    }
    random, size = np.random.default_rng(draw(st.integers(0, 1 << 32))), 10.0 ** draw(st.integers(-20, 3))
    dtype, density = draw(st.sampled_from(dtypes)), draw(st.sampled_from([0, 0.01, 1]))
    parent: dict[str, Any] = {name: random.normal(0, size, shapes[name]).astype(dtype) for name in shapes}
    adapter = {
        name: (x + random.normal(0, size, x.shape) * (random.random(x.shape) < density)).astype(dtype)
        for name, x in parent.items()
    }
    compression = {"method": "quantized_delta", "bits": draw(st.integers(1, 8))}
    return task_spec(Manifest.from_tensors(parent), compression=compression), parent, adapter


def test_golden_vector() -> None:
    (vector,) = map(json.loads, re.findall(r"^```json\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL))
    manifest = Manifest.model_validate_json(json.dumps(vector["manifest"]))
    spec = task_spec(manifest, compression=vector["compression"])
    parent: dict[str, Any] = {each.name: np.ones(each.shape, each.numpy_dtype) for each in manifest.tensors}
    for decode in (decode_proposal, decode_by_reference):
        decoded = decode(spec, parent, bytes.fromhex(vector["file"]))
        assert {name: tensor.tolist() for name, tensor in decoded.items()} == vector["adapter"]


@given(cases())
def test_encoding_is_repeatable_and_decodes_as_documented(case: Case) -> None:
    spec, parent, adapter = case
    data = encode_proposal(spec, parent, adapter)

    assert data == encode_proposal(spec, parent, adapter)
    assert len(data) == get_proposal_format(spec).file_bytes
    expected = spec.manifest.encode(decode_by_reference(spec, parent, data))
    assert spec.manifest.encode(decode_proposal(spec, parent, data)) == expected


@given(cases(dtypes=("f4",)))
def test_the_step_keeps_its_length(case: Case) -> None:
    spec, parent, adapter = case
    zeros = {name: np.zeros_like(tensor) for name, tensor in parent.items()}
    steps = decode_proposal(spec, zeros, encode_proposal(spec, parent, adapter))
    for name, step in steps.items():
        true = adapter[name].astype(np.float64) - parent[name]
        assert np.vdot(step, true) == pytest.approx(np.vdot(true, true), rel=1e-4, abs=0)
        assert step.any() == true.any()


@given(cases(), st.integers(0, 16) | st.integers(0, 1 << 20), st.binary(min_size=1, max_size=64))
def test_a_changed_file_is_refused_or_decodes_as_documented(case: Case, offset: int, junk: bytes) -> None:
    spec, parent, adapter = case
    data = encode_proposal(spec, parent, adapter)
    offset %= len(data)
    data = data[:offset] + junk + data[offset + len(junk) :]
    try:
        expected = decode_by_reference(spec, parent, data)
    except AssertionError:
        with pytest.raises(InvalidAdapterError):
            decode_proposal(spec, parent, data)
    else:
        assert spec.manifest.encode(decode_proposal(spec, parent, data)) == spec.manifest.encode(expected)
