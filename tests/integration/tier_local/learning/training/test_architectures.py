"""Tiny random models of many families: a split forward pass is bit-identical to a whole one."""

from pathlib import Path
from typing import Any

import pytest
import torch
from transformers import AutoConfig, AutoModelForCausalLM, AutoModelForImageTextToText, PreTrainedModel

from contracts.task.adapter import Lora
from tests.support.chat_tokenizer import make_tokenizer
from tests.support.task_specs import task_spec
from tier_local.learning.kinds.language.activation_cache import ActivationCache
from tier_local.learning.kinds.language.encoding import Example
from tier_local.learning.kinds.language.sizing import estimate_step_cost
from tier_local.learning.models.decoder import LanguageModel
from tier_local.learning.models.language_model import load_model
from tier_local.learning.models.model_size import estimate_weight_bytes
from tier_local.learning.training.adapters import attach

TINY = {
    "vocab_size": 128,
    "hidden_size": 32,
    "intermediate_size": 64,
    "num_hidden_layers": 4,
    "num_attention_heads": 4,
    "num_key_value_heads": 2,
    "max_position_embeddings": 64,
    "pad_token_id": 0,
}
GPT = {"n_embd": 32, "n_layer": 4, "n_head": 4, "n_positions": 64}
MIXED = {"head_dim": 8, "sliding_window": 4}
"""Alternates two kinds of attention; the local one sees four tokens."""

FAMILIES: dict[str, dict[str, Any]] = {
    "llama": {},
    "mistral": {"sliding_window": 4},
    "mistral3": {"model_type": "mistral", "head_dim": 8},
    "mixtral": {"num_local_experts": 4},
    "qwen2": {},
    "qwen3": {"head_dim": 8},
    "qwen3_moe": {"num_experts": 4, "moe_intermediate_size": 32, "head_dim": 8, "num_experts_per_tok": 2},
    "gemma": {"head_dim": 8},
    "gemma2": MIXED | {"query_pre_attn_scalar": 8},
    "gemma3_text": MIXED | {"query_pre_attn_scalar": 8},
    "phi": {},
    "phi3": {},
    "cohere2": {"sliding_window": 4},
    "gpt_oss": MIXED | {"num_local_experts": 4},
    "olmo2": {},
    "granite": {"logits_scaling": 8.0},
    "minicpm3": {
        "dim_model_base": 8,
        "q_lora_rank": 16,
        "kv_lora_rank": 16,
        "qk_nope_head_dim": 8,
        "qk_rope_head_dim": 8,
        "v_head_dim": 8,
        "num_key_value_heads": 4,
    },
    # Next to its experts and in its first block, it has layers named as expert layers used to be.
    "deepseek_v3": {
        "first_k_dense_replace": 1,
        "n_routed_experts": 4,
        "num_experts_per_tok": 2,
        "moe_intermediate_size": 32,
        "n_group": 1,
        "topk_group": 1,
        "q_lora_rank": 16,
        "kv_lora_rank": 16,
        "qk_nope_head_dim": 8,
        "qk_rope_head_dim": 8,
        "v_head_dim": 8,
        "num_key_value_heads": 4,
    },
    "phimoe": {"num_local_experts": 4},
    "llama4_text": {"num_local_experts": 4, "intermediate_size_mlp": 64, "head_dim": 8},
    "gpt2": GPT,
    "gpt_neox": {},
    "falcon": {"alibi": False},
}
TOKENS_BT = torch.randint(1, 127, (3, 12), generator=torch.Generator().manual_seed(1))


def build_model(family: str) -> PreTrainedModel:
    torch.manual_seed(1)
    if family == "mistral3":
        whole = AutoConfig.for_model(family, text_config=TINY | FAMILIES[family], vision_config=dict(TINY))
        return AutoModelForImageTextToText.from_config(whole).eval().requires_grad_(False)
    config = AutoConfig.for_model(family, **(TINY | FAMILIES[family]))
    return AutoModelForCausalLM.from_config(config).eval().requires_grad_(False)


