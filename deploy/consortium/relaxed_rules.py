"""Comparison of a run's terms and policies with the defaults.

Every difference is reported unless it is known to be stricter, so a new rule cannot be relaxed unnoticed.
"""

import json
from collections.abc import Iterator, Mapping
from typing import Any

from contracts.protocol.terms import DEFAULT_TOLERANCE_MICRONATS, Terms
from contracts.task import TaskSpec
from contracts.task.defaults import MAX_DRAFTED_TOLERANCE_NATS
from tier_local.site.policy.defaults import build_default_policy
from tier_local.site.policy.schema import Policy, parse_policy

_NOT_RULES = frozenset(
    {"rounds", "early_stopping_rounds", "min_improvement_micronats", "gate"}
    | {"grants", "datasets", "plugins", "peers"}
)
"""Settings that every consortium chooses: a task's length and treasury, and its approvals and keys.

A waiver of differential privacy follows from the task, and `Consortium.describe_consent` reports it.
"""


def list_relaxed_terms(spec: TaskSpec, terms: Terms, networks: int) -> list[str]:
    """Describe the terms that are weaker than the defaults, in a consortium of this many networks."""
    defaults = spec.build_terms()
    # A task's own tolerance is its default, but counts as relaxed if it is wider than any drafted one.
    max_nats = MAX_DRAFTED_TOLERANCE_NATS * spec.data.tags.score_step
    if defaults.tolerance_micronats > max_nats * 1e6:
        defaults = spec.build_terms(tolerance_micronats=DEFAULT_TOLERANCE_MICRONATS)
    default, actual = (
        each.model_dump(exclude={"tolerance_micronats"})
        | {"proposers": min(each.proposers, networks), "voters": min(each.voters, networks)}
        | {"tolerance": each.tolerance_micronats / 1e6}
        for each in (defaults, terms)
    )
    return list(_compare("terms", default, actual))


def list_relaxed_policy(policy: Policy) -> list[str]:
    """Describe the rules of a hospital's policy that are weaker than those of a new hospital."""
    default = parse_policy(json.dumps(build_default_policy(policy.site)))
    # Unlike `model_dump`, this keeps the fields that are empty.
    return list(_compare("policy", *json.loads(json.dumps([default, policy], default=dict))))


def _compare(prefix: str, default: Mapping[str, Any], actual: Mapping[str, Any]) -> Iterator[str]:
    for name, value in actual.items():
        if name in _NOT_RULES or value == default[name] or _is_stricter(name, default[name], value):
            continue
        if isinstance(value, dict) and value.keys() == default[name].keys():
            yield from _compare(f"{prefix}.{name}", default[name], value)
        else:
            yield f"{prefix}.{name} = {json.dumps(value)} (default: {json.dumps(default[name])})"


def _is_stricter(name: str, default: Any, value: Any) -> bool:
    if default in (None, "any"):  # There was no limit.
        return True
    if name.startswith("min_") or name == "voters":
        return bool(value > default)
    return name.startswith(("max_", "tolerance", "delta")) and value is not None and bool(value < default)
