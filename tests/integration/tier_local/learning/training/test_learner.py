"""The learner on a tiny random Llama, without a federation: PEFT, cached activations, determinism."""

import json
from collections.abc import Mapping
from pathlib import Path

import numpy as np
import pytest
import torch
from transformers import PreTrainedModel

from contracts.adapter.manifest import FloatArray, Manifest, Tensors
from contracts.task import TaskSpec
from contracts.task.adapter import Lora
from contracts.task.base_model import BaseModelSpec, FolderSource, PackageSource
from contracts.task.training import Schedule, Training
from deploy.demo import random_llama
from tests.support.local_world import draft
from tests.support.task_specs import changed
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import Message, Record
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.language.activation_cache import ActivationCache, Groups, group_examples
from tier_local.learning.kinds.language.encoding import Batch, Encoder, Example
from tier_local.learning.models import model_cache
from tier_local.learning.models.decoder import LanguageModel
from tier_local.learning.models.language_model import load_model
from tier_local.learning.models.packing import PackedBatch
from tier_local.learning.models.tokenizer import load_tokenizer
from tier_local.learning.tasks.task import Task
from tier_local.learning.training import adapters
from tier_local.learning.training.adapters import attach
from tier_local.learning.training.batches import batch_seed, infinite_batches
from tier_local.learning.training.learner import Learner
from tier_local.learning.training.schedule import compute_learning_rates

TOKENS_BT = torch.tensor([[5, 6, 7, 8], [9, 10, 0, 0]])
LORA = Lora(
    method="lora", rank=4, alpha=8, target_modules=("q_proj", "down_proj"), layers_to_transform=(2, 3)
)
SOURCE = FolderSource(kind="folder", name="random-llama")
CHAT = {"kind": "chat", "template": "plain", "max_tokens": 100}


