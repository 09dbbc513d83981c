"""The demo's hospitals and their policies."""

from collections.abc import Mapping, Sequence
from pathlib import Path

from contracts.task.privacy import DifferentialPrivacy
from deploy.consortium.layout import RunLayout
from deploy.demo.profile import DEMO
from tier_local.privacy.masking import Identity
from tier_local.site.policy.approval import approve_task
from tier_local.site.policy.defaults import build_default_policy, write_policy
from tier_local.site.policy.schema import read_policy

HOSPITALS = DEMO.hospitals
THREADS_PER_HOSPITAL = 1
"""One, because several networks train in parallel on this machine."""
MIN_RECORDS_FOR_GROUPS = 10
"""Held-out records per hospital: twice the default ``min_group_records``, as some may be too long to use."""


def policy_file(layout: RunLayout, network: str, hospital: str) -> Path:
    """Return the path of a hospital's policy.

    Args:
        layout: The run's paths.
        network: The network's name.
        hospital: The hospital's name.
    """
    return layout.network(network) / hospital / "policy" / "policy.json"


def write_policies(
    layout: RunLayout,
    network: str,
    task_digest: str,
    hospitals: Sequence[str] = HOSPITALS,
    *,
    has_few_records: bool = False,
) -> None:
    """Write the policies of a network's hospitals.

    Args:
        layout: The run's folders.
        network: The network's name.
        task_digest: The run's task, which each hospital approves.
        hospitals: The hospitals' names.
        has_few_records: Whether the hospitals have so little data that ``min_group_records`` must be 1.
    """
    for hospital in hospitals:
        policy = build_default_policy(hospital, layout.data / network / hospital)
        overrides = {"tasks": [task_digest], "share_error_messages": True, "share_egress_summary": True}
        if has_few_records:
            policy["min_group_records"] = 1
        write_policy(policy_file(layout, network, hospital), policy | overrides)


def list_hospitals(layout: RunLayout, network: str) -> list[str]:
    """Return the names of a network's hospitals, once their policies exist."""
    return sorted(file.parents[1].name for file in layout.network(network).glob("*/policy/policy.json"))


def require_privacy(layout: RunLayout, network: str, settings: DifferentialPrivacy) -> None:
    """Make a network's policies require a task's differential privacy, and secure aggregation."""
    limits = {"max_epsilon_per_task": settings.epsilon, "max_epsilon_per_dataset": 2 * settings.epsilon}
    _change_policies(layout, network, privacy={"unit": settings.unit, "delta": settings.delta, **limits})
    # Simulated sites have these keys. Deployed ones are pinned again once they have certificates.
    names = list_hospitals(layout, network)
    pin_peers(layout, network, {name: Identity.for_simulation(name).fingerprint for name in names})


def pin_peers(layout: RunLayout, network: str, fingerprints: Mapping[str, str]) -> None:
    """Write the hospitals' key fingerprints into each other's policies, as their staff would."""
    _change_policies(
        layout, network, secure_aggregation={"peers": fingerprints, "min_sites": len(fingerprints)}
    )


def _change_policies(layout: RunLayout, network: str, **changes: object) -> None:
    for hospital in list_hospitals(layout, network):
        file = policy_file(layout, network, hospital)
        write_policy(file, read_policy(file).model_dump(mode="json", by_alias=True) | changes)


def approve_at_all_hospitals(layout: RunLayout, task_digest: str) -> int:
    """Approve a task at every hospital of a run, and return how many hospitals there are."""
    files = list(layout.folder.glob(str(policy_file(layout, "*", "*").relative_to(layout.folder))))
    for file in files:
        approve_task(file, task_digest)
    return len(files)