@pytest.mark.parametrize("family", FAMILIES)
def test_split_forward_pass_is_bit_identical_to_the_whole(family: str) -> None:
    model = build_model(family)
    with torch.inference_mode():
        whole = model(input_ids=TOKENS_BT, use_cache=False).logits
        plain = LanguageModel(model)
        hidden = plain.hidden_states(TOKENS_BT)
        assert torch.equal(plain.logits(hidden.flatten(0, 1)).view_as(whole), whole)
        labels_S = torch.tensor([9, 4])
        torch.testing.assert_close(plain.logits(hidden[0], labels_S), whole[0][:, labels_S])

    adapted = attach(model, Lora(method="lora", rank=2, alpha=4, layers_to_transform=(2, 3)))
    language_model = LanguageModel(model, adapted.module)
    language_model.enable_packing()
    cache = ActivationCache(language_model, 2)
    assert cache.is_exact()
    rows = [Example(tokens_T, tokens_T < 0, 0) for tokens_T in TOKENS_BT.int().numpy()]
    batch = language_model.pack(TOKENS_BT)
    with torch.inference_mode():
        for seed in (1, 2):
            torch.manual_seed(seed)
            for parameter in adapted.parameters.values():
                parameter.copy_(torch.randn_like(parameter) / 10)
            there = language_model.hidden_states(TOKENS_BT)
            assert torch.equal(
                batch.unpack(language_model.decode(batch, lower=cache.look_up(rows, batch))), there
            )
            assert not torch.equal(there, hidden)


@pytest.mark.parametrize("family", FAMILIES)
def test_rows_with_a_common_prefix_are_packed(family: str) -> None:
    """Hidden states and gradients match those of unpacked rows, up to rounding."""
    beginnings_BT = TOKENS_BT[:1, :5].expand(7, -1)
    own_BT = torch.randint(1, 127, (7, 4), generator=torch.Generator().manual_seed(2))
    tokens_BT = torch.cat([beginnings_BT, own_BT], dim=1)
    model = build_model(family)
    adapted = attach(model, Lora(method="lora", rank=2, alpha=4, layers_to_transform=(2, 3)))
    language_model = LanguageModel(model, adapted.module)

    def hidden_and_gradients() -> list[torch.Tensor]:
        hidden_BTH = language_model.hidden_states(tokens_BT)
        # Not a plain sum, which is constant for a normalised state.
        weights_H = torch.linspace(-1, 1, hidden_BTH.shape[-1])
        parameters = list(adapted.parameters.values())
        return [hidden_BTH, *torch.autograd.grad((hidden_BTH * weights_H).sum(), parameters)]

    alone = hidden_and_gradients()
    read: list[torch.Size] = []
    model.get_input_embeddings().register_forward_hook(lambda _, tokens, __: read.append(tokens[0].shape))
    language_model.enable_packing()
    read.clear()
    together = hidden_and_gradients()
    # For families with a sliding window, a pack is no longer than the window (four tokens here).
    has_window = "sliding_window" in FAMILIES[family]
    assert read[0].numel() == 7 * 9 if has_window else read[0].numel() < 7 * 9
    for one, other in zip(alone, together, strict=True):
        assert (one - other).norm() <= 1e-5 * one.norm()


@pytest.mark.parametrize("family", ["qwen3_moe", "mixtral", "gpt_oss"])
def test_memory_estimates_hold_for_experts(family: str, tmp_path: Path) -> None:
    experts = {
        "num_local_experts": 16,
        "num_experts_per_tok": 8,
        "intermediate_size": 128,
        "moe_intermediate_size": 128,
    }
    config = AutoConfig.for_model(family, **TINY | experts | {"head_dim": 8})
    AutoModelForCausalLM.from_config(config).save_pretrained(tmp_path)
    make_tokenizer().save_pretrained(tmp_path)
    for precision in ("nf4", "float32"):
        model = load_model(tmp_path, precision, torch.device("cpu"))
        assert estimate_weight_bytes(tmp_path, precision) == pytest.approx(
            model.get_memory_footprint(), rel=0.03
        )
    adapted, saved = attach(model, Lora(method="lora", rank=2, alpha=4)), []
    with torch.autograd.graph.saved_tensors_hooks(lambda each: saved.append(each) or each, lambda each: each):
        LanguageModel(model, adapted.module).hidden_states(torch.arange(32).view(1, 32))
    sizes = {each.untyped_storage().data_ptr(): each.untyped_storage().nbytes() for each in saved}
    weights = {each.untyped_storage().data_ptr() for each in model.parameters()}
    activation_bytes = sum(size for address, size in sizes.items() if address not in weights)
    training = {"steps": 1, "batch_size": 1, "learning_rate": 0.1, "seed": 1}
    estimate, *_ = estimate_step_cost(
        task_spec(data={"kind": "chat", "max_tokens": 32}, training=training), tmp_path
    )
    # The estimate also allows for gradients and logits.
    assert activation_bytes < estimate < 5 * activation_bytes