@pytest.fixture(scope="module")
def cache(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("models")
    random_llama.write(folder / "made")
    model_cache.add(SOURCE, folder / "cache", folder / "made")
    return folder / "cache"


@pytest.fixture(scope="module")
def digest(cache: Path) -> str:
    return model_cache.add(SOURCE, cache)


@pytest.fixture(scope="module")
def folder(cache: Path, digest: str) -> Path:
    return model_cache.model_path(digest, cache)


@pytest.fixture
def spec(cache: Path, tmp_path: Path) -> TaskSpec:
    (tmp_path / "draft.json").write_text(json.dumps(draft()))
    return Task.load(tmp_path / "draft.json", cache).build(tmp_path / "task").spec


def base(folder: Path) -> PreTrainedModel:
    return load_model(folder, "float32", torch.device("cpu"))


def make_nonzero_adapter(tensors: Mapping[str, FloatArray], seed: int) -> dict[str, FloatArray]:
    """Return an adapter in which every tensor is non-zero."""
    random = np.random.RandomState(seed)
    return {
        name: random.uniform(-0.3, 0.3, array.shape).astype(np.float32) for name, array in tensors.items()
    }


def make_records(count: int) -> list[Record]:
    """Return records whose label is determined by the last letter of the text."""
    texts = [("mno"[: 1 + i % 3] + "xy"[i % 2], i % 2) for i in range(count)]
    return [Record((Message(role="user", content=text),), label) for text, label in texts]


def make_conversations(records: list[Record], completions: tuple[str, str]) -> list[Record]:
    """Return the same records as conversations."""
    return [
        Record((*record.messages, Message(role="assistant", content=completions[record.stratum])), 0)
        for record in records
    ]


def make_learner(folder: Path, spec: TaskSpec) -> tuple[Learner, Encoder]:
    encoder = Encoder(load_tokenizer(folder), spec.data)
    return Learner(load_kind(spec.data, folder), spec, ComputeOptions(threads=1)), encoder


def test_the_random_llama_is_the_same_everywhere(digest: str) -> None:
    # Pinned: changing the recipe changes the digest of every task that uses this model.
    assert digest == "0x8230cd87d3a3934ca8ab80d9e186877f2af2ecff279d98cd9f784d8ccebc7a1e"


def test_missing_model_error_names_the_download_command(cache: Path) -> None:
    wanted = BaseModelSpec(source=SOURCE, digest="0x" + "00" * 32)
    with pytest.raises(
        InvalidInputError, match="collegium hospital fetch-model --source folder:random-llama --folder FOLDER"
    ):
        model_cache.find(wanted, cache)


def test_site_with_a_read_only_cache_says_how_to_get_a_package(tmp_path: Path) -> None:
    # Nobody can take this lock, not even root.
    (tmp_path / ".lock").mkdir()
    wanted = BaseModelSpec(source=PackageSource(kind="package", name="numpy"), digest="0x" + "00" * 32)
    with pytest.raises(InvalidInputError, match="collegium hospital fetch-model --source package:numpy"):
        model_cache.find(wanted, tmp_path)


def test_model_files_cannot_link_outside_the_model(tmp_path: Path) -> None:
    """Symlinks in an unpacked archive could pull other files, such as records, into the cache."""
    random_llama.write(tmp_path / "snapshots" / "made")
    elsewhere = tmp_path / "blobs"
    elsewhere.mkdir()
    for name in ("tokenizer.json", "config.json"):
        file = (tmp_path / "snapshots" / "made" / name).rename(elsewhere / name)
        (tmp_path / "snapshots" / "made" / name).symlink_to(file)
    # The Hugging Face cache stores models in this layout.
    model_cache.add(SOURCE, tmp_path / "cache", tmp_path / "snapshots" / "made")
    with pytest.raises(InvalidInputError, match="symlink"):
        model_cache.add(
            SOURCE, tmp_path / "cache", (tmp_path / "snapshots").rename(tmp_path / "mine") / "made"
        )


def test_changing_the_source_folder_does_not_affect_the_cached_model(tmp_path: Path) -> None:
    random_llama.write(tmp_path / "made")
    digest = model_cache.add(SOURCE, tmp_path / "cache", tmp_path / "made")
    for file in (tmp_path / "made").iterdir():
        file.write_bytes(b"another model")
    model_cache.find(BaseModelSpec(source=SOURCE, digest=digest), tmp_path / "cache")


@pytest.mark.parametrize(
    "name", ["model.safetensors", "tokenizer.json", "tokenizer_config.json", "config.json"]
)
def test_changed_file_is_detected_despite_the_cached_digest(tmp_path: Path, name: str) -> None:
    random_llama.write(tmp_path / "made")
    digest = model_cache.add(SOURCE, tmp_path / "cache", tmp_path / "made")
    wanted = BaseModelSpec(source=SOURCE, digest=digest)
    file = model_cache.find(wanted, tmp_path / "cache") / name
    content = bytearray(file.read_bytes())
    content[-2] ^= 1
    file.write_bytes(content)
    with pytest.raises(InvalidInputError, match=r"was changed: .*delete.*fetch-model"):
        model_cache.find(wanted, tmp_path / "cache")


def test_initial_adapter_is_reproducible_and_changes_nothing(folder: Path) -> None:
    first = adapters.create_initial_adapter(LORA, base(folder), seed=1)
    again = adapters.create_initial_adapter(LORA, base(folder), seed=1)
    other = adapters.create_initial_adapter(LORA, base(folder), seed=2)
    manifest = Manifest.from_tensors(first)
    assert manifest.encode(first) == manifest.encode(again) != manifest.encode(other)
    with torch.inference_mode():
        plain = base(folder)(TOKENS_BT).logits
        adapted = attach(base(folder), LORA)
        adapted.load(first)
        torch.testing.assert_close(adapted.module(TOKENS_BT).logits, plain, rtol=0, atol=0)


def test_tensor_names_and_values_round_trip(folder: Path) -> None:
    tensors = make_nonzero_adapter(adapters.create_initial_adapter(LORA, base(folder), seed=1), seed=3)
    adapted = attach(base(folder), LORA)
    adapted.load(tensors)
    out = adapted.extract()
    assert Manifest.from_tensors(out).encode(out) == Manifest.from_tensors(tensors).encode(tensors)
    assert "base_model.model.model.layers.2.self_attn.q_proj.lora_A.weight" in out
    assert len(out) == 2 * 2 * 2


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"layers_to_transform": (4,)}, "only 4 blocks"),
        ({"target_modules": ("nothing",)}, "no linear layer 'nothing'; available: down_proj, gate_proj"),
    ],
)
def test_an_adapter_that_does_not_fit_the_model_is_refused(
    folder: Path, change: dict[str, object], reason: str
) -> None:
    with pytest.raises(InvalidInputError, match=reason):
        attach(base(folder), LORA.model_copy(update=change))


