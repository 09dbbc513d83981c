"""Two sandboxed Gloo ranks give the results of one process."""

from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from tests.integration.tier_local.learning.training.test_label_offsets import THREE, make_rows, make_site
from tests.integration.tier_local.privacy.test_dp_sgd import sum_gradients
from tests.support.chat_task import ChatTask, build_chat_task
from tests.support.kind_data import make_series
from tests.support.kind_tasks import DraftedTask
from tests.support.local_policies import make_private
from tests.support.workers import CASES, Comparison, assert_close, find_workers, ignore, start_two_workers
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import WorkerError
from tier_local.learning.kinds import load_kind
from tier_local.learning.tasks.check import load_records
from tier_local.learning.training.label_offsets import compute_offsets
from tier_local.learning.training.learner import Learner
from tier_local.learning.training.training_state import TrainingState
from tier_local.site.workers.group import WorkerGroup
from tier_local.site.workers.remote_learner import RemoteLearner
from tier_local.site.workers.settings import Parallelism

pytestmark = pytest.mark.slow
both_strategies = pytest.mark.parametrize("strategy", ["ddp", "fsdp"])


@pytest.fixture(scope="module")
def context(tmp_path_factory: pytest.TempPathFactory) -> ChatTask:
    return build_chat_task(tmp_path_factory.mktemp("training"))


@pytest.fixture(scope="module")
def group(context: ChatTask) -> Iterator[WorkerGroup]:
    with closing(start_two_workers(context, "cpu")) as started:
        yield started


@both_strategies
@pytest.mark.parametrize("case", CASES)
def test_two_ranks_match_one(group: WorkerGroup, context: ChatTask, strategy: Parallelism, case: str) -> None:
    Comparison(group, context, strategy, **CASES[case]).check()


@both_strategies
def test_two_ranks_validate_like_one(group: WorkerGroup, context: ChatTask, strategy: Parallelism) -> None:
    both = Comparison(group, context, strategy)
    ours, theirs = (
        each.score(both.parent, both.examples[:3], ignore, True) for each in (both.alone, both.workers)
    )
    assert all("chrf" in each for each in ours)
    assert theirs == [pytest.approx(each, rel=1e-3) for each in ours]
    assert both.workers.score(both.parent, [], ignore, False) == []


def test_full_fine_tuning_matches(group: WorkerGroup, context: ChatTask) -> None:
    Comparison(group, context, "ddp", {"method": "full"}).check()


def test_a_module_kind_matches(group: WorkerGroup, tmp_path: Path) -> None:
    task = DraftedTask(tmp_path, "forecasting", make_series(21), training={"steps": 5})
    spec, kind = task.spec, load_kind(task.spec.data, None)
    examples, parent = kind.encode(load_records(kind, task.rows)).examples, spec.manifest.decode(task.initial)
    learners = (
        RemoteLearner(group, None, spec, "ddp", ComputeOptions(threads=1), ignore),
        Learner(kind, spec, ComputeOptions(threads=1)),
    )
    assert_close(*(each.train(parent, examples, "1", 1, ignore).tensors for each in learners), parent)


def test_ranks_use_the_label_offsets_of_the_whole_site(group: WorkerGroup) -> None:
    site = make_site(make_rows(20, 1), **THREE)
    trained, offsets = site.train(), compute_offsets(site.kind, site.examples)
    losses = site.compute_losses(trained, offsets)
    site.learner = RemoteLearner(group, None, site.spec, "ddp", ComputeOptions(threads=1), ignore)
    assert_close(site.train(), trained, site.parent)
    assert site.compute_losses(trained, offsets) == pytest.approx(losses, abs=1e-5)


@pytest.mark.parametrize(
    ("strategy", "precision"), [("fsdp", "float16"), ("fsdp", "bfloat16"), ("ddp", "nf4")]
)
def test_low_precision_matches(
    group: WorkerGroup, context: ChatTask, strategy: Parallelism, precision: str
) -> None:
    Comparison(group, context, strategy, precision=precision).check(tolerance=0.2)


@both_strategies
def test_ranks_stay_in_step_when_examples_diverge(
    group: WorkerGroup, context: ChatTask, strategy: Parallelism
) -> None:
    both = Comparison(group, context, strategy, steps=1)
    hostile = {name: np.full_like(tensor, 1e30) for name, tensor in both.parent.items()}
    assert both.workers.train(hostile, both.examples, "seed", 1, ignore).dropped_examples == 5
    both.check_vote({"hostile": hostile, "parent": both.parent}, both.examples[:3])


