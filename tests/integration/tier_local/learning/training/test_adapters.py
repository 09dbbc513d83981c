"""Every adapter method on several model families resumes exactly from its saved file."""

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import peft
import pytest
import torch
from transformers import AutoConfig, AutoModelForCausalLM, PreTrainedModel

from collegium.common.cli.output import CommandError
from contracts.adapter.manifest import Manifest, Tensors
from contracts.errors import InvalidTaskSpecError
from contracts.task import TaskSpec
from contracts.task.adapter import Ia3, Lora, PrefixTuning
from contracts.task.base_model import Precision
from contracts.task.peft_config import encode_virtual_tokens
from tests.integration.tier_local.learning.training.test_architectures import (
    FAMILIES,
    GPT,
    TINY,
    TOKENS_BT,
    build_model,
)
from tests.support.memory import peak_bytes
from tests.support.task_specs import document, task_spec
from tier_local.cli.common import translate_local_errors
from tier_local.common.errors import InvalidInputError
from tier_local.learning.models.decoder import LanguageModel
from tier_local.learning.models.language_model import load_model
from tier_local.learning.training.adapters import attach, create_initial_adapter
from tier_local.learning.training.attached_adapter import AttachedAdapter

ONE_PER_KIND = ("llama", "gemma2", "gpt2", "phi3")
METHODS: dict[str, dict[str, Any]] = {
    "lora": {"rank": 2, "alpha": 4},
    "rslora": {"rank": 2, "alpha": 4},
    "dora": {"rank": 2, "alpha": 4},
    "ia3": {},
    "prompt_tuning": {"num_virtual_tokens": 3},
    "p_tuning": {"num_virtual_tokens": 3},
    "prefix_tuning": {"num_virtual_tokens": 3},
    "full": {},
}
IDENTITY_AT_INIT = ("lora", "rslora", "dora", "ia3", "full")
"""Methods whose initial adapter does not change the base model's output."""


@pytest.fixture(scope="module", autouse=True)
def _one_thread() -> Iterator[None]:
    """Use one thread: for matrices this small, a second one only adds overhead."""
    before = torch.get_num_threads()
    torch.set_num_threads(1)
    yield
    torch.set_num_threads(before)


@pytest.fixture(scope="module")
def folders(tmp_path_factory: pytest.TempPathFactory) -> Mapping[str, Path]:
    """A model of each family."""
    folders = {family: tmp_path_factory.mktemp(family) for family in ONE_PER_KIND}
    for family, folder in folders.items():
        model = build_model(family)
        if family == "gpt2":
            # The tiny families' shared config sets this attribute. A real GPT-2 lacks it, and PEFT would use
            # it.
            del model.config.num_key_value_heads
        model.save_pretrained(folder)
    return folders


@pytest.fixture
def llama(folders: Mapping[str, Path]) -> Path:
    return folders["llama"]


def base(folder: Path, precision: Precision = "float32") -> PreTrainedModel:
    return load_model(folder, precision, torch.device("cpu"))


def adapted(
    folder: Path, method: str, tensors: Tensors, precision: Precision = "float32"
) -> tuple[AttachedAdapter, LanguageModel]:
    """Return the model with an adapter of these values."""
    model = base(folder, precision)
    attached = attach(model, make_spec(method, tensors).adapter)
    attached.load(tensors)
    return attached, LanguageModel(model, attached.module)


def make_spec(method: str, tensors: Tensors) -> TaskSpec:
    return task_spec(Manifest.from_tensors(tensors), adapter={"method": method} | METHODS[method])


def make_initial_adapter(folder: Path, method: str, seed: int = 1) -> Tensors:
    spec = task_spec(adapter={"method": method} | METHODS[method])
    return create_initial_adapter(spec.adapter, base(folder), seed)


def logits(model: LanguageModel) -> torch.Tensor:
    return model.logits(model.hidden_states(TOKENS_BT).flatten(0, 1))


def train(attached: AttachedAdapter, model: LanguageModel) -> None:
    """Train two steps as a round does, with a fresh optimiser state."""
    optimizer = torch.optim.AdamW(list(attached.parameters.values()), lr=0.01)
    for _ in range(2):
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(logits(model), TOKENS_BT.roll(-1, 1).flatten()).backward()
        optimizer.step()


@pytest.mark.parametrize("family", ONE_PER_KIND)
@pytest.mark.parametrize("method", METHODS)
def test_training_resumes_exactly_from_the_saved_adapter(
    folders: Mapping[str, Path], family: str, method: str, tmp_path: Path
) -> None:
    begun = make_initial_adapter(folders[family], method)
    manifest = Manifest.from_tensors(begun)
    attached, model = adapted(folders[family], method, begun)
    train(attached, model)
    tensors = attached.extract()
    saved = manifest.encode(tensors)
    assert saved != manifest.encode(begun)
    with torch.inference_mode():
        ours = logits(model)
    train(attached, model)

    again, fresh = adapted(folders[family], method, manifest.decode(saved))
    train(again, fresh)
    assert manifest.encode(again.extract()) == manifest.encode(attached.extract()) != saved

    if method != "full":
        exported = encode_virtual_tokens(tensors) if method == "p_tuning" else saved
        (tmp_path / "adapter_model.safetensors").write_bytes(exported)
        config = attached.module.peft_config["default"]
        config.base_model_name_or_path = str(folders[family])
        config.save_pretrained(tmp_path)
        with torch.inference_mode():
            theirs = peft.AutoPeftModelForCausalLM.from_pretrained(tmp_path)(TOKENS_BT).logits
        torch.testing.assert_close(theirs[:, -TOKENS_BT.shape[1] :].flatten(0, 1), ours)


