"""Every rule pools a table's frequencies of labels, and no network takes more than its weight from one."""

import numpy as np
import pytest

from contracts.adapter.manifest import Manifest
from contracts.aggregation import Contribution
from contracts.task.draft import Draft
from contracts.task.label_shares import LABEL_SHARES, aggregate_proposals
from contracts.task.proposal import weigh_proposals
from contracts.task.recipe import Recipe
from tier_local.aggregation.fedavg import federated_average

TABLE = {"kind": "tabular-classification", "inputs": ["age"], "target": "died", "labels": ["no", "yes"]}
SETTINGS = {"name": "risk", "hospital_size": 2000, "training": {"learning_rate": 0.01, "batch_size": 32}}
DRAFT = Draft.parse({**SETTINGS, "data": TABLE})
PARENT = {LABEL_SHARES: np.float32([0.5, 0.5]), "weight": np.zeros(3, np.float32)}


@pytest.mark.parametrize("changes", [{}, {"privacy": {"epsilon": 8, "unit": "patient"}}])
@pytest.mark.parametrize(("third", "pooled"), [([0.85, 0.15], 0.17 / 3), ([9, -9], 0.02 / 3)])
def test_the_aggregate_has_the_networks_mean_frequencies(changes, third, pooled):
    contributions = [
        Contribution(
            hex(at), f"0x{at:064x}", {LABEL_SHARES: np.float32(each), "weight": np.ones(3, np.float32)}, 1
        )
        for at, each in enumerate([[0.99, 0.01], [0.99, 0.01], third])
    ]
    found = dict(aggregate_proposals(DRAFT.update(changes).to_spec(), PARENT, contributions))
    assert found[LABEL_SHARES] == pytest.approx([1 - pooled, pooled], abs=1e-5)
    assert found["weight"] == pytest.approx(1)


def aggregate(draft, sizes, adapters):
    """Return the adapter that a voter's hospitals compute for networks of these stated sizes."""
    parent = {name: np.full_like(each, 0.5) for name, each in sorted(adapters[0].items())}
    spec = draft.to_spec().model_copy(update={"manifest": Manifest.from_tensors(parent)})
    stated = {f"0x{at:064x}": size.to_bytes(8, "little") for at, size in enumerate(sizes)}
    adapters = dict(zip(stated, adapters, strict=True))
    weights = weigh_proposals(spec, stated, lambda digest, _: stated[digest])
    recipe = Recipe.from_contributions([Contribution(each, each, {}, *weights[each]) for each in stated])
    sent = Recipe.model_validate_json(recipe.model_dump_json())
    return spec.manifest.decode(b"".join(sent.iter_chunks(spec, parent, adapters)))


def pool(sizes, shares):
    return aggregate(DRAFT, sizes, [{LABEL_SHARES: np.float32(each)} for each in shares])[LABEL_SHARES]


@pytest.mark.parametrize(
    ("sizes", "risks", "pooled"),
    [
        ([2000, 80_000], [0.14, 0.02], 1880 / 82_000),
        ([2000, 2000, 80_000], [0.3, 0.3, 0.02], 2800 / 84_000),
        ([500, 900, 700, 40_000], [0.02, 0.02, 0.02, 0.2], 8042 / 42_100),
        ([0, 1000, 3000], [0.5, 0.1, 0.2], 1200 / 5000),
    ],
)
def test_every_patient_counts_the_same_in_the_risk(sizes, risks, pooled):
    assert pool(sizes, [[1 - each, each] for each in risks])[1] == pytest.approx(pooled, rel=1e-4)


@pytest.mark.parametrize("claimed", [[1, 0, 0], [0, 0, 1], [0, 0.5, 0.5]])
def test_a_false_size_changes_no_odds_by_more_than_ten_times(claimed):
    shares = [[0.7, 0.2, 0.1], [0.7, 0.2, 0.1], claimed]
    ratios = pool([1000, 1000, 2**64 - 1], shares) / pool([1000, 1000, 4000], shares)
    assert 1 < ratios.max() / ratios.min() < 10.001


@pytest.mark.parametrize("sizes", [[2000, 2000], [2000, 80_000]])
def test_networks_that_differ_only_in_case_mix_keep_their_common_model(sizes):
    shares = np.float32([[0.8, 0.2], [0.98, 0.02]])
    hidden = {"mlp.8.bias": np.zeros(5, np.float32)}
    adapters = [
        hidden | {LABEL_SHARES: each, "mlp.10.bias": np.float32([0, -3]) - np.log(each)} for each in shares
    ]
    found = aggregate(DRAFT, sizes, adapters)
    assert np.diff(found["mlp.10.bias"] + np.log(found[LABEL_SHARES])) == pytest.approx(-3, abs=1e-4)


