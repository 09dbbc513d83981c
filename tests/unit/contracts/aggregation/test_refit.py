"""Tests for aggregation in update space, compared with a truncated SVD of the dense updates."""

from itertools import permutations
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from numpy.typing import NDArray
from pydantic import TypeAdapter

from collegium.verify.adapters import AcceptedAdapter, ArtifactChecks
from collegium.verify.artifact_source import FolderArtifactSource
from collegium.verify.comparison import Comparison
from contracts.adapter.manifest import FloatArray, Manifest, Tensors
from contracts.aggregation import Contribution, aggregate, inner_products
from contracts.aggregation.exact_products import BITS, TERMS, product
from contracts.aggregation.ranks import match_parent_rank
from contracts.aggregation.spec import AggregationRule
from contracts.digests import sha256_digest
from contracts.errors import InvalidTaskSpecError, NonFiniteError
from contracts.task.parent import next_parent, read_parent
from tests.support.lora_adapters import MODULES, RANK, lora_adapter, updates
from tests.support.task_specs import task_spec

PARENT = lora_adapter(0)
READER = TypeAdapter[AggregationRule](AggregationRule)


def run_rule(
    adapters: list[dict[str, FloatArray]], parent: Tensors = PARENT, rule: str = "mean", **parameters: Any
) -> dict[str, FloatArray]:
    parsed = READER.validate_python({"rule": rule, "space": "updates", "ridge_millionths": 0} | parameters)
    contributions = [Contribution(f"0x{n + 1:x}", f"digest {n}", each) for n, each in enumerate(adapters)]
    return aggregate(parsed, contributions, parent=parent)


def flatten_updates(tensors: Tensors) -> NDArray[np.float64]:
    """Return all updates of an adapter as one vector."""
    return np.concatenate([update.ravel() for update in updates(tensors).values()])


def mean_update(adapters: list[dict[str, FloatArray]]) -> NDArray[np.float64]:
    return np.mean([flatten_updates(each) for each in adapters], axis=0)


def min_distance(target: NDArray[np.float64]) -> float:
    """Return the error of the best approximation of this rank (Eckart and Young 1936)."""
    squares, start = 0.0, 0
    for outputs, inputs in MODULES.values():
        update = target[start : start + outputs * inputs].reshape(outputs, inputs)
        squares += float((np.linalg.svd(update, compute_uv=False)[RANK:] ** 2).sum())
        start += update.size
    return squares**0.5


@pytest.mark.parametrize("drift", [0.1, 0.3, 1.0])
def test_refit_is_close_to_the_optimal_low_rank_approximation(drift: float) -> None:
    """Within 2% if training began at the parent: at most a tenth of the error of averaging factors."""
    adapters = [lora_adapter(seed, PARENT, drift) for seed in range(1, 7)]
    target = mean_update(adapters)
    contributions = [Contribution(f"0x{n + 1:x}", f"digest {n}", each) for n, each in enumerate(adapters)]
    factor_mean = aggregate(READER.validate_python({"rule": "mean"}), contributions, parent=PARENT)
    least = min_distance(target)
    lost = np.linalg.norm(flatten_updates(run_rule(adapters)) - target) - least
    assert lost <= 0.02 * least
    assert lost <= 0.2 * (np.linalg.norm(flatten_updates(factor_mean) - target) - least)


@pytest.mark.parametrize(
    "ranks", [(RANK,), (1, 3), (2, 2), (1, 1, 1, 1), (1,)], ids=lambda ranks: "+".join(map(str, ranks))
)
def test_updates_that_jointly_fit_the_rank_are_aggregated_losslessly(ranks: tuple[int, ...]) -> None:
    """Covers a single contribution, and lower-rank contributions with unrelated factors."""
    adapters = [lora_adapter(seed, rank=rank) for seed, rank in enumerate(ranks, start=1)]
    expected = mean_update(adapters)
    assert np.linalg.norm(flatten_updates(run_rule(adapters)) - expected) <= 1e-5 * np.linalg.norm(expected)


