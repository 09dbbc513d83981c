"""The run's council: three members, of whom two must sign. No hub process holds their keys.

Each member is a process that automates ``collegium council fetch``, ``sign`` and ``submit``. It signs only
the calls in the file of approved actions, which the run writes, and ignores any other that the hub presents.
"""

import json
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from collegium.chain.key_file import read_key
from collegium.cli.output import print_status
from collegium.client.api import Client
from collegium.client.errors import HubError
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import (
    GovernanceAction,
    GovernanceActionFile,
    GovernanceCall,
    InvalidGovernanceActionError,
)
from contracts.protocol.signatures import derive_address
from deploy.consortium.deployed.services import HubAddresses, create_account
from deploy.consortium.deployed.supervisor import Supervisor
from deploy.consortium.layout import RunLayout, write_json

MEMBERS = ("member-1", "member-2", "member-3")
THRESHOLD = 2
POLL_INTERVAL_S = 1.0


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
        command = [sys.executable, "-P", "-m", __name__, str(layout.folder), member, hub.hub_url]
        supervisor.launch(f"council-{member}", command)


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


def is_approved(action: GovernanceAction, deployment: Deployment, approved_actions: Path) -> bool:
    """Return whether a governance action is meant for these contracts and its call is on the approved list.

    Args:
        action: The action that the hub presents.
        deployment: The contracts that the action must be meant for.
        approved_actions: A JSON file that lists the calls to sign.
    """
    try:
        action.require_for(deployment)
    except InvalidGovernanceActionError:
        return False
    return action.call.model_dump(mode="json") in json.loads(approved_actions.read_bytes())


def _act_as_member(layout: RunLayout, member: str, hub_url: str) -> None:
    hub = Client(hub_url, (layout.tokens / "auditor").read_text().strip())
    key, deployment = read_key(layout.council_key(member)), Deployment.parse(layout.deployment.read_bytes())
    while True:
        try:
            if json.loads(layout.approved_actions.read_bytes()):
                _sign_waiting(hub, key, deployment, layout.approved_actions)
        except HubError as error:
            print_status(str(error))
        time.sleep(POLL_INTERVAL_S)


def _sign_waiting(hub: Client, key: str, deployment: Deployment, approved_actions: Path) -> None:
    member = derive_address(key)
    for waiting in list(hub.actions(status="waiting")):
        action = waiting.file.action
        if member not in waiting.signed and is_approved(action, deployment, approved_actions):
            hub.submit_action(GovernanceActionFile(action=action).signed(key))
            print_status("signed: " + " ".join(action.describe()))


if __name__ == "__main__":
    _act_as_member(RunLayout(Path(sys.argv[1])), *sys.argv[2:])
