"""The policy that a new hospital starts with."""

import json
from pathlib import Path

from collegium.common.system.files import atomic_write
from contracts.versions import POLICY


def build_default_policy(site: str) -> dict[str, object]:
    """Return a new hospital's policy as JSON data: it permits no work until a task is approved.

    Every data set requires differential privacy, no plugin is approved, and error messages are not shared.
    """
    return {
        "schema": POLICY.tag,
        "site": site,
        "grants": {},
        "datasets": {},
        "base_models": "any",
        "precisions": "any",
        "trainers": "any",
        "max_completion_tokens": None,
        "work": {
            "max_steps_per_round": 10_000,
            "max_epochs_per_round": None,
            "max_steps_per_day": None,
            "max_steps_per_task": None,
        },
        "resources": {"max_memory_bytes": None, "gpu_memory_fraction": 1.0},
        "hours": None,
        "min_records": 1,
        "min_group_records": 5,
        "max_replies_per_day": 500,
        # Three tasks at the limit fit into the total, because ε grows more slowly than their sum.
        "privacy": {"delta": 1e-5, "max_epsilon_per_task": 8.0, "max_total_epsilon": 20.0},
        "share_gradients": False,
        "share_error_messages": False,
        "share_egress_summary": False,
        "share_status": True,
    }


def write_policy(file: Path, policy: dict[str, object]) -> None:
    """Write a hospital's policy as a JSON file that only its owner can access, as `read_policy` requires."""
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    atomic_write(file, (json.dumps(policy, indent=2, ensure_ascii=False) + "\n").encode(), is_private=True)