def test_ridge_keeps_a_near_the_parent_where_b_is_weak() -> None:
    """Trained updates have a few strong directions. Fitting the others moves A far for almost no gain."""
    strength_R = np.float32(0.05) ** np.arange(RANK, dtype=np.float32)
    adapters = [
        {name: each * strength_R if ".lora_B." in name else each for name, each in adapter.items()}
        for adapter in (lora_adapter(seed, PARENT, 0.3) for seed in range(1, 4))
    ]
    plain, ridged = run_rule(adapters), run_rule(adapters, ridge_millionths=50_000)

    def distance_moved(result: Tensors) -> float:
        return sum(float(np.linalg.norm(result[n] - PARENT[n])) for n in PARENT if ".lora_A." in n)

    assert distance_moved(ridged) < distance_moved(plain) / 2
    difference = flatten_updates(ridged) - flatten_updates(plain)
    assert np.linalg.norm(difference) < 0.1 * np.linalg.norm(flatten_updates(plain))


def test_refit_is_lossless_for_an_all_zero_parent() -> None:
    adapters = [lora_adapter(1)]
    result = flatten_updates(
        run_rule(adapters, {name: np.zeros_like(tensor) for name, tensor in PARENT.items()})
    )
    assert np.linalg.norm(result - flatten_updates(adapters[0])) <= 0.01 * np.linalg.norm(result)


def test_equal_updates_give_that_update_whatever_their_factors() -> None:
    adapter = lora_adapter(1, PARENT)
    other = {
        name: tensor * np.float32(8.0 if ".lora_A." in name else 0.125) for name, tensor in adapter.items()
    }
    result = flatten_updates(run_rule([adapter, other]))
    assert np.linalg.norm(result - flatten_updates(adapter)) <= 1e-5 * np.linalg.norm(result)


def test_zero_updates_keep_the_parents_rows_trainable() -> None:
    initial_adapter = {n: tensor * np.float32(".lora_A." in n) for n, tensor in PARENT.items()}
    result = run_rule(
        [{n: t * np.float32(s) for n, t in initial_adapter.items()} for s in (1, 2)], initial_adapter
    )
    for name, tensor in result.items():
        np.testing.assert_allclose(tensor, initial_adapter[name], atol=1e-6)


def test_result_does_not_depend_on_contribution_order() -> None:
    contributions = [Contribution(f"0x{n}", f"digest {n}", lora_adapter(n, PARENT)) for n in range(1, 4)]
    rule = READER.validate_python({"rule": "mean", "space": "updates"})
    results = [aggregate(rule, order, parent=PARENT) for order in permutations(contributions)]
    assert len({b"".join(result[name].tobytes() for name in sorted(result)) for result in results}) == 1


def test_float16_is_aggregated_to_float16_precision() -> None:
    adapters = [
        {name: tensor.astype(np.float16) for name, tensor in lora_adapter(seed, PARENT).items()}
        for seed in range(1, 4)
    ]
    result = run_rule(adapters, {name: tensor.astype(np.float16) for name, tensor in PARENT.items()})
    assert {tensor.dtype for tensor in result.values()} == {np.dtype(np.float16)}
    target = mean_update(adapters)
    assert np.linalg.norm(flatten_updates(result) - target) <= 1.02 * min_distance(target)


@pytest.mark.parametrize("rule", ["mean", "norm_clipped_mean", "krum", "geometric_median"])
def test_huge_values_do_not_make_aggregation_fail(rule: str) -> None:
    """Otherwise one proposal could prevent every voter from scoring."""
    parameters: dict[str, Any] = {
        "norm_clipped_mean": {"max_norm_millionths": 10_000},
        "krum": {"byzantine": 1},
        "geometric_median": {"iterations": 8, "smoothing_millionths": 1},
    }
    honest = [lora_adapter(seed, PARENT) for seed in range(1, 5)]
    huge = {name: np.full_like(tensor, np.finfo(np.float32).max) for name, tensor in PARENT.items()}
    result = run_rule([huge, *honest], rule=rule, **parameters.get(rule, {}))
    assert all(np.isfinite(tensor).all() for tensor in result.values())
    if rule != "mean":
        assert np.linalg.norm(flatten_updates(result) - flatten_updates(PARENT)) < 2 * max(
            np.linalg.norm(flatten_updates(each) - flatten_updates(PARENT)) for each in honest
        )