@pytest.mark.parametrize("method", sorted(METHODS.keys() - {"full"}))
def test_adapter_trains_on_a_4_bit_base_model(
    llama: Path, method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Behave as on the newest CPUs, whichever CPU runs the test.
    monkeypatch.setattr("bitsandbytes.nn.modules.has_avx512bf16", lambda: True)
    spec = task_spec(adapter={"method": method} | METHODS[method])
    begun = create_initial_adapter(spec.adapter, base(llama, "nf4"), seed=1)
    attached, model = adapted(llama, method, begun, "nf4")
    train(attached, model)
    assert serialize(attached.extract()) != serialize(begun)


@pytest.mark.parametrize("method", METHODS)
def test_disabling_the_adapter_gives_the_base_model(llama: Path, method: str) -> None:
    begun = make_initial_adapter(llama, method)
    attached, model = adapted(llama, method, begun)
    with torch.inference_mode():
        plain = logits(LanguageModel(base(llama)))
        if method in IDENTITY_AT_INIT:
            torch.testing.assert_close(logits(model), plain)
    train(attached, model)
    trained = attached.extract()
    with torch.inference_mode():
        attached.load(None)
        assert torch.equal(logits(model), plain)
        attached.load(trained)
        assert not torch.allclose(logits(model), plain)


@pytest.mark.parametrize("method", METHODS)
def test_seed_determines_the_initial_adapter(llama: Path, method: str) -> None:
    one, again, other = (serialize(make_initial_adapter(llama, method, seed)) for seed in (1, 1, 2))
    assert one == again
    assert (one != other) is (method not in ("ia3", "full"))


def serialize(tensors: Tensors) -> bytes:
    return Manifest.from_tensors(tensors).encode(tensors)


@pytest.mark.parametrize(
    ("parts", "reason"),
    [
        ({"adapter": {"method": "adalora"}}, "adalora"),
        (
            {"adapter": {"method": "prefix_tuning", "num_virtual_tokens": 3, "prefix_projection": True}},
            "Extra",
        ),
        ({"adapter": {"method": "full"}, "base_model": {"precision": "bfloat16"}}, "float32"),
        (
            {
                "adapter": {"method": "prefix_tuning", "num_virtual_tokens": 3},
                "training": {"gradient_checkpointing": True},
            },
            "gradient_checkpointing",
        ),
    ],
)
def test_spec_that_cannot_resume_exactly_is_rejected(parts: Mapping[str, Any], reason: str) -> None:
    fields = document()
    for name, part in parts.items():
        fields[name] = part if name == "adapter" else fields[name] | part
    with pytest.raises(InvalidTaskSpecError, match=reason):
        TaskSpec.parse(json.dumps(fields).encode())


def test_layers_that_peft_refuses_are_not_adapted() -> None:
    config = AutoConfig.for_model("mamba", vocab_size=64, hidden_size=16, num_hidden_layers=2, state_size=4)
    model = AutoModelForCausalLM.from_config(config).requires_grad_(False)
    with pytest.raises(InvalidInputError, match=r"'out_proj'.*: in_proj, x_proj"):
        attach(model, Lora(method="lora", rank=2, alpha=4, target_modules=("out_proj",)))
    adapted = {
        name.split(".")[-3] for name in create_initial_adapter(Lora(method="lora", rank=2, alpha=4), model, 1)
    }
    assert adapted == {"in_proj", "x_proj"}


def test_out_of_memory_is_not_blamed_on_the_method(llama: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    model = base(llama)

    def allocate(*_: object, **__: object) -> None:
        torch.empty(1 << 60)

    monkeypatch.setattr(model.get_decoder(), "forward", allocate)
    with pytest.raises(RuntimeError, match="allocate") as caught:
        create_initial_adapter(Lora(method="lora", rank=2, alpha=4), model, 1)
    with pytest.raises(CommandError), translate_local_errors():
        raise caught.value


@pytest.mark.parametrize(
    ("family", "options"),
    [
        ("gptj", GPT | {"rotary_dim": 4}),
        ("mpt", {"d_model": 32, "n_heads": 4, "n_layers": 4}),
        ("minicpm3", FAMILIES["minicpm3"]),
        ("granitemoehybrid", {"layer_types": ["attention"] * 4, "num_local_experts": 0, "mamba_n_heads": 4}),
    ],
)
def test_ia3_finds_its_layers_whatever_their_names(family: str, options: dict[str, Any]) -> None:
    config = AutoConfig.for_model(family, **(TINY | options))
    model = AutoModelForCausalLM.from_config(config).requires_grad_(False)
    # Keys, values or both, and the inner units.
    assert len(create_initial_adapter(Ia3(method="ia3"), model, 1)) >= 2 * 4


@pytest.mark.parametrize("family", ["mamba", "falcon_h1"])
def test_method_unsupported_by_a_model_family_is_bad_input(family: str) -> None:
    """One family has no keys and values; the other has them only in some blocks."""
    model = AutoModelForCausalLM.from_config(AutoConfig.for_model(family, **TINY)).requires_grad_(False)
    with pytest.raises(InvalidInputError, match=f"prefix_tuning .*support {family} "):
        create_initial_adapter(PrefixTuning(method="prefix_tuning", num_virtual_tokens=3), model, 1)


def test_full_fine_tuning_delta_is_not_held_in_memory(llama: Path) -> None:
    attached, _ = adapted(llama, "full", make_initial_adapter(llama, "full"))
    assert peak_bytes(attached.extract) < sum(weight.nbytes for weight in attached.parameters.values()) / 2
