"""The run's council: three members, of whom two must sign. No hub process holds their keys."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from contracts.protocol.governance_actions import GovernanceCall
from deploy.consortium.deployed.services import HubAddresses, create_account
from deploy.consortium.deployed.supervisor import Supervisor
from deploy.consortium.layout import RunLayout, write_json

MEMBERS = ("member-1", "member-2", "member-3")
THRESHOLD = 2


def create_council(layout: RunLayout) -> list[str]:
    """Create a key file for each simulated council member, and return the members' addresses.

    Also writes the file for ``collegium verify --signers``, and an empty list of actions for them to sign.
    """
    members = [create_account(layout.council_key(member)) for member in MEMBERS]
    layout.pinned_council.write_text(f"council {THRESHOLD} {' '.join(members)}\n")
    write_json(layout.approved_actions, [])
    return members


def start_council(supervisor: Supervisor, layout: RunLayout, hub: HubAddresses) -> None:
    """Start one signing process for each council member.

    Args:
        supervisor: Runs the processes.
        layout: The run's paths.
        hub: Where the members reach the hub.
    """
    for member in MEMBERS:
        supervisor.launch(
            f"council-{member}",
            [
                *(sys.executable, "-P", "-m", "deploy.consortium.deployed.council_member"),
                *("--url", hub.hub_url, "--token-file", layout.tokens / "auditor"),
                *("--key-file", layout.council_key(member), "--deployment", layout.deployment),
                *("--approved-actions", layout.approved_actions),
            ],
        )


@contextmanager
def council_approval(layout: RunLayout, *calls: GovernanceCall) -> Iterator[None]:
    """Make the simulated council members sign governance actions with these calls while the block runs.

    Writes the calls to the file that the members' processes poll, and empties that file afterwards.
    """
    write_json(layout.approved_actions, [call.model_dump(mode="json") for call in calls])
    try:
        yield
    finally:
        write_json(layout.approved_actions, [])