@pytest.mark.parametrize("bad", [np.nan, np.inf])
@pytest.mark.parametrize("name", PARENT)
def test_non_finite_values_are_rejected(name: str, bad: float) -> None:
    adapters = [lora_adapter(seed, PARENT) for seed in (1, 2)]
    adapters[1][name][1, 2] = bad
    with pytest.raises(NonFiniteError):
        run_rule(adapters)


def test_norms_and_distances_are_computed_on_updates() -> None:
    adapters = [lora_adapter(seed, PARENT) for seed in range(1, 6)]
    points = np.stack([flatten_updates(each) - flatten_updates(PARENT) for each in adapters])
    found = inner_products.update_gram_matrix(adapters, PARENT)
    np.testing.assert_allclose(found, points @ points.T, atol=1e-5 * float((points**2).sum(axis=1).max()))


def test_krum_compares_updates_not_factors() -> None:
    """Rotated factors are far apart but give the same update."""
    near = [lora_adapter(seed, PARENT, 0.05) for seed in range(1, 4)]
    turned = [{name: -tensor for name, tensor in each.items()} for each in near]
    far = [lora_adapter(seed, PARENT, 0.4) for seed in range(4, 7)]
    result = flatten_updates(run_rule([*far, near[0], turned[1], near[2]], rule="krum", byzantine=1))
    assert min(np.linalg.norm(result - flatten_updates(each)) for each in near) <= 1e-5 * np.linalg.norm(
        result
    )


def test_clipped_updates_do_not_exceed_the_max_norm() -> None:
    adapters = [lora_adapter(seed, PARENT, 1.0) for seed in range(1, 4)]
    changes = [flatten_updates(each) - flatten_updates(PARENT) for each in adapters]
    limit = min(float(np.linalg.norm(change)) for change in changes) / 2
    result = run_rule(adapters, rule="norm_clipped_mean", max_norm_millionths=int(limit * 1e6))
    clipped = [change * limit / np.linalg.norm(change) for change in changes]
    target = flatten_updates(PARENT) + np.mean(clipped, axis=0)
    assert np.linalg.norm(flatten_updates(result) - target) <= 1.05 * min_distance(target)


def test_products_are_exact_at_the_limit() -> None:
    """Uses the largest values in the longest sum; one more bit would lose precision."""
    random = np.random.default_rng(1)
    whole = random.integers(2**BITS - 9, 2**BITS, size=(2, TERMS), endpoint=True)
    expected = [
        [sum(x * y for x, y in zip(a, b, strict=True)) for b in whole.tolist()] for a in whole.tolist()
    ]
    assert product(whole.astype(float), whole.T.astype(float)).tolist() == expected
    assert max(map(max, expected)) > 2**52


@pytest.mark.parametrize("rank", [1, RANK, RANK + 1, 3 * RANK])
def test_adapter_of_another_rank_is_converted_to_the_task_rank(rank: int) -> None:
    """Reducing the rank is lossless if the update fits the task's rank."""
    random = np.random.default_rng(2)
    adapter_tensors: dict[str, FloatArray] = {}
    for name, tensor in lora_adapter(1, PARENT).items():
        if rank <= RANK:
            adapter_tensors[name] = tensor[:rank] if ".lora_A." in name else tensor[:, :rank]
        elif ".lora_A." in name:
            mixed = random.standard_normal((rank, RANK)) @ tensor
            adapter_tensors[name] = mixed.astype(np.float32)
        else:
            adapter_tensors[name] = random.standard_normal((tensor.shape[0], rank)).astype(np.float32)
    brought = match_parent_rank(PARENT, adapter_tensors)
    Manifest.from_tensors(PARENT).check(brought)
    assert np.linalg.norm(
        flatten_updates(brought) - flatten_updates(adapter_tensors)
    ) <= 1e-5 * np.linalg.norm(flatten_updates(adapter_tensors))