@pytest.mark.parametrize(("first", "pooled"), [(1, 1 / 41), (100, 49)])
def test_a_linear_models_intercept_follows_the_sizes_within_a_limit(first, pooled):
    data = {
        "kind": "tabular-regression",
        "inputs": ["age"],
        "target": "days",
        "options": {"hidden_sizes": []},
    }
    draft = Draft.parse({**SETTINGS, "data": data})
    adapters = [dict.fromkeys(["mlp.0.bias", "mlp.0.weight"], np.float32([each])) for each in (first, 0)]
    found = aggregate(draft, [2000, 80_000], adapters)
    assert (found["mlp.0.bias"][0], found["mlp.0.weight"][0]) == pytest.approx((pooled, first / 2))


@pytest.mark.parametrize(("large", "moved"), [(0, -0.5 + 1 / 41), (100, 0.5)])
@pytest.mark.parametrize("kind", ["image-classification", "embedding-classification"])
def test_the_last_layers_mean_follows_the_sizes_within_the_median_update(kind, large, moved):
    draft = Draft.parse({**SETTINGS, "data": TABLE | {"kind": kind}, "model": "folder:base"})
    shapes = {"hidden.weight": (3, 3), "hidden.bias": 3, "out.weight": (2, 3), "out.bias": 2}
    adapters = [
        {name: np.full(size, each, np.float32) for name, size in shapes.items()} for each in (1, large)
    ]
    adapters[1]["out.weight"] += [2, -2, 0]
    found, capped = aggregate(draft, [2000, 80_000], adapters), (1 + large) / 2
    assert found["out.weight"] == pytest.approx(np.add([[1, -1, 0]] * 2, capped + moved), abs=1e-5)
    assert found["out.bias"] == pytest.approx(min(capped + 1, (1 + 40 * large) / 41))
    assert {*found["hidden.weight"].flat, *found["hidden.bias"]} == {capped}


def test_a_large_network_does_not_erase_a_specialists_label():
    data = TABLE | {"kind": "image-classification", "labels": ["a", "b", "c"]}
    biases = np.log(np.float32([[0.4, 0.4, 0.2], [0.5, 0.5, 1e-4]]))
    found = aggregate(Draft.parse({**SETTINGS, "data": data}), [750, 7500], [{"0.bias": x} for x in biases])
    assert found["0.bias"] == pytest.approx(biases.mean(axis=0))


def test_a_round_without_learning_keeps_the_pooled_model():
    """Hospitals put in their own frequencies in every round, so only the bias can remember their case mix."""
    shares, sizes = np.float32([[0.8, 0.2], [0.98, 0.02]]), [2000, 8000]
    first = aggregate(DRAFT, sizes, [{LABEL_SHARES: each, "mlp.0.bias": -np.log(each)} for each in shares])
    second = aggregate(DRAFT, sizes, [{**first, LABEL_SHARES: each} for each in shares])
    assert all(second[name] == pytest.approx(each, abs=1e-5) for name, each in first.items())


@pytest.mark.parametrize(("large", "pooled"), [(-3, -121.5 / 41), (100, 49.25 + 2)])
def test_a_classifiers_first_column_follows_the_sizes_within_the_median_update(large, pooled):
    data = {"kind": "choices", "labels": ["no", "yes"], "prompt": "{text}", "max_tokens": 64}
    privacy, model = {"epsilon": 8, "unit": "patient"}, "folder:base"
    draft = Draft.parse(
        {**SETTINGS, "model": model, "data": data, "privacy": privacy, "adapter": {"freeze_a": True}}
    )
    adapters = [{"last.lora_B.weight": np.full((2, 2), each, np.float32)} for each in (-1.5, large)]
    found = aggregate(draft, [2000, 80_000], adapters)["last.lora_B.weight"]
    assert found == pytest.approx(np.array([[pooled, (large - 1.5) / 2]] * 2))


@pytest.mark.parametrize("changes", [{}, {"privacy": {"epsilon": 8, "unit": "patient"}}])
def test_a_network_pools_its_hospitals_as_a_task_pools_its_networks(changes):
    shares = np.float32([[0.8, 0.2], [0.98, 0.02]])
    adapters = [{LABEL_SHARES: each, "mlp.0.bias": np.float32([0, -3]) - np.log(each)} for each in shares]
    spec = DRAFT.update(changes).to_spec().model_copy(update={"manifest": Manifest.from_tensors(adapters[0])})
    found = spec.manifest.decode(b"".join(federated_average(adapters, [2000, 80_000], spec, adapters[0])))
    assert found[LABEL_SHARES][1] == pytest.approx(2000 / 82_000, rel=1e-4)
    assert np.diff(found["mlp.0.bias"] + np.log(found[LABEL_SHARES])) == pytest.approx(-3, abs=1e-4)


def test_a_compressed_table_holds_its_mix_in_the_bias():
    training = DRAFT.update({"compression": {"method": "quantized_delta"}}).to_spec().training
    assert (training.averages_label_shares, training.start_at_label_counts) == (False, True)
