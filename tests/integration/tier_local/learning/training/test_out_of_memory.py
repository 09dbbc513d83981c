"""A pass that runs out of memory is repeated in smaller ones, with the same result."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np
import pytest
import torch

from tests.support.chat_task import ChatTask, build_chat_task
from tests.support.local_policies import make_private
from tests.support.task_specs import changed
from tests.support.workers import assert_close, ignore
from tier_local.common.compute import ComputeOptions
from tier_local.learning.data.records import Message
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.language.encoding import Example
from tier_local.learning.training import dp_sgd
from tier_local.learning.training.error_boundary import ErrorBoundary
from tier_local.learning.training.learner import Learner


@pytest.fixture(scope="module")
def chat(tmp_path_factory: pytest.TempPathFactory) -> ChatTask:
    return build_chat_task(tmp_path_factory.mktemp("chat"))


def make_examples(lengths: Sequence[int]) -> list[Example]:
    random = np.random.default_rng(1)
    return [Example(random.integers(1, 100, each, np.int32), np.arange(each) > 2, 0) for each in lengths]


class SmallDevice:
    """A learner whose passes of more than `max_tokens` fail in the lowest block.

    In training they fail on the way back, when the upper blocks have already got their gradients.
    """

    def __init__(
        self,
        chat: ChatTask,
        max_tokens: int,
        *,
        is_private: bool = False,
        catches_errors: bool = False,
        **options: Any,
    ) -> None:
        spec = make_private(chat.spec) if is_private else chat.spec
        self.kind = load_kind(spec.data, chat.model_folder)
        self.learner = Learner(
            self.kind, spec, ComputeOptions(torch.device("cpu"), 1, **options), catches_errors=catches_errors
        )
        self.model, self.max_tokens, self.passes = self.learner.model, max_tokens, list[int]()
        random = np.random.default_rng(1)
        self.adapter = {
            name: 0.05 * random.standard_normal(each.shape, np.float32)
            for name, each in self.model.adapter.extract().items()
        }
        self.model.adapter.load(self.adapter)
        self.model.adapter.module.get_decoder().layers[0].register_forward_hook(self._on_forward)

    def _on_forward(self, _block: object, _inputs: object, hidden_BTH: torch.Tensor) -> None:
        def fail(*_: object) -> None:
            raise torch.OutOfMemoryError

        self.passes.append(tokens := hidden_BTH.shape[:2].numel())
        if tokens > self.max_tokens:
            hidden_BTH.register_hook(fail) if hidden_BTH.requires_grad else fail()

    def sum_private_gradients(self, patients: Sequence[Sequence[Example]]) -> torch.Tensor:
        assert dp_sgd.sum_clipped_gradients(self.model, patients, 1e3, 8, ignore, ErrorBoundary()) == 0
        return torch.cat([each.grad.flatten() for each in self.model.adapter.list_trainable()])


@pytest.mark.parametrize("catches_errors", [False, True])
def test_no_gradient_is_lost_or_counted_twice(chat: ChatTask, catches_errors: bool) -> None:
    examples = make_examples([8, 8, 8, 20, 20, 30])
    # The first pass fits and the second does not.
    small = SmallDevice(chat, 35, catches_errors=catches_errors, micro_batch_tokens=60)
    actual, expected = (
        each.learner.compute_gradient(each.adapter, examples, range(6), ignore)
        for each in (small, SmallDevice(chat, 1000))
    )
    assert small.passes[0] <= 35 < small.passes[1]
    assert_close(actual.tensors, expected.tensors, None, 1e-5)
    assert (actual.last_loss_nats, actual.dropped_examples) == (pytest.approx(expected.last_loss_nats), 0)
    assert not small.learner.pop_errors()
    small.passes.clear()
    small.learner.train(small.adapter, examples, "seed", 1, ignore)
    assert max(small.passes) <= 35


def test_votes_and_generation_share_the_budget(chat: ChatTask) -> None:
    examples, small, large = make_examples(range(8, 20)), SmallDevice(chat, 40), SmallDevice(chat, 1000)
    actual, expected = (
        each.learner.evaluate_per_example({"base": None, "own": each.adapter}, examples, ignore)
        for each in (small, large)
    )
    for name, losses_B in expected.items():
        np.testing.assert_allclose(actual[name], losses_B, rtol=1e-5)
    prompts, fresh = [[Message(role="user", content=f"Case {n}")] for n in range(12)], SmallDevice(chat, 40)
    texts = [each.kind.generate(each.model, each.adapter, prompts, 3) for each in (small, fresh, large)]
    assert texts[0] == texts[1] == texts[2]
    assert fresh.learner.get_budget().was_reduced


def test_a_private_patients_lack_of_memory_changes_no_other_patients_passes(chat: ChatTask) -> None:
    examples, site = make_examples([30, 30, 30, 30, 9, 9, 9, 9]), SmallDevice(chat, 40, is_private=True)
    large, other = examples[:4], examples[4:]
    site.sum_private_gradients([other])
    alone = site.passes.copy()
    both = site.sum_private_gradients([large, other])
    assert site.passes[-len(alone) :] == alone
    assert not site.learner.get_budget().was_reduced
    expected = SmallDevice(chat, 1000, is_private=True).sum_private_gradients([large, other])
    assert (both - expected).norm() < 1e-5 * expected.norm()


@pytest.mark.parametrize("is_private", [False, True])
def test_a_record_that_fits_only_with_checkpointing_is_not_lost(chat: ChatTask, is_private: bool) -> None:
    site = SmallDevice(chat, 1000, is_private=is_private)

    def fail_unless_checkpointed(_block: object, _inputs: object, hidden: torch.Tensor) -> None:
        if not site.model.budget.needs_checkpointing(hidden.shape[1]):
            raise torch.OutOfMemoryError

    site.model.adapter.module.get_decoder().layers[0].register_forward_hook(fail_unless_checkpointed)
    if is_private:
        assert site.sum_private_gradients([make_examples([20])]).any()
    else:
        assert not site.learner.compute_gradient(
            site.adapter, make_examples([20]), [0], ignore
        ).dropped_examples


def test_private_patients_who_share_a_pass_are_divided(chat: ChatTask) -> None:
    patients = [[each] for each in make_examples([20] * 5)]
    small, large = (SmallDevice(chat, tokens, is_private=True) for tokens in (45, 1000))
    actual, expected = small.sum_private_gradients(patients), large.sum_private_gradients(patients)
    assert (large.passes, small.passes) == ([100], [100, 40, 40, 20])
    assert (actual - expected).norm() < 1e-5 * expected.norm()


@pytest.fixture(scope="module")
def cached(chat: ChatTask) -> ChatTask:
    """Return a task whose lowest block runs only to fill the activation cache."""
    adapter = {"method": "lora", "rank": 4, "alpha": 8, "layers_to_transform": [1]}
    return replace(chat, spec=changed(chat.spec, adapter=adapter))


@pytest.mark.parametrize("is_private", [False, True])
@pytest.mark.parametrize("budget", [45, 1000])
def test_the_activation_cache_is_filled_within_the_budget(
    cached: ChatTask, budget: int, is_private: bool
) -> None:
    small = SmallDevice(cached, 45, is_private=is_private, micro_batch_tokens=budget)
    losses = []
    for site in (small, SmallDevice(cached, 1000, is_private=is_private)):
        (row,) = site.model.prepare_training(make_examples([20] * 8), [5], 8)
        losses.append(site.model.backward([row], np.ones(1)))
    torch.testing.assert_close(*losses, rtol=1e-5, atol=0)
    assert small.passes == ([40] if budget == 45 else [160, 80, 40])
    assert small.learner.get_budget().was_reduced == (budget > 45 and not is_private)
