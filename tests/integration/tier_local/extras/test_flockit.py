"""Drafts from FLockit's configuration, and LoRA on the head, which is its default."""

import re
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
import yaml
from transformers import AutoModelForCausalLM

import collegium
from tests.integration.tier_local.learning.training.test_saved_adapter import (
    ROWS,
    build_run,
    draft,
    save_base,
)
from tests.support.workers import ignore
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.learning.kinds.base import ExportOptions
from tier_local.learning.training.learner import Learner

RECORDS = [{"instruction": f"Sum {n}.", "context": "It is.", "response": f"It is {n}."} for n in range(12)]


def draft_from(
    folder: Path, changes: dict[str, Any], warnings: list[str] | None = None, **options: Any
) -> tuple[collegium.Task, set[str]]:
    """Return the task, and the keys that it names as not honoured."""
    sections = {
        "common_args": {"template_name": "llm_finetuning", "project_name": "Ward_Notes"},
        "model_args": {
            "foundation_model_name": f"{save_base(folder / 'base')},",
            "finetune_adapter": "qlora",
            "lora_dropout": 0.1,
            "lora_target_modules": [],
        },
        "train_args": {
            "proposer_train_batch_size": 12,
            "proposer_num_epochs": 2,
            "proposer_learning_rate": "5e-4",
            "proposer_train_lr_scheduler_type": "constant",
            "proposer_train_optimizer_name": "adamw",
            "cutoff_len": 60,
            "new_option": 1,
        },
    }
    for section, values in changes.items():
        sections[section] |= values
    (file := folder / "conf.yaml").write_text(yaml.safe_dump(sections))
    warnings = [] if warnings is None else warnings
    task = collegium.draft(
        RECORDS,
        flockit=file,
        one_row_per_person=True,
        model_cache=folder,
        warn=warnings.append,
        **{"private": False} | options,
    )
    return task, set(re.findall(r"\w+_args\.(\w+)", "\n".join(warnings)))


def test_each_key_is_honoured_or_named(tmp_path: Path) -> None:
    task, unmet = draft_from(tmp_path, {})
    spec = task.build(tmp_path / "task").spec
    assert unmet == {"lora_dropout", "new_option", "proposer_num_epochs"}, "two steps are too few"
    assert "proposer_num_epochs" not in draft_from(tmp_path, {"train_args": {"proposer_num_epochs": 12}})[1]
    assert (spec.name, spec.base_model.precision, spec.data.max_tokens) == ("ward-notes", "nf4", 60)
    assert (spec.adapter.rank, spec.adapter.alpha, len(spec.manifest.tensors)) == (4, 4, 2 * (2 * 7 + 1))
    training = spec.training
    assert (training.batch_size, training.epochs, training.learning_rate) == (12, 2, 5e-4)
    assert training.schedule.shape == "constant"


@pytest.mark.parametrize("cutoff_len", [8, 128])
def test_the_length_warning_follows_the_cutoff(cutoff_len: int, tmp_path: Path) -> None:
    warnings: list[str] = []
    draft_from(tmp_path, {"train_args": {"cutoff_len": cutoff_len}}, warnings)
    assert re.findall(r"fit into (\d+)", "\n".join(warnings)) == (["8"] if cutoff_len == 8 else [])


def test_privacy_and_the_base_model_take_precedence(tmp_path: Path) -> None:
    task, unmet = draft_from(tmp_path, {"train_args": {"cutoff_len": 10**6}}, private=True)
    assert {"cutoff_len", "proposer_num_epochs", "proposer_learning_rate"} <= unmet
    assert task.settings["training"]["learning_rate"] != 5e-4


@pytest.mark.parametrize(
    "changes",
    [{"common_args": {"template_name": "other"}}, {"model_args": {"foundation_model_source": "flock_s3"}}],
)
def test_an_unusable_configuration_is_refused(changes: dict[str, Any], tmp_path: Path) -> None:
    with pytest.raises(InvalidInputError):
        draft_from(tmp_path, changes)


@pytest.mark.parametrize("modules", [["lm_head"], ["all_linear", "lm_head"]], ids=["alone", "with blocks"])
@pytest.mark.parametrize("is_tied", [False, True])
def test_lora_on_the_head_has_pefts_gradient_and_merges(
    modules: list[str], is_tied: bool, tmp_path: Path
) -> None:
    base = save_base(tmp_path / "base", is_tied=is_tied)
    task = draft(base, model=base).update(
        adapter={"rank": 2, "target_modules": modules}, data={"max_tokens": 128}
    )
    run, kind, random = build_run(task, tmp_path / "run"), task.load_kind(), np.random.default_rng(1)
    tensors = {
        name: 0.1 * random.standard_normal(a.shape, np.float32) for name, a in run.load_adapter().items()
    }
    # Its targets take more than one chunk of logits.
    examples = kind.encode(task.check([ROWS[0] | {"completion": "Rest. " * 14}]).records).examples
    learner = Learner(kind, run.spec, ComputeOptions(threads=1))
    found = learner.compute_gradient(tensors, examples, [0], ignore).tensors
    inputs = {name: torch.tensor([ids]) for name, ids in examples[0].to_json().items()}
    outputs = learner.with_adapter(tensors)(**inputs)
    outputs.loss.backward()
    for name, parameter in learner.model.adapter.parameters.items():
        np.testing.assert_allclose(found[name], parameter.grad, atol=1e-5)

    for name, options in {"merged": ExportOptions(), "peft": ExportOptions(str(base))}.items():
        (tmp_path / name).mkdir()
        kind.export(run.spec, tensors, options, tmp_path / name)
    merged = AutoModelForCausalLM.from_pretrained(tmp_path / "merged")
    torch.testing.assert_close(merged(**inputs).logits, outputs.logits, atol=1e-4, rtol=1e-4)
