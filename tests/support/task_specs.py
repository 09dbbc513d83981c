"""One task spec for all tests that need one and do not train."""

import copy
import json
from typing import Any

import numpy as np

from contracts.adapter.manifest import Manifest, Tensors
from contracts.digests import ZERO_DIGEST
from contracts.task import TaskSpec
from contracts.task.proposal import iter_proposal_chunks

DOCUMENT: dict[str, Any] = {
    "schema": "collegium.task/2",
    "name": "tiny",
    "base_model": {"source": {"kind": "package", "name": "none"}, "digest": ZERO_DIGEST},
    "adapter": {
        "method": "lora",
        "rank": 1,
        "alpha": 1,
        "target_modules": ["q_proj"],
        "layers_to_transform": [0],
    },
    "manifest": {"tensors": [{"name": "a", "dtype": "F32", "shape": [2, 3]}]},
    "initial_adapter_digest": ZERO_DIGEST,
    "data": {"kind": "choices", "labels": ["a", "b"], "max_tokens": 8, "min_stratum_records": 1},
    "training": {"steps": 1, "batch_size": 1, "learning_rate": 0.1, "seed": 1},
    "aggregation": {"rule": "mean"},
}
CORRECTED: dict[str, Any] = {
    "schema": "collegium.task/4",
    "data": DOCUMENT["data"] | {"stratum_weights": "examples"},
    "aggregation": {"rule": "weighted_mean"},
}
"""The parts of a spec that `corrects_label_mix`."""


def document(manifest: Manifest | None = None, **parts: Any) -> dict[str, Any]:
    """The spec as JSON has it, with some of its parts replaced."""
    changed = copy.deepcopy(DOCUMENT)
    if manifest is not None:
        changed["manifest"] = manifest.model_dump(mode="json")
    return changed | parts


def task_spec(manifest: Manifest | None = None, **parts: Any) -> TaskSpec:
    """The spec, with some of its parts replaced."""
    return TaskSpec.parse(json.dumps(document(manifest, **parts)).encode())


def build_final_model(spec: TaskSpec) -> bytes:
    """Return a file that the task's last round could have produced."""
    manifest = spec.manifest
    return bytes(
        manifest.encode(
            {name: np.full(each.shape, 0.01, each.dtype) for name, each in manifest.layouts.items()}
        )
    )


def changed(spec: TaskSpec, **parts: Any) -> TaskSpec:
    """Return a revalidated copy of ``spec`` with some fields replaced."""
    return TaskSpec.parse(json.dumps(json.loads(spec.canonical_bytes()) | parts).encode())


def to_tabular(spec: TaskSpec) -> TaskSpec:
    """Return the spec as that of a risk model without a base model. Its manifest is unchanged."""
    data = {"inputs": ["age", "ward"], "target": "readmitted", "labels": ["no", "yes"], "options": {"a": [1]}}
    return changed(
        spec,
        name="readmission",
        base_model={"source": {"kind": "none"}, "digest": "0x" + "00" * 32},
        adapter={"method": "full"},
        data={"kind": "tabular-classification", **data},
        example=None,
        tolerance_micronats=56_000,
        min_improvement_micronats=1400,
        aggregation={"rule": "mean"},
    )


def encode_proposal(spec: TaskSpec, parent: Tensors, adapter: Tensors, records: int = 0) -> bytes:
    """Return the file that a node would submit for a trained adapter."""
    return b"".join(iter_proposal_chunks(spec, parent, adapter, records))
