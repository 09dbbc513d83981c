"""The hospitals of a local run: their names, and the policy that each has of its own.

``python -m deploy.demo.hospitals RUN_FOLDER SPEC_DIGEST`` approves one more task at all of them.
"""

import argparse
from pathlib import Path

from deploy.demo.layout import RunLayout
from deploy.demo.profile import HOSPITALS_PER_NETWORK
from tier_local.policy.approval import approve_task
from tier_local.provisioning.hospital import default_policy, write_policy

HOSPITALS = tuple(f"hospital-{number}" for number in range(1, HOSPITALS_PER_NETWORK + 1))
"""The names within every network."""
THREADS_PER_HOSPITAL = 1
"""Several networks compute side by side on this machine, so each hospital takes one core."""
MIN_RECORDS_FOR_GROUPS = 10
"""Held-out records per hospital: twice a first policy's group size, because some may be too long."""


def policy_file(layout: RunLayout, network: str, hospital: str) -> Path:
    """Where a hospital's policy lies."""
    return layout.network(network) / hospital / "policy" / "policy.json"


def write_policies(
    layout: RunLayout, network: str, task_digest: str, *, has_few_records: bool = False
) -> None:
    """Write the policies of a network's hospitals.

    Args:
        layout: The run's folders.
        network: The network's name.
        task_digest: The run's task, which each hospital approves.
        has_few_records: The hospitals hold too few records for groups, so the policies demand none.
    """
    for hospital in HOSPITALS:
        policy = default_policy(hospital, layout.data / network / hospital)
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


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Approve a task at every hospital of a local run.")
    parser.add_argument("folder", type=Path, help="the run's folder")
    parser.add_argument("digest", help="the task's spec digest")
    arguments = parser.parse_args()
    if not approve_at_all_hospitals(RunLayout(arguments.folder), arguments.digest):
        parser.error(f"{arguments.folder} has no hospitals: name the folder of a run")