@pytest.mark.parametrize("is_private", [False, True])
def test_ranks_stay_in_step_when_an_example_fails(
    group: WorkerGroup, context: ChatTask, is_private: bool
) -> None:
    both = Comparison(group, context, "ddp", steps=1)
    spec = make_private(both.spec, sample_rate=1) if is_private else both.spec
    workers = RemoteLearner(
        group, context.model_folder, spec, "ddp", ComputeOptions(threads=1), ignore, catches_errors=True
    )
    workers.run_self_test(both.parent, with_gradient=True)
    examples = [*both.examples[:3], replace(both.examples[3], input_ids=both.examples[3].input_ids + 10**6)]
    trained = workers.train(both.parent, examples, "seed", 1, ignore, patients=[[0], [1], [2], [3]])
    assert trained.dropped_examples == 1
    assert workers.pop_errors()
    assert not workers.pop_errors()
    losses = workers.evaluate_per_example({"a": both.parent}, examples, ignore, separately=is_private)["a"]
    expected = both.alone.evaluate_per_example({"a": both.parent}, examples[:3], ignore)["a"]
    np.testing.assert_allclose(losses, [*expected, np.nan], rtol=1e-3)


@pytest.mark.parametrize("options", [{}, {"precision": "float16", "gradient_checkpointing": True}])
def test_ranks_clip_each_patient_once_and_add_noise_once(
    group: WorkerGroup, context: ChatTask, options: dict[str, Any]
) -> None:
    adapter = {"method": "lora", "rank": 2, "alpha": 2, "target_modules": ["q_proj", "v_proj"]}
    both = Comparison(
        group, context, "ddp", adapter, steps=2, learning_rate=1e-9, max_grad_norm=1e-4, **options
    )
    spec = make_private(both.spec, sample_rate=1, noise_multiplier=0.3)
    workers = RemoteLearner(group, context.model_folder, spec, "ddp", ComputeOptions(threads=1), ignore)
    patients, saved = [[0]] * 20 + [[0, 1, 2, 3, 4, 5]], list[TrainingState]()
    workers.train(both.parent, both.examples, "", 1, ignore, save=saved.append, patients=patients)
    # Without momentum, Adam's first moment is the noisy sum itself.
    noisy = np.concatenate([saved[0].optimizer.moments[0][name].ravel() for name in both.parent]) / 1e-4
    both.alone.with_adapter(both.parent)
    exact = (
        sum_gradients(both.alone, [[both.examples[at] for at in each] for each in patients]).numpy() / 1e-4
    )
    assert (noisy - exact).std() == pytest.approx(0.3, rel=0.15)
    assert noisy @ exact / (exact @ exact) == pytest.approx(1, abs=0.1)
    ours, theirs = (
        each.evaluate_per_example({"a": both.parent}, both.examples[:3], ignore, separately=True)["a"]
        for each in (both.alone, workers)
    )
    np.testing.assert_allclose(theirs, ours, rtol=1e-3)


@both_strategies
def test_training_resumes_on_any_number_of_ranks(
    group: WorkerGroup, context: ChatTask, strategy: Parallelism
) -> None:
    # The smaller the adapter, the sooner the first checkpoint is due.
    smallest = {"method": "lora", "rank": 1, "alpha": 2, "target_modules": ["v_proj"]}
    both = Comparison(group, context, strategy, smallest, steps=8)
    arguments = both.parent, both.examples, "seed", 1, ignore
    saved: list[TrainingState] = []
    expected = both.workers.train(*arguments, save=saved.append).tensors
    # Only a resumed run ignores the parent.
    arguments = expected, *arguments[1:]
    np.testing.assert_equal(both.workers.train(*arguments, resume=saved[-1]).tensors, expected)
    assert_close(both.alone.train(*arguments, resume=saved[-1]).tensors, expected, both.parent)


def test_ranks_of_one_machine_listen_only_on_loopback(group: WorkerGroup, context: ChatTask) -> None:
    processes = find_workers(context.model_folder.parent)
    assert {each.laddr.ip for process in processes for each in process.net_connections()} <= {
        "127.0.0.1",
        "::ffff:127.0.0.1",
    }


def test_dead_rank_fails_the_call_and_leaves_no_process(group: WorkerGroup, context: ChatTask) -> None:
    # This ends the shared workers, so it must come last.
    both = Comparison(group, context, "fsdp", steps=10_000)
    victims = find_workers(context.model_folder.parent)[-1:]

    def kill_a_rank(done: int, _total: int) -> None:
        if done and victims:
            victims.pop().kill()

    with pytest.raises(WorkerError):
        both.workers.train(both.parent, both.examples, "seed", 1, kill_a_rank)
    assert not group.is_usable()
    assert find_workers(context.model_folder.parent) == []