def test_losses_do_not_depend_on_the_rest_of_the_batch(folder: Path, spec: TaskSpec) -> None:
    learner, encoder = make_learner(folder, spec)
    adapter = {
        "x": make_nonzero_adapter(adapters.create_initial_adapter(spec.adapter, base(folder), seed=1), seed=5)
    }
    several = encoder.encode(make_records(9)).examples
    together = learner.evaluate(adapter, several, lambda *_: None)["x"]
    alone = [learner.evaluate(adapter, [example], lambda *_: None)["x"] for example in several]
    assert together.loss_sums == pytest.approx(sum(one.loss_sums for one in alone), abs=1e-5)


@pytest.mark.parametrize("kind", ["one token", "words", "chat"])
def test_training_learns_and_the_same_seed_gives_the_same_bytes(
    folder: Path, spec: TaskSpec, kind: str
) -> None:
    words = {"a": "left", "b": "right"}
    data = {
        "one token": spec.data.model_dump(mode="json"),
        "words": spec.data.model_dump(mode="json") | {"label_words": words},
        "chat": CHAT,
    }[kind]
    training = spec.training.model_dump(mode="json") | {"steps": 40}
    spec = changed(spec, data=data, training=training)
    parent = adapters.create_initial_adapter(spec.adapter, base(folder), seed=1)
    records = make_records(24)
    if kind == "chat":
        records = make_conversations(records, ("left", "right"))

    def train(seed: str) -> tuple[bytes, float, float]:
        learner, encoder = make_learner(folder, spec)
        examples = encoder.encode(records).examples
        trained = learner.train(parent, examples, seed, 1, lambda *_: None)
        before, after = (
            learner.evaluate({"x": tensors}, examples, lambda *_: None)["x"]
            for tensors in (parent, trained.tensors)
        )
        assert after.loss_nats(1) < before.loss_nats(1) / 2
        task_kind = load_kind(spec.data, folder)
        found = task_kind.infer(learner.model, trained.tensors, encoder.encode(records), 24, lambda *_: None)
        metrics = task_kind.metrics(found.outputs, found.targets)
        assert metrics["exact_match" if kind == "chat" else "accuracy"] == 1
        return spec.manifest.encode(trained.tensors), trained.first_loss_nats, trained.last_loss_nats

    adapter, first, last = train("one")
    assert last < first / 2
    assert train("one")[0] == adapter
    assert train("two")[0] != adapter


@pytest.mark.parametrize("option", [{"micro_batch_size": 3}, {"gradient_checkpointing": True}])
def test_memory_saving_options_change_results_only_by_rounding(
    folder: Path, spec: TaskSpec, option: dict[str, object]
) -> None:
    """Completions differ in length, so a mean of micro-batch means would give a different loss."""
    parent = adapters.create_initial_adapter(spec.adapter, base(folder), seed=1)
    records = make_conversations(make_records(12), ("no", "yes, surely"))

    def trained(**more: object) -> dict[str, FloatArray]:
        training = spec.training.model_dump(mode="json", exclude_unset=True) | {"steps": 3} | more
        learner, encoder = make_learner(folder, changed(spec, data=CHAT, training=training))
        return learner.train(parent, encoder.encode(records).examples, "s", 1, lambda *_: None).tensors

    plain, saving = trained(), trained(**option)
    for name, tensor in plain.items():
        np.testing.assert_allclose(saving[name], tensor, atol=2e-5)
    assert any(np.abs(plain[name] - parent[name]).max() > 1e-3 for name in plain)