def test_incompatible_adapter_is_returned_unchanged() -> None:
    name = "first.lora_A.weight"
    for wrong in ({}, PARENT | {name: PARENT[name][:, 1:]}, PARENT | {name: PARENT[name][1:]}):
        assert match_parent_rank(PARENT, wrong) is wrong


def test_verifier_recomputes_the_aggregate_from_files(tmp_path: Path) -> None:
    manifest = Manifest.from_tensors(PARENT)
    initial_adapter = store(tmp_path, manifest.encode(PARENT))
    spec = task_spec(
        manifest,
        initial_adapter_digest=initial_adapter,
        aggregation={"rule": "krum", "byzantine": 0, "space": "updates"},
    )
    adapters = {f"0x{seed:040x}": lora_adapter(seed, PARENT) for seed in range(1, 5)}
    digests = {node: store(tmp_path, manifest.encode(adapter)) for node, adapter in adapters.items()}
    checks = ArtifactChecks(
        FolderArtifactSource(tmp_path), Comparison(), store(tmp_path, spec.canonical_bytes())
    )
    found = checks.aggregate_digest(1, initial_adapter, [AcceptedAdapter(*each) for each in digests.items()])
    in_memory = [Contribution(node, digests[node], adapter) for node, adapter in adapters.items()]
    parent = read_parent(spec, initial_adapter, manifest.encode(PARENT))
    assert found == next_parent(spec, parent, in_memory).digest


def store(folder: Path, data: bytes) -> str:
    digest = sha256_digest(data)
    path = folder / digest[2:4] / digest[2:]
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(data)
    return digest


@pytest.mark.parametrize(
    ("parts", "expected"),
    [
        ({"adapter": {"method": "dora", "rank": 4, "alpha": 8}}, "other than lora"),
        ({"adapter": {"method": "ia3"}}, "other than lora"),
        ({"aggregation": {"rule": "mean", "ridge_millionths": 1}}, "ridge_millionths"),
        ({"aggregation": {"rule": "coordinate_median", "space": "updates"}}, "factors"),
        ({"aggregation": {"rule": "trimmed_mean", "trim": 1, "space": "updates"}}, "factors"),
    ],
)
def test_task_incompatible_with_update_space_is_rejected(parts: dict[str, Any], expected: str) -> None:
    parts = {"aggregation": {"rule": "mean", "space": "updates"}} | parts
    with pytest.raises(InvalidTaskSpecError, match=expected):
        task_spec(Manifest.from_tensors(PARENT), **parts)


def test_update_space_requires_lora_factors() -> None:
    with pytest.raises(InvalidTaskSpecError, match="tensor x "):
        task_spec(
            Manifest.from_tensors({"x": np.zeros(2, np.float32)}),
            aggregation={"rule": "mean", "space": "updates"},
        )


@pytest.mark.parametrize(
    ("a", "b", "modules", "reason"),
    [
        ((2, 3), (5, 4), 1, "shapes of"),
        ((6,), (6,), 1, "shapes of"),
        ((2, 3, 4), (5, 2), 1, "shapes of"),
        ((256, 1), (1, 256), 33, "33 modules"),
    ],
)
def test_task_with_infeasible_updates_is_rejected(
    a: tuple[int, ...], b: tuple[int, ...], modules: int, reason: str
) -> None:
    """An aggregation that fails, or takes hours on a few kilobytes, would block every voter."""
    shapes = {"lora_A": a, "lora_B": b}
    tensors = {
        f"m{number:03}.{name}.weight": np.zeros(shape, np.float32)
        for number in range(modules)
        for name, shape in shapes.items()
    }
    with pytest.raises(InvalidTaskSpecError, match=reason):
        task_spec(Manifest.from_tensors(tensors), aggregation={"rule": "mean", "space": "updates"})
