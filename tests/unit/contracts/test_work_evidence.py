"""The evidence of new work tells training from copying, and says nothing where it cannot tell."""

from collections.abc import Callable, Mapping, Sequence

import numpy as np
import pytest
from numpy.typing import NDArray

from contracts.adapter.manifest import Tensors
from contracts.adapter.slices import SLICE_VALUES
from contracts.api.tasks import WorkEvidence
from contracts.work_evidence import (
    SKETCH_VALUES,
    WINDOW_ROUNDS,
    RoundSketch,
    compute_agreements,
    sketch_round,
    summarize_evidence,
)

SIZE = 8_000
Vector = NDArray[np.float64]
Rounds = list[tuple[Vector, dict[str, Vector]]]
"""Each round's parent, and its updates by node."""


def to_tensors(values: Vector) -> Tensors:
    return dict(zip("ab", np.split(values.astype(np.float32), 2), strict=True))


def sketch(parent: Vector, updates: Mapping[str, Vector]) -> RoundSketch:
    return sketch_round(to_tensors(parent), ((node, to_tensors(parent + updates[node])) for node in updates))


def play(
    idle: Callable[[Rounds, Vector], Vector] | None, nodes: str = "abcde", count: int = 4, signal: float = 0.5
) -> Rounds:
    """Play rounds whose honest updates share a lasting and a new direction. Node `a` copies after round 1."""
    random, rounds = np.random.default_rng(0), Rounds()
    parent, lasting = random.normal(size=(2, SIZE))
    for _ in range(count):
        shared = signal * (lasting + random.normal(size=SIZE))
        updates = {node: 0.01 * (shared + random.normal(size=SIZE)) for node in nodes}
        if idle:
            updates["a"] = idle(rounds, parent) if rounds else 0.01 * random.normal(size=SIZE)
        rounds.append((parent, updates))
        # A coordinate-wise median is no linear combination of the updates.
        parent = parent + np.median(list(updates.values()), axis=0)
    return rounds


def list_agreements(rounds: Rounds) -> list[dict[str, float]]:
    sketches = [sketch(*each) for each in rounds]
    return [compute_agreements(sketches[: index + 1]) for index in range(len(rounds))]


@pytest.mark.parametrize(
    "idle",
    [
        pytest.param(lambda _, parent: 0 * parent, id="zero"),
        pytest.param(lambda rounds, _: np.random.default_rng([1, len(rounds)]).normal(size=SIZE), id="noise"),
        pytest.param(lambda rounds, _: rounds[0][1]["b"], id="another's update"),
        pytest.param(lambda rounds, parent: parent - rounds[-1][0], id="momentum"),
        pytest.param(
            lambda rounds, _: np.repeat([1, 3], SIZE // 2) * rounds[-1][1]["b"], id="scaled tensors"
        ),
        pytest.param(lambda rounds, _: 1e38 * rounds[-1][1]["b"], id="huge"),
    ],
)
def test_only_the_idle_network_is_flagged(idle: Callable[[Rounds, Vector], Vector]) -> None:
    agreements = list_agreements(play(idle))
    # Every round must show it: the limit by the first credit would hide a copy that passes for new.
    assert all(abs(each["a"]) < 0.03 < 0.12 < each["b"] for each in agreements)
    evidence = summarize_evidence(agreements)
    assert evidence.flagged == ("a",)
    assert [evidence.scores[node] for node in "bcde"] == [1, 1, 1, 1]


def test_agreement_is_that_of_least_squares_residuals() -> None:
    (first, earlier), (second, updates) = rounds = play(None, count=2)
    old = np.split(np.array([first, second, *earlier.values()]).T, 2)
    new = np.split(np.array(list(updates.values())).T, 2)
    residuals = np.vstack([y - x @ np.linalg.lstsq(x, y)[0] for x, y in zip(old, new, strict=True)])
    units = residuals / np.linalg.norm(residuals, axis=0)
    lower_medians = np.sort(units.T @ units)[:, 1]
    assert list(list_agreements(rounds)[1].values()) == pytest.approx(lower_medians, abs=1e-4)


def test_too_few_networks_and_noisy_rounds_hold_no_evidence() -> None:
    few, noisy = play(None, nodes="abc"), play(None, signal=0)
    assert summarize_evidence(list_agreements(few)) == WorkEvidence(compared_rounds=0, scores={}, flagged=())
    assert summarize_evidence(list_agreements(noisy)) == WorkEvidence(
        compared_rounds=4, scores={}, flagged=()
    )


def test_a_round_with_too_few_networks_cannot_be_copied() -> None:
    first, second = play(lambda rounds, _: rounds[0][1]["b"], count=2)
    assert abs(list_agreements([(first[0], {"b": first[1]["b"]}), second])[1]["a"]) < 0.03


def test_result_depends_neither_on_rounds_before_the_window_nor_on_the_order_of_proposals() -> None:
    rounds = play(None, count=WINDOW_ROUNDS + 1)
    window = [(parent, dict(reversed(updates.items()))) for parent, updates in rounds[1:]]
    assert list_agreements(rounds)[-1] == list_agreements(window)[-1] != list_agreements(window[1:])[-1]


def test_large_adapter_has_a_small_sketch_that_keeps_its_cosines() -> None:
    random, size = np.random.default_rng(0), 2 * SLICE_VALUES + 6
    # The offset would dominate a sketch without random signs.
    shared = 1 + random.normal(size=size)
    updates = {node: shared + random.normal(0, 2, size) for node in "abcd"}
    found = sketch(np.zeros(size), updates)
    assert sum(each.size for each in found.updates["a"]) <= SKETCH_VALUES
    assert list(compute_agreements([found]).values()) == pytest.approx([1 / 3] * 4, abs=0.01)


@pytest.mark.parametrize(
    ("own", "typical", "score"),
    [
        pytest.param([0.01], 0.2, 0.25, id="a fifth of the median is full credit"),
        pytest.param([0.01, 0.0], 0.05, 0.5, id="weak rounds add up"),
        pytest.param([0.01, 0.01], 0.04, None, id="too weak"),
        pytest.param([0.0, 0.2, 0.2], 0.2, 0, id="no credit exceeds the first"),
        pytest.param([0.2, -0.1, 0.0, 0.0], 0.2, 0.25, id="stops working"),
        pytest.param([None] * 9 + [0.05], 0.05, None, id="absence is not idleness"),
        pytest.param([None, 0.2, None], 0.2, 1, id="joins for one round"),
    ],
)
def test_score_is_the_mean_credit(own: Sequence[float | None], typical: float, score: float | None) -> None:
    rounds = [dict.fromkeys("bcde", typical) | ({} if each is None else {"a": each}) for each in own]
    evidence = summarize_evidence(rounds)
    assert evidence.scores.get("a") == score
    assert evidence.flagged == (("a",) if score is not None and score < 0.5 else ())
