"""DP-SGD's sensitivity on two Gloo ranks. They are not a site's workers, whose noise cannot be turned off."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import pytest
import torch
from accelerate import PartialState

from collegium.common.system import forking
from contracts.task import TaskSpec
from tests.integration.tier_local.privacy.test_dp_sgd import (
    CLIP_NORM,
    CONFIGURATIONS,
    IS_DEEP,
    METHODS,
    make_examples,
)
from tests.support.chat_task import build_chat_task
from tests.support.local_policies import make_private
from tests.support.paths import REPOSITORY
from tests.support.task_specs import changed
from tests.support.workers import ignore
from tier_local.common.compute import ComputeOptions
from tier_local.learning.kinds import load_kind
from tier_local.learning.training.learner import Learner
from tier_local.learning.training.parallel import ReplicatedRanks

RANKS = 2
CASES = CONFIGURATIONS if IS_DEEP else CONFIGURATIONS[::3]
"""Every method and every precision, with and without checkpointing. `test_dp_sgd` has the others."""


def measure_sensitivity(learner: Learner) -> list[float]:
    """Return how far a patient with one record, and one with three, move the sum over all ranks."""
    examples, sums = make_examples(), []
    adapter = learner.model.adapter.extract()
    # The new patient comes first, which moves each of the others to another rank.
    for added in ([], [[2]], [[3, 4, 5]]):
        tensors = learner.sum_clipped_gradients(adapter, examples, [*added, [0], [1]], ignore).tensors
        sums.append(torch.cat([torch.tensor(each).flatten() for each in tensors.values()]).double())
    return [float((each - sums[0]).norm()) for each in sums[1:]]


def run_rank(folder: Path, model_folder: Path) -> None:
    store = folder / "store"
    PartialState(cpu=True, backend="gloo", init_method=store.as_uri(), timeout=timedelta(minutes=5))
    assert torch.distributed.get_world_size() == RANKS
    plain = TaskSpec.parse((folder / "spec.json").read_bytes())
    for case in CASES:
        method, precision, checkpointing = case
        training = {
            "gradient_checkpointing": checkpointing,
            "max_grad_norm": CLIP_NORM,
            "micro_batch_size": 2,
        }
        spec = changed(
            plain,
            adapter=METHODS[method],
            base_model=plain.base_model.model_dump(mode="json") | {"precision": precision},
            training=plain.training.model_dump() | training,
        )
        torch.manual_seed(1)
        learner = Learner(
            load_kind(spec.data, model_folder),
            make_private(spec, sample_rate=1),
            ComputeOptions(threads=1),
            ranks=ReplicatedRanks(torch.device("cpu")),
        )
        assert measure_sensitivity(learner) == pytest.approx([CLIP_NORM] * 2, rel=1e-4), case
    torch.distributed.destroy_process_group()


@pytest.mark.slow
@pytest.mark.usefixtures("forks")
def test_sensitivity_with_ddp(tmp_path: Path) -> None:
    chat = build_chat_task(tmp_path)
    (tmp_path / "spec.json").write_bytes(chat.spec.canonical_bytes())
    command = [sys.executable, "-m", "tests.integration.tier_local.privacy.test_ranks"]
    command += [str(tmp_path), str(chat.model_folder)]
    environment = os.environ | {
        "PYTHONPATH": str(REPOSITORY),
        "GLOO_SOCKET_IFNAME": "lo",
        **dict.fromkeys(("WORLD_SIZE", "LOCAL_WORLD_SIZE"), str(RANKS)),
    }

    def run(rank: int) -> int:
        own = environment | dict.fromkeys(("RANK", "LOCAL_RANK"), str(rank))
        return forking.run(command, 600, env=own).returncode

    with ThreadPoolExecutor() as executor:
        assert list(executor.map(run, range(RANKS))) == [0] * RANKS


if __name__ == "__main__":
    run_rank(*map(Path, sys.argv[1:]))