@pytest.mark.parametrize("precision", ["bfloat16", "float16", "nf4"])
@pytest.mark.parametrize("gradient_checkpointing", [False, True])
def test_training_works_in_lower_precision(
    folder: Path, spec: TaskSpec, precision: str, gradient_checkpointing: bool
) -> None:
    base_model = spec.base_model.model_dump(mode="json") | {"precision": precision}
    training = spec.training.model_dump(mode="json", exclude_unset=True) | {"steps": 40}
    spec = changed(
        spec, base_model=base_model, training=training | {"gradient_checkpointing": gradient_checkpointing}
    )
    parent = adapters.create_initial_adapter(spec.adapter, base(folder), seed=1)
    learner, encoder = make_learner(folder, spec)
    examples = encoder.encode(make_records(24)).examples
    trained = learner.train(parent, examples, "s", 1, lambda *_: None)
    assert trained.last_loss_nats < trained.first_loss_nats / 2
    assert all(tensor.dtype == np.float32 for tensor in trained.tensors.values())


def make_random_examples(count: int) -> list[Example]:
    """Return examples of different lengths with a common prefix."""
    random = np.random.RandomState(1)
    rows = [np.array([5, 6, 7, *random.randint(8, 30, 5 + i % 20)], dtype=np.int32) for i in range(count)]
    return [Example(row, row < 0, i % 2) for i, row in enumerate(rows)]


def make_lora_task(folder: Path, spec: TaskSpec, batch_size: int) -> tuple[TaskSpec, Tensors]:
    """Return a spec whose first block is frozen, and its initial adapter."""
    training = {"steps": 3, "batch_size": batch_size, "learning_rate": 0.001, "seed": 1}
    spec = changed(spec, adapter=LORA.model_dump(mode="json"), training=training)
    return spec, adapters.create_initial_adapter(LORA, base(folder), seed=1)


def forbid_frozen_blocks(learner: Learner, parent: Tensors) -> None:
    frozen = learner.with_adapter(parent).get_submodule("base_model.model.model.layers.0.mlp")
    frozen.register_forward_hook(lambda *_: pytest.fail("a frozen block ran"))


