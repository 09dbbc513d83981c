"""The demo's task under differential privacy, trained by the sites' and the server's own code."""

import json
import random
from contextlib import closing
from functools import cache
from pathlib import Path

from collegium.task_folder import BuiltTask
from deploy.consortium.consortium import Consortium
from deploy.consortium.in_process import InProcessConsortium
from deploy.consortium.layout import RunLayout
from deploy.demo import icd10
from tests.bench._runs import compute_accuracy
from tests.bench._size import TINY
from tests.bench._tasks import PROFILE, Task, initialize_task, make_scratch_folder
from tier_local.common.report import ADAPTER_FILE
from tier_local.learning.data.records import TRAINING_FILE
from tier_local.privacy.accounting import calibrate
from tier_local.runners.commands import describe_job
from tier_local.site.simulated import ApprovalOptions

ROUNDS = 1 if TINY else 5
_SIZES = {"test": 684, "validation": 600, "train": 2800, "public": 596}


def measure_accuracy(epsilon: float, hospitals: int, learning_rate: float, split: str = "test") -> float:
    """Train on 2,800 records at some hospitals, with fresh sampling and noise; return a split's accuracy."""
    task = _build_task().with_training(
        learning_rate=learning_rate,
        secure_aggregation=hospitals > 1,
        batch_size=round(0.4 * _SIZES["train"] / hospitals),
        micro_batch_size=32,
        schedule={"shape": "cosine", "rounds": ROUNDS},
    )
    wanted = {"epsilon": epsilon, "max_steps": ROUNDS * task.spec.training.steps}
    task = task.with_spec(privacy=calibrate(task.spec.privacy.model_copy(update=wanted)).model_dump())
    spec, learner, codes = task.spec, _build_task().load_learner().with_spec(task.spec), _split_codes()
    folders = {f"hospital-{at}": _write(codes["train"][at::hospitals]).parent for at in range(hospitals)}
    built, layout = BuiltTask(spec, task.terms, task.folder), RunLayout(make_scratch_folder())
    # The initial adapter is fitted to public texts.
    approval, file = ApprovalOptions(accepts_initial_adapter=True), built.adapter_file
    consortium = Consortium.create(built, {"network": folders}, layout, task.model_cache, approval=approval)
    # A single network, so there are no votes.
    with closing(InProcessConsortium(consortium)) as running:
        for number in range(1, ROUNDS + 1):
            job, files = describe_job("train", spec, file, {}, round_number=number)
            running.backends["network"].train(job, files, out := make_scratch_folder())
            file = out / ADAPTER_FILE
    adapter = spec.manifest.decode(file.read_bytes())
    return compute_accuracy(learner, adapter, task.read_examples(_write(codes[split])))


@cache
def _split_codes() -> dict[str, list[icd10.Code]]:
    generator, pools = random.Random(0), icd10.list_codes().values()
    codes = [code for pool in pools for code in generator.sample(pool, len(pool))[: icd10.CODES_PER_LETTER]]
    generator.shuffle(codes)
    remaining = iter(codes)
    return {name: [next(remaining) for _ in range(42 if TINY else size)] for name, size in _SIZES.items()}


@cache
def _build_task() -> Task:
    draft, public = json.loads(PROFILE.with_privacy().draft.read_bytes()), make_scratch_folder() / "texts.txt"
    draft["data"] |= {"labels": list(icd10.LETTERS), "max_tokens": 64}
    del draft["example"]
    public.write_text("\n".join(code.text for code in _split_codes()["public"]))
    return initialize_task(draft, 1, {}, public)


def _write(codes: list[icd10.Code]) -> Path:
    icd10.write_records(file := make_scratch_folder() / TRAINING_FILE, codes)
    return file
