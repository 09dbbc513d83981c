"""The hospitals of a local run: their names, and the policy that each has of its own."""

from pathlib import Path

from deploy.local.layout import Layout
from deploy.local.profile import HOSPITALS_PER_NETWORK
from tier_local.hospital import first_policy, write_policy

HOSPITALS = tuple(f"hospital-{number}" for number in range(1, HOSPITALS_PER_NETWORK + 1))
"""The names within every network."""
THREADS_PER_HOSPITAL = 1
"""Several networks compute side by side on this machine, so each hospital takes one core."""


def policy_file(layout: Layout, network: str, hospital: str) -> Path:
    """Where a hospital's policy lies."""
    return layout.network(network) / hospital / "policy" / "policy.json"


def write_policies(layout: Layout, network: str) -> None:
    """Write the policies of a network's hospitals."""
    for hospital in HOSPITALS:
        policy = first_policy(hospital, layout.data / network / hospital)
        told = {"logs_may_leave": True, "summary_may_leave": True}
        write_policy(policy_file(layout, network, hospital), policy | told)
