"""A tiny Llama with seeded random weights and a byte-level tokenizer.

It learns toy data in seconds. The tiny profile and the tests use it instead of a real model.
"""

import json
from pathlib import Path

import numpy as np
from safetensors.numpy import save_file

_SEED = 20260101
_CONFIG = {
    "architectures": ["LlamaForCausalLM"],
    "model_type": "llama",
    "vocab_size": 257,
    "hidden_size": 64,
    "intermediate_size": 128,
    "num_hidden_layers": 4,
    "num_attention_heads": 4,
    "num_key_value_heads": 2,
    "max_position_embeddings": 512,
    "tie_word_embeddings": True,
    "eos_token_id": 256,
}
_END = "<|end|>"


def write(folder: Path) -> None:
    """Write a tiny Llama with random weights, and its tokenizer, in the format of ``save_pretrained``.

    The bytes are identical on every machine.
    """
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "config.json").write_text(json.dumps(_CONFIG, indent=2) + "\n")
    save_file(_weights(), folder / "model.safetensors", metadata={"format": "pt"})
    (folder / "tokenizer.json").write_text(_tokenizer())
    fields = {"tokenizer_class": "PreTrainedTokenizerFast", "eos_token": _END}
    (folder / "tokenizer_config.json").write_text(json.dumps(fields, indent=2) + "\n")


def _weights() -> dict[str, np.ndarray]:
    width, inner, layers = 64, 128, 4
    shapes: dict[str, tuple[int, ...]] = {
        "model.embed_tokens.weight": (257, width),
        "model.norm.weight": (width,),
    }
    for number in range(layers):
        block = f"model.layers.{number}"
        shapes |= {
            f"{block}.input_layernorm.weight": (width,),
            f"{block}.post_attention_layernorm.weight": (width,),
            f"{block}.self_attn.q_proj.weight": (width, width),
            f"{block}.self_attn.k_proj.weight": (width // 2, width),
            f"{block}.self_attn.v_proj.weight": (width // 2, width),
            f"{block}.self_attn.o_proj.weight": (width, width),
            f"{block}.mlp.gate_proj.weight": (inner, width),
            f"{block}.mlp.up_proj.weight": (inner, width),
            f"{block}.mlp.down_proj.weight": (width, inner),
        }
    # Unlike Generator's, RandomState's stream is guaranteed to be stable across NumPy versions.
    random = np.random.RandomState(_SEED)
    return {name: _tensor(random, shapes[name]) for name in sorted(shapes)}


def _tensor(random: np.random.RandomState, shape: tuple[int, ...]) -> np.ndarray:
    if len(shape) == 1:
        return np.ones(shape, dtype=np.float32)
    # Uniform sampling does not call libm, so it gives the same values on every machine.
    bound = (3.0 / shape[-1]) ** 0.5
    return random.uniform(-bound, bound, shape).astype(np.float32)


def _tokenizer() -> str:
    from tokenizers import Tokenizer, decoders, models, pre_tokenizers

    alphabet = sorted(pre_tokenizers.ByteLevel.alphabet())
    tokenizer = Tokenizer(models.BPE(vocab={c: i for i, c in enumerate(alphabet)}, merges=[]))
    tokenizer.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    tokenizer.decoder = decoders.ByteLevel()
    tokenizer.add_special_tokens([_END])
    text: str = tokenizer.to_str(pretty=True)
    return text
