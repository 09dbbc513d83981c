"""The demo's hospitals and their policies."""

from pathlib import Path

from deploy.demo.layout import RunLayout
from deploy.demo.profile import HOSPITALS_PER_NETWORK
from tier_local.policy.approval import approve_task
from tier_local.provisioning.hospital import build_default_policy, write_policy

HOSPITALS = tuple(f"hospital-{number}" for number in range(1, HOSPITALS_PER_NETWORK + 1))
"""The hospitals' names, which are the same in every network."""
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
    layout: RunLayout, network: str, task_digest: str, *, has_few_records: bool = False
) -> None:
    """Write the policies of a network's hospitals.

    Args:
        layout: The run's folders.
        network: The network's name.
        task_digest: The run's task, which each hospital approves.
        has_few_records: Whether the hospitals have so little data that ``min_group_records`` must be 1.
    """
    for hospital in HOSPITALS:
        policy = build_default_policy(hospital, layout.data / network / hospital)
        overrides = {"tasks": [task_digest], "share_error_messages": True, "share_egress_summary": True}
        if has_few_records:
            policy["min_group_records"] = 1
        write_policy(policy_file(layout, network, hospital), policy | overrides)


def approve_at_all_hospitals(layout: RunLayout, task_digest: str) -> int:
    """Approve a task at every hospital of a run, and return how many hospitals there are."""
    files = list(layout.folder.glob(str(policy_file(layout, "*", "*").relative_to(layout.folder))))
    for file in files:
        approve_task(file, task_digest)
    return len(files)
