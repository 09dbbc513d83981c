"""Checks the protocol reference against the ABI, and runs its aggregation code against ours."""

import re
from collections.abc import Callable, Iterator
from itertools import product
from typing import Any, get_args

import numpy as np
import pytest
from pydantic import TypeAdapter

from contracts.adapter.manifest import Manifest, Tensors
from contracts.aggregation import Contribution
from contracts.aggregation.spec import AggregationRule, get_weighting
from contracts.aggregation.weights import cap_weights
from contracts.protocol import abi, governance_actions, settlement
from contracts.protocol.phase import Phase
from contracts.task.parent import Parent, next_parent
from contracts.task.proposal import weigh_proposals
from tests.support.paths import REPOSITORY
from tests.support.protocol_examples import DEPLOYMENT, address, digest
from tests.support.task_specs import task_spec

PAGE = (REPOSITORY / "docs/reference/protocol.md").read_text()
RULES = [
    {"rule": "mean"},
    {"rule": "weighted_mean"},
    {"rule": "norm_clipped_mean", "max_norm_millionths": 3_000_000, "weights": "size"},
    {"rule": "krum", "byzantine": 1},
    {"rule": "closest_majority"},
    {"rule": "multi_krum", "byzantine": 1, "keep": 3, "weights": "size"},
    {"rule": "geometric_median", "iterations": 3, "smoothing_millionths": 10},
    {"rule": "geometric_median", "iterations": 3, "smoothing_millionths": 10, "clip_to_median": True},
]
SPECS = [
    *({"aggregation": rule | space} for rule in RULES for space in ({}, {"space": "updates"})),
    {"aggregation": {"rule": "coordinate_median"}},
    {"aggregation": {"rule": "trimmed_mean", "trim": 1}},
]


