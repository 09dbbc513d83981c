"""A run reports each rule that is weaker than the default, however it came to be."""

import json
from pathlib import Path
from typing import Any

import pytest

from deploy.consortium.layout import RunLayout
from deploy.consortium.relaxed_rules import list_relaxed_terms
from tests.support.consortium import SPEC, create_consortium
from tier_local.site.policy.defaults import write_policy


@pytest.mark.parametrize(
    ("networks", "changes", "relaxed"),
    [
        ("abc", {}, []),
        ("abc", {"rounds": 1, "voters": 3, "tolerance": 0.01, "policy": {"min_group_records": 9}}, []),
        ("ab", {}, []),
        ("abcd", {"voters": 3, "tolerance": 1}, ["terms.voters", "terms.tolerance"]),
        ("abc", {"policy": {"min_group_records": 1}}, ["policy.min_group_records"]),
        ("abc", {"policy": {"workflows": ["cyclic"]}}, ["policy.workflows"]),
    ],
)
def test_only_weaker_rules_are_listed(
    tmp_path: Path, networks: str, changes: Any, relaxed: list[str]
) -> None:
    rules = create_consortium(RunLayout(tmp_path), list(networks), **changes).list_relaxed_rules()
    assert [each.split()[0] for each in rules] == relaxed


def test_an_edit_of_one_hospitals_file_is_found(tmp_path: Path) -> None:
    consortium = create_consortium(RunLayout(tmp_path), list("abc"))
    policy = json.loads((file := consortium.layout.policy_file("c", "hospital-2")).read_text())
    policy["work"]["max_steps_per_round"] = None
    write_policy(file, policy)
    assert consortium.list_relaxed_rules() == ["policy.work.max_steps_per_round = null (default: 10000)"]


@pytest.mark.parametrize(
    ("draft_micronats", "terms", "relaxed"),
    [
        (250_000, {}, ["terms.tolerance = 0.25 (default: 0.05)"]),
        (10_000, {}, []),
        (10_000, {"tolerance": 0.02}, ["terms.tolerance = 0.02 (default: 0.01)"]),
    ],
)
def test_a_draft_cannot_widen_the_default_tolerance(
    draft_micronats: int, terms: dict[str, float], relaxed: list[str]
) -> None:
    spec = SPEC.model_copy(update={"tolerance_micronats": draft_micronats})
    assert list_relaxed_terms(spec, spec.build_terms(**terms), 3) == relaxed
