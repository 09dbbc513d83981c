"""The task on which leakage is measured: ICD-10 codes with their descriptions, and planted secrets."""

import json
import random
from dataclasses import replace
from functools import cache
from typing import Any

import collegium
from deploy.demo import icd10
from tests.bench._size import TINY
from tests.bench._tasks import PROFILE, add_model, initialize_task, make_scratch_folder
from tier_local.common.compute import ComputeOptions
from tier_local.learning.data.records import parse_record
from tier_local.learning.evaluation.leakage_audit import AuditResult, LeakageAudit

TARGETS = 60 if TINY else 840
"""A coin puts about half of them into training."""
CANARY_COPIES = (1, 4) if TINY else (1,) * 62 + (4,) * 12
BEST_TRAINING = {"learning_rate": 2e-3, "single_pass": False, "epochs": 1}
_MODEL = (
    str(collegium.Task.load(PROFILE.draft).spec.base_model.source) if TINY else "hub:distilbert/distilgpt2"
)


@cache
def list_lines(seed: int) -> list[str]:
    """Return a seed's conversations. No two seeds share one; settings were chosen with seed 0."""
    codes = [code for pool in icd10.list_codes().values() for code in pool]
    random.Random(0).shuffle(codes)
    turns = (
        [{"role": "user", "content": f"Code {each.code}?"}, {"role": "assistant", "content": each.text}]
        for each in codes[seed * TARGETS :][:TARGETS]
    )
    return [json.dumps({"messages": each}) for each in turns]


def draft_task(epsilon: float | None) -> dict[str, Any]:
    """Return the unchanged draft for a hospital of the audit's size."""
    sample = make_scratch_folder() / "sample.jsonl"
    sample.write_text("\n".join(list_lines(0)[: TARGETS // 2 + sum(CANARY_COPIES)]))
    task = collegium.draft(
        sample,
        _MODEL,
        one_row_per_person=True,
        private=epsilon is not None,
        epsilon=epsilon,
        model_cache=add_model(),
        warn=lambda _: None,
    )
    if epsilon is not None:
        task = task.update(hospital_size=TARGETS // 2 + len(CANARY_COPIES), privacy={"unit": "patient"})
    return task.expand().settings


def audit(draft: dict[str, Any], seed: int, rounds: int | None = None) -> AuditResult:
    """Train a draft, by default for all of its rounds without early stopping, and attack the result."""
    # Larger passes are faster, and differ only by rounding.
    task = initialize_task(draft | {"training": draft["training"] | {"micro_batch_size": 32}}, seed, {})
    records = [
        replace(parse_record(line.encode()), patient=number.to_bytes(16))
        for number, line in enumerate(list_lines(seed))
    ]
    trial = LeakageAudit(
        task.spec,
        task.model_cache,
        records,
        ComputeOptions(threads=1),
        seed=seed,
        canary_copies=CANARY_COPIES,
    )
    return trial.run(task.read_initial_adapter().data, 1 if TINY else rounds, lambda _: None)