def code_blocks(language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)\n```$", PAGE, re.MULTILINE | re.DOTALL)


def solidity_type(parameter: dict[str, Any]) -> str:
    named = re.fullmatch(r"(?:struct|enum) (.*)", parameter["internalType"])
    return named[1] if named else parameter["type"]


def format_parameters(parameters: list[dict[str, Any]]) -> str:
    parts = (
        f"{solidity_type(each)}{' indexed' * each.get('indexed', False)} {each['name']}"
        for each in parameters
    )
    return f"({','.join(each.strip() for each in parts)})"


def structs(parameters: list[dict[str, Any]]) -> Iterator[str]:
    for each in parameters:
        if "components" in each:
            yield solidity_type(each).removesuffix("[]") + format_parameters(each["components"])
            yield from structs(each["components"])


def listed_signatures() -> list[list[str]]:
    """Return the lines of the page's lists of governance actions, messages, events and types."""
    tail = "address target,bytes32 salt,uint64 expiry"
    ordered = [
        f"{each.CONTRACT} {each.__name__}({each.PARAMETERS},{tail})" for each in governance_actions.CALL_TYPES
    ]
    enums = (Phase, settlement.Standing, settlement.Fault)
    types = [f"enum {enum.__name__}({','.join(each.name.title() for each in enum)})" for enum in enums]
    messages, events = [], []
    for contract in DEPLOYMENT.addresses:
        for entry in abi.load(contract).abi:
            name, inputs = entry.get("name"), entry["inputs"]
            if entry["type"] == "event":
                events.append(f"{contract} event {name}{format_parameters(inputs)}")
            elif entry.get("stateMutability") in ("view", "pure"):
                types += [f"struct {each}" for each in structs(entry["outputs"])]
            elif name != "createTask":
                messages += [f"{contract} {name} {each}" for each in structs(inputs)]
    return [ordered, messages, events, list(dict.fromkeys(types))]


def test_page_lists_every_action_message_event_and_struct() -> None:
    for block, lines in zip(code_blocks("text"), listed_signatures(), strict=True):
        assert set(block.splitlines()) == set(lines)


def test_worked_example_matches_the_settlement() -> None:
    rows = [row.split(" | ") for row in re.findall(r"^\| [ABC] \| (.*) \|$", PAGE, re.MULTILINE)]
    reveals = {address(voter): [int(row[voter]) for row in rows] for voter in range(3)}
    earned = settlement.compute_points(settlement.Votes(reveals, reveals, reveals, reveals, 10))
    assert [row[3:] for row in rows] == [
        [str(each.effect_micronats), each.standing.name.title(), str(earned[each.node])]
        for each in settlement.tally(reveals, reveals, reveals, 10)
    ]


def adapter(seed: int) -> Tensors:
    """Return an adapter with both dtypes and a module longer than one exact sum.

    The first parent also has a row of zeros.
    """
    random, tensors = np.random.default_rng(seed), {}
    for module, inputs, dtype in (("q", 8_200, np.float32), ("k", 7, np.float16)):
        for factor, shape in (("A", (3, inputs)), ("B", (5, 3))):
            tensors[f"{module}.lora_{factor}.weight"] = random.normal(0, 0.005 * 2**seed, shape).astype(dtype)
        tensors[f"{module}.lora_A.weight"][1] *= seed > 0
        # Values that no proposal changes, and values that only some do.
        tensors[f"{module}.lora_A.weight"][0, : 2 + 2 * (seed < 3)] = 0.25
    return tensors


def name_rule(spec: dict[str, Any]) -> str:
    return "-".join(map(str, spec["aggregation"].values()))


def test_every_rule_is_covered() -> None:
    assert len({each["aggregation"]["rule"] for each in SPECS}) == len(get_args(get_args(AggregationRule)[0]))


def compare_rounds(written: dict[str, Any], make_adapter: Callable[[int], Tensors]) -> None:
    """Aggregate three rounds with the page's code and with ours."""
    page: dict[str, Any] = {}
    exec("\n".join(code_blocks("python")), page)
    tensors, base = make_adapter(0), task_spec()
    written = {"training": {}, "data": {"kind": "chat"}} | written
    parent = Parent(digest(0), b"", tensors)
    spec = base.model_copy(
        update={
            "manifest": Manifest.from_tensors(tensors),
            "aggregation": TypeAdapter(AggregationRule).validate_python(written["aggregation"]),
            "training": base.training.model_copy(update=written["training"]),
            "data": base.data.model_copy(update=written["data"]),
        }
    )
    sizes = {1: 70, 2: 11, 3: 2**64 - 1, 4: 0, 5: 5} if get_weighting(spec.aggregation) == "size" else {}
    headers = {digest(seed): records.to_bytes(8, "little") for seed, records in sizes.items()}
    for seeds in ((3, 1, 2, 3, 5, 4), (2, 1), (3,)):
        accepted = [(digest(seed), sizes.get(seed, 0), make_adapter(seed)) for seed in seeds]
        weights = weigh_proposals(spec, map(digest, seeds), lambda name, _: headers[name])
        parent = next_parent(
            spec,
            parent,
            [
                Contribution(address(n), name, values, *weights[name])
                for n, (name, _, values) in enumerate(accepted)
            ],
        )
        assert page["next_parent"](written, tensors, accepted) == parent.data
        tensors = spec.manifest.decode(parent.data)


@pytest.mark.parametrize("written", SPECS, ids=name_rule)
def test_reference_code_produces_the_same_files(written: dict[str, Any]) -> None:
    compare_rounds(written, adapter)


def pooled_adapter(seed: int) -> Tensors:
    """Return every tensor that can be pooled, and others. The third network's exceed all limits."""
    random, scale = np.random.default_rng(seed), 30 if seed == 3 else 0.3
    shapes = {"mlp.8.bias": 4, "mlp.10.bias": 6, "baseline.weight": (5, 1), "q.lora_B.weight": (300, 3)}
    shapes |= {"mlp.10.weight": (6, 300), "mlp.10.norm.bias": 4}
    tensors = {name: random.normal(0, scale, shape) for name, shape in shapes.items()}
    tensors["label_shares"] = random.uniform(0, 0.01, 6) + (seed == 3) * np.array([-1, 2, 0.5, 0, 0, 0])
    return {name: each.astype(np.float32) for name, each in tensors.items()}


@pytest.mark.parametrize("rule", [x for x in SPECS if "space" not in x["aggregation"]], ids=name_rule)
@pytest.mark.parametrize(
    ("key", "kind"),
    [
        ("averages_label_shares", "tabular-classification"),
        ("pools_intercepts", "image-classification"),
        ("pools_intercepts", "choices"),
    ],
)
def test_reference_code_pools_to_the_same_files(rule: dict[str, Any], key: str, kind: str) -> None:
    data = {"kind": kind, "labels": tuple("abcdef")}
    compare_rounds(rule | {"training": {key: True}, "data": data}, pooled_adapter)


def test_reference_code_produces_the_same_weights() -> None:
    page: dict[str, Any] = {}
    exec("\n".join(code_blocks("python")), page)
    for members in range(1, 6):
        for sizes in product((0, 1, 6, 20), repeat=members):
            assert page["cap_weights"](sizes) == cap_weights(sizes)