def test_warm_activation_cache_skips_the_frozen_blocks_and_changes_no_bit(
    folder: Path, spec: TaskSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec, parent = make_lora_task(folder, spec, batch_size=16)
    examples = make_random_examples(120)

    def train_and_evaluate(learner: Learner, seed: str) -> list[float]:
        trained = learner.train(parent, examples, seed, 1, lambda *_: None).tensors
        return list(learner.evaluate_per_example({"x": trained}, examples, lambda *_: None)["x"])

    cold = train_and_evaluate(make_learner(folder, spec)[0], "one")
    warm, _ = make_learner(folder, spec)
    for seed in ("two", "three"):
        train_and_evaluate(warm, seed)
    forbid_frozen_blocks(warm, parent)
    assert train_and_evaluate(warm, "one") == cold

    monkeypatch.setattr(ActivationCache, "is_exact", lambda _: False)
    assert train_and_evaluate(make_learner(folder, spec)[0], "one") == pytest.approx(cold, abs=1e-4)


def test_short_examples_are_cached_although_full_length_ones_would_not_fit(
    folder: Path, spec: TaskSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec, parent = make_lora_task(folder, spec, batch_size=4)
    examples = make_random_examples(12)
    monkeypatch.setattr(ActivationCache, "can_hold", lambda _, tokens: tokens < 12 * spec.data.max_tokens)
    learner, _ = make_learner(folder, spec)
    learner.train(parent, examples, "one", 1, lambda *_: None)
    forbid_frozen_blocks(learner, parent)
    learner.train(parent, examples, "two", 1, lambda *_: None)


def test_gradient_from_cached_activations_matches_a_full_pass(
    folder: Path, spec: TaskSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec, parent = make_lora_task(folder, spec, batch_size=4)
    examples = make_random_examples(12)
    warm, _ = make_learner(folder, spec)
    warm.compute_gradient(parent, examples, range(len(examples)), lambda *_: None)
    forbid_frozen_blocks(warm, parent)
    monkeypatch.setattr(ActivationCache, "is_exact", lambda _: False)

    cached, expected = (
        learner.compute_gradient(parent, examples, [7, 2, 9, 2], lambda *_: None)
        for learner in (warm, make_learner(folder, spec)[0])
    )
    assert cached.records_per_loss == 3
    for name, gradient in expected.tensors.items():
        np.testing.assert_allclose(cached.tensors[name], gradient, atol=1e-5)


def make_cache(model: PreTrainedModel, max_bytes: int) -> ActivationCache:
    language_model = LanguageModel(model)
    language_model.enable_packing()
    return ActivationCache(language_model, 2, max_bytes)


def look_up(cache: ActivationCache, rows: list[Example], groups: Groups) -> torch.Tensor:
    batch = PackedBatch.from_rows(torch.from_numpy(Batch.collate(rows).input_ids))
    return cache.look_up(rows, batch, groups).hidden_GNH


def test_activation_cache_evicts_without_changing_results(folder: Path) -> None:
    examples = make_random_examples(200)
    groups, batch = group_examples(examples), examples[::9]
    large = make_cache(base(folder), 1 << 30)
    expected_BTH = look_up(large, batch, groups)
    small = make_cache(base(folder), large.size_bytes // 2)
    assert torch.equal(look_up(small, batch, groups), expected_BTH)
    assert 0 < small.size_bytes <= large.size_bytes // 2


def test_overflow_in_one_example_does_not_spoil_the_cached_activations_of_others(folder: Path) -> None:
    model, examples = base(folder), make_random_examples(8)
    model.get_parameter("model.embed_tokens.weight")[4] = torch.inf
    examples[0].input_ids[-1] = 4
    assert look_up(make_cache(model, 1 << 30), examples[1:], group_examples(examples)).isfinite().all()


def test_hospital_can_cancel_within_a_batch(folder: Path, spec: TaskSpec) -> None:
    """A task may request batches of 4096 records that each take a second."""
    training = {"steps": 1, "batch_size": 4, "micro_batch_size": 1, "learning_rate": 0.1, "seed": 1}
    learner, encoder = make_learner(folder, changed(spec, training=training))
    parent = adapters.create_initial_adapter(spec.adapter, base(folder), seed=1)
    progress_calls: list[tuple[int, int]] = []
    learner.train(
        parent,
        encoder.encode(make_records(4)).examples,
        "s",
        1,
        lambda *on_progress: progress_calls.append(on_progress),
    )
    assert progress_calls == [(0, 1)] * 4 + [(1, 1)]


def test_hospitals_and_rounds_have_seeds_of_their_own() -> None:
    seeds = {batch_seed(1, site, parent, n) for site in "ab" for parent in ("0x1", "0x2") for n in (1, 2)}
    assert len(seeds) == 8


def example(stratum: int, length: int = 1) -> Example:
    return Example(np.arange(length, dtype=np.int32), np.zeros(length, dtype=np.bool_), stratum)


def test_every_example_is_seen_once_per_epoch() -> None:
    batches = infinite_batches([example(i, 1 + i % 5) for i in range(32)], 4, "seed")
    seen = [each.stratum for _ in range(8) for each in next(batches)]
    assert sorted(seen) == list(range(32))
    assert seen != list(range(32))


def test_a_single_pass_trains_on_every_example_once_in_all_rounds(folder, spec, monkeypatch):
    training = spec.training.model_dump(mode="json") | {"steps": 2, "batch_size": 4, "single_pass": True}
    learner, encoder = make_learner(folder, changed(spec, data=CHAT, training=training))
    examples = encoder.encode(make_conversations(make_records(24), ("left", "right"))).examples
    adapter, backward, seen = learner.model.adapter.extract(), learner.model.backward, []
    monkeypatch.setattr(
        learner.model, "backward", lambda rows, *rest: seen.extend(rows) or backward(rows, *rest)
    )
    for number in (1, 2, 3):
        learner.train(adapter, examples, f"round {number}", number, lambda *_: None)
    assert len(seen) == len(set(map(id, seen))) == 24


def test_fewer_examples_than_a_batch_make_a_smaller_batch() -> None:
    batch = next(infinite_batches([example(i) for i in range(3)], 16, "seed"))
    assert sorted(each.stratum for each in batch) == [0, 1, 2]


def test_learning_rate_schedule_spans_the_whole_task() -> None:
    def rates(schedule: Schedule) -> list[float]:
        training = Training(steps=5, batch_size=1, learning_rate=0.1, schedule=schedule, seed=1)
        steps = training.select_steps(examples=100, inner_round=1)
        every = [rate for n in range(1, 12) for rate in compute_learning_rates(training, n, steps)]
        return [every[step] for step in (0, 1, 2, 6, 10, 50)]

    constant = rates(Schedule(warmup_steps=2))
    assert constant == [0.05, 0.1, 0.1, 0.1, 0.1, 0.1]
    cosine = rates(Schedule(warmup_steps=2, shape="cosine", rounds=2))
    assert cosine == pytest.approx([0.05, 0.1, 0.1, 0.055, 0.01, 0.01])
    decay = Schedule(shape="warmup_stable_decay", rounds=2).compute_decay
    assert list(map(decay, (0, 2 / 3, 5 / 6, 1, 2))) == pytest.approx([1, 1, 0.55, 0.1, 0.1])


@pytest.mark.parametrize(
    ("optimizer_steps", "expected"), [(0, [0.25, 0.5, 0.75, 1]), (2, [0.75, 1, 1, 1]), (40, [1, 1, 1, 1])]
)
def test_learning_rate_warms_up_only_a_new_optimizer(optimizer_steps: int, expected: list[float]) -> None:
    schedule = Schedule(restart_warmup_steps=3)
    training = Training(steps=8, inner_rounds=2, batch_size=1, learning_rate=1.0, schedule=schedule, seed=1)
    assert compute_learning_rates(training, 2, training.select_steps(100, 2), optimizer_steps) == expected


def test_full_fine_tuning_frees_gradients_and_does_not_overwrite_results(
    folder: Path, spec: TaskSpec
) -> None:
    spec = changed(spec, adapter={"method": "full"}, aggregation={"rule": "mean"})
    parent = adapters.create_initial_adapter(spec.adapter, base(folder), seed=1)
    learner, encoder = make_learner(folder, spec)
    examples, manifest = encoder.encode(make_records(8)).examples, Manifest.from_tensors(parent)
    first = learner.train(parent, examples, "1", 1, lambda *_: None).tensors
    saved = manifest.encode(first)
    second = learner.train(first, examples, "2", 2, lambda *_: None).tensors
    assert manifest.encode(first) == saved != manifest.encode(second)
    assert all(weight.grad is None for weight in learner.with_adapter(None).parameters())


@pytest.mark.parametrize("weights", ["equal", "examples"])
def test_honest_training_on_a_rare_label_lowers_the_votes_loss(
    folder: Path, spec: TaskSpec, weights: str
) -> None:
    data = spec.data.model_dump(mode="json") | {"stratum_weights": weights}
    spec = changed(
        spec, data=data, training={"steps": 25, "batch_size": 16, "learning_rate": 0.003, "seed": 1}
    )
    learner, encoder = make_learner(folder, spec)
    # The rare label has the same texts as a third of the others, so it is never the more likely one.
    texts = [("x" if n % 3 == 0 else "y", int(n % 33 == 0)) for n in range(400)]
    examples = encoder.encode(
        [Record((Message(role="user", content=text),), y) for text, y in texts]
    ).examples
    parent = adapters.create_initial_adapter(spec.adapter, base(folder), seed=1)
    for number in (1, 2, 3):
        parent = learner.train(parent, examples, str(number), number, lambda *_: None).tensors
    loss_nats = learner.evaluate({"": parent}, examples, lambda *_: None)[""].loss_nats(1, weights)
    assert loss_nats < (0.6 if weights == "equal" else 0.2)
