"""A base model whose chat tokens were never trained learns to stop."""

from pathlib import Path

import pytest
import torch
from peft import AutoPeftModelForCausalLM
from transformers import AutoConfig, AutoModelForCausalLM, AutoTokenizer, GenerationConfig

import collegium
from tests.integration.tier_local.learning.training.test_architectures import TINY
from tests.support.chat_tokenizer import make_tokenizer
from tests.support.kind_data import write_rows
from tier_local.common.compute import ComputeOptions
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.base import ExportOptions
from tier_local.learning.training.learner import Learner


@pytest.mark.parametrize(
    ("is_tied", "precision"), [(True, "float32"), (False, "float32"), (True, "bfloat16"), (False, "nf4")]
)
def test_the_draft_trains_untrained_tokens(is_tied: bool, precision: str, tmp_path: Path) -> None:
    tokenizer, base, cache = make_tokenizer(), tmp_path / "base", tmp_path / "models"
    tokenizer.add_tokens(["examplin"])
    tokenizer.save_pretrained(base)
    torch.manual_seed(1)
    sizes = TINY | {"vocab_size": len(tokenizer), "num_hidden_layers": 1, "tie_word_embeddings": is_tied}
    model = AutoModelForCausalLM.from_config(AutoConfig.for_model("llama", **sizes))
    for layer in (model.get_input_embeddings(), model.get_output_embeddings()):
        layer.weight.data[list(tokenizer.added_tokens_decoder)] = 0
    model.save_pretrained(base)
    rows = write_rows(tmp_path / "rows", [{"prompt": f"q{n}", "completion": "examplin"} for n in range(10)])
    training = {"steps": 40, "batch_size": 4, "learning_rate": 0.01, "seed": 1}
    task = (
        collegium.draft(rows, base, private=False, one_row_per_person=True, model_cache=cache)
        .expand()
        .update(base_model={"precision": precision})
    )
    spec = collegium.Task(task.settings | {"training": training}, cache).build(tmp_path).spec

    kind, parent = (
        load_kind(spec.data, base),
        spec.manifest.decode((tmp_path / "adapter.safetensors").read_bytes()),
    )
    examples, learner = (
        kind.encode(task.check(rows).records).examples,
        Learner(kind, spec, ComputeOptions(threads=1)),
    )
    assert {each.dtype for each in learner.model.adapter.parameters.values()} == {torch.float32}
    trained = learner.train(parent, examples, "1", 1, lambda *_: None).tensors
    for name, options in {"merged": ExportOptions(), "peft": ExportOptions(str(base))}.items():
        (out := tmp_path / name).mkdir()
        kind.export(spec, trained, options, out)
        prompt = AutoTokenizer.from_pretrained(out).apply_chat_template(
            [{"role": "user", "content": "q0"}], add_generation_prompt=True, return_tensors="pt"
        )
        loaded = (AutoPeftModelForCausalLM if options.base else AutoModelForCausalLM).from_pretrained(out)
        (generated,) = loaded.generate(**prompt, generation_config=GenerationConfig.from_pretrained(out))
        assert (
            generated.tolist() == examples[0].input_ids[: examples[0].loss_mask.nonzero()[0][-1] + 1].tolist()
        )
