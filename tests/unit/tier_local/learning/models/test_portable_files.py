"""A saved config has RoPE's settings where earlier readers look, and means the same to Transformers."""

import json
from pathlib import Path
from typing import Any

import pytest
from transformers import AutoConfig

from tier_local.learning.models.portable_files import complete_config

LINEAR = {"rope_type": "linear", "factor": 8.0}
YARN = {"rope_type": "yarn", "factor": 4.0, "original_max_position_embeddings": 8192}
GEMMA = {"rope_theta": 2e6, "rope_local_base_freq": 3e4, "rope_scaling": LINEAR, "sliding_window_pattern": 3}


@pytest.mark.parametrize(
    ("published", "expected"),
    [
        ({"model_type": "qwen2", "rope_theta": 1e6, "rope_scaling": YARN}, {"rope_scaling": YARN}),
        ({"model_type": "llama", "rope_theta": 1e5, "rope_scaling": None}, {"rope_theta": 1e5}),
        (
            {"model_type": "llama", "rope_parameters": LINEAR | {"rope_theta": 5e5}},
            {"rope_theta": 5e5, "rope_scaling": LINEAR | {"type": "linear"}},
        ),
        ({"model_type": "gpt_neox", "rotary_pct": 0.5, "rotary_emb_base": 500}, {"rotary_pct": 0.5}),
        ({"model_type": "gemma3", "text_config": GEMMA}, GEMMA),
    ],
)
def test_rope_settings_survive(published: dict[str, Any], expected: dict[str, Any], tmp_path: Path) -> None:
    (tmp_path / "config.json").write_text(json.dumps(published | {"torch_dtype": "bfloat16"}))
    config = AutoConfig.from_pretrained(tmp_path, dtype="float32")
    config.save_pretrained(out := tmp_path / "out")
    complete_config(tmp_path, out)
    written = json.loads((out / "config.json").read_text())
    assert written.get("text_config", written).items() >= expected.items()
    assert written["torch_dtype"] == "float32"
    rope = AutoConfig.from_pretrained(out).get_text_config().rope_parameters
    assert rope.items() >= config.get_text_config().rope_parameters.items()
