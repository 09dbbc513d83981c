"""Text generation: batching does not change completions, which stop at an end token."""

from typing import Any

import numpy as np
import pytest
from transformers import GPT2Config, GPT2LMHeadModel, PreTrainedModel

from deploy.demo import random_llama
from tier_local.learning.kinds.language.encoding import Example
from tier_local.learning.kinds.language.generation import generate_completions
from tier_local.learning.models.language_model import load_model_as_stored

PROMPTS = [np.arange(start, start + length, dtype=np.int32) for start, length in ((5, 3), (40, 30), (90, 11))]


@pytest.fixture(scope="module")
def model(tmp_path_factory: pytest.TempPathFactory) -> PreTrainedModel:
    folder = tmp_path_factory.mktemp("model")
    random_llama.write(folder)
    return load_model_as_stored(folder)


def complete(model: Any, prompts: list[Any], limit: int, *arguments: Any, **options: Any) -> list[list[int]]:
    examples = list(map(Example.from_prompt, prompts))
    return generate_completions(model, examples, [limit] * len(prompts), *arguments, **options)


def test_each_prompt_has_its_own_limit_and_stays_within_the_context(model: PreTrainedModel) -> None:
    # GPT-2 has no embedding for a later position.
    config = GPT2Config(vocab_size=128, n_positions=32, n_embd=8, n_layer=1, n_head=1)
    limits = [32 - len(each) for each in PROMPTS]
    for each in (model, GPT2LMHeadModel(config).eval()):
        completions = generate_completions(each, list(map(Example.from_prompt, PROMPTS)), limits, [])
        assert list(map(len, completions)) == limits


def test_completion_does_not_depend_on_the_rest_of_the_batch(model: PreTrainedModel) -> None:
    together = complete(model, PROMPTS, 12, [256])
    assert together == [complete(model, [prompt], 12, [256])[0] for prompt in PROMPTS]
    assert len({tuple(completion) for completion in together}) == len(PROMPTS)


def test_completion_stops_at_an_end_token(model: PreTrainedModel) -> None:
    whole = complete(model, PROMPTS, 12, stop_token_ids=[])
    assert [len(completion) for completion in whole] == [12] * len(PROMPTS)
    end = whole[1][5]
    cut = complete(model, PROMPTS, 12, stop_token_ids=[end])
    assert cut[1] == whole[1][: whole[1].index(end)]


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        *((name, 30) for name in ("num_beams", "num_return_sequences", "min_length", "min_new_tokens")),
        ("no_repeat_ngram_size", 1),
        ("stop_strings", ["\n"]),
    ],
)
def test_the_models_own_settings_do_not_change_a_completion(
    model: PreTrainedModel, monkeypatch: pytest.MonkeyPatch, setting: str, value: object
) -> None:
    stop_token_ids = complete(model, PROMPTS, 1, [])[0]
    greedy = complete(model, PROMPTS, 40, stop_token_ids)
    monkeypatch.setattr(model.generation_config, setting, value)
    assert complete(model, PROMPTS, 40, stop_token_ids) == greedy


def test_all_prompts_are_completed_and_counted(
    model: PreTrainedModel, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tier_local.learning.kinds.language.generation._BATCH_ROWS", 2)
    counted: list[tuple[int, ...]] = []
    completions = complete(model, PROMPTS, 2, [], lambda *progress: counted.append(progress))
    assert counted == [(2, 3), (3, 3)]
    assert all(completions)
