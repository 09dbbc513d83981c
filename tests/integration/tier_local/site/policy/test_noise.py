"""A server cannot get round a hospital's noise by comparing replies, even under a task that is approved."""

import json
from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import load_file

from contracts.digests import sha256_digest
from contracts.job import PARENT
from contracts.task import TaskSpec
from tests.support.local_policies import PRIVACY_LIMITS, make_private, policy_fields
from tests.support.one_hospital import make_site, make_task
from tests.support.replies import decode_failure, decode_success
from tests.support.site_requests import build_request
from tests.support.task_specs import changed
from tests.support.transport_double import TransportDouble
from tier_local.learning.models import model_cache
from tier_local.learning.models.tokenizer import load_tokenizer
from tier_local.messages import encode_request
from tier_local.site.handlers import handle_request
from tier_local.site.policy.egress import EgressEvent, read_rows
from tier_local.transfers import fetch_adapter, publish_chunks


def build_trap(spec: TaskSpec, model_folder: Path, text: str) -> dict[str, np.ndarray]:
    """Return a finite parent whose first layer overflows on the token of `text`."""
    weights = load_file(model_folder / "model.safetensors")
    embeddings_VH = weights["model.embed_tokens.weight"].astype(np.float64)
    inputs_VH = embeddings_VH / np.sqrt(np.square(embeddings_VH).mean(axis=1, keepdims=True) + 1e-6)
    inputs_VH *= weights["model.layers.0.input_layernorm.weight"]
    (token,) = load_tokenizer(model_folder).encode(text, add_special_tokens=False)
    parent = {tensor.name: np.zeros(tensor.shape, np.float32) for tensor in spec.manifest.tensors}
    down, up = (parent[name] for name in sorted(parent))
    # The two ranks cancel, unless each product is infinite by itself: from an activation of 2 on.
    down[:] = 2.05 * inputs_VH[token] / np.square(inputs_VH[token]).sum()
    up[0] = 2.0**127, -(2.0**127)
    return parent


@pytest.mark.usefixtures("no_memory_limit")
@pytest.mark.parametrize("text", ["w", "q"], ids=["in the records", "not in the records"])
def test_a_parent_that_overflows_on_one_token_reveals_nothing_by_equal_replies(
    tmp_path: Path, text: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    spec, site = make_task(tmp_path, "builtin"), make_site(tmp_path, "builtin")
    model_folder = model_cache.find(spec.base_model, site.model_cache)
    width = json.loads((model_folder / "config.json").read_text())["hidden_size"]
    layer = "base_model.model.model.layers.0.self_attn.q_proj"
    tensors = [
        {"name": f"{layer}.lora_A.weight", "dtype": "F32", "shape": [2, width]},
        {"name": f"{layer}.lora_B.weight", "dtype": "F32", "shape": [width, 2]},
    ]
    spec = changed(
        spec,
        adapter={
            "method": "lora",
            "rank": 2,
            "alpha": 1e-30,
            "target_modules": ["q_proj"],
            "layers_to_transform": [0],
        },
        manifest={"tensors": tensors},
        training={"steps": 1, "batch_size": 8, "learning_rate": 0.01, "seed": 1}
        | {"schedule": {"warmup_steps": 10}},
    )
    spec = make_private(spec)
    (tmp_path / "policy.json").write_text(
        json.dumps(policy_fields(tasks=[spec.digest], privacy=PRIVACY_LIMITS))
    )
    parent = build_trap(spec, model_folder, text)

    def train(round_number: int) -> bytes:
        transport = TransportDouble()
        request = build_request(
            spec,
            "train",
            parent_digest=sha256_digest(spec.manifest.encode(parent)),
            round_number=round_number,
            adapters={PARENT: publish_chunks(transport, spec.manifest.iter_chunks(parent), tmp_path)},
        )
        reply = handle_request(site, encode_request(request), transport)
        assert decode_failure(reply) is None
        offered = decode_success(reply).adapter
        assert offered is not None
        return spec.manifest.encode(fetch_adapter(transport, spec.manifest, offered, tmp_path))

    first, retry, second = train(1), train(1), train(2)
    assert (first == second, first == retry) == (False, True)
    entries = [row.entry for row in read_rows(tmp_path / "state")]
    assert [each.charge for each in entries if isinstance(each, EgressEvent)] == [1, 1, 2]
