"""The run's council: three members, of whom two must sign. No hub process holds their keys.

The run itself does for them what ``collegium council sign`` does. It signs only the
calls that it expects, and ignores any other that the hub presents.
"""

import threading
from collections.abc import Collection, Iterator
from contextlib import contextmanager

from collegium.client.api import Client
from collegium.common.chain.key_file import read_key
from collegium.common.cli.output import print_status
from collegium.common.hub_errors import HubError
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import (
    GovernanceAction,
    GovernanceActionFile,
    GovernanceCall,
    InvalidGovernanceActionError,
)
from deploy.consortium.deployed.services import create_account
from deploy.consortium.layout import RunLayout

MEMBERS = ("member-1", "member-2", "member-3")
THRESHOLD = 2


def create_council(layout: RunLayout) -> list[str]:
    """Create a key file for each simulated council member, and return the members' addresses.

    Also writes the file for ``collegium verify --signers``.
    """
    members = [create_account(layout.council_key(member)) for member in MEMBERS]
    layout.pinned_council.write_text(f"council {THRESHOLD} {' '.join(members)}\n")
    return members


@contextmanager
def council_approval(hub: Client, layout: RunLayout, *calls: GovernanceCall) -> Iterator[None]:
    """Sign one governance action for each of these calls, as soon as the hub has it, while the block runs.

    The block waits for the effect, and so times out if the hub rejects a signature. That error is printed.
    """
    has_ended = threading.Event()

    def sign() -> None:
        try:
            _sign_when_drafted(hub, layout, list(calls), has_ended)
        except HubError as error:
            print_status(f"the council could not sign: {error}")

    # Not joined: after a failure, it notices only with the next event that the block has ended.
    threading.Thread(target=sign, name="council", daemon=True).start()
    try:
        yield
    finally:
        has_ended.set()


def _sign_when_drafted(
    hub: Client, layout: RunLayout, unsigned: list[GovernanceCall], has_ended: threading.Event
) -> None:
    deployment = Deployment.parse(layout.deployment.read_bytes())
    for _ in hub.follow():
        for waiting in list(hub.actions(status="waiting")):
            action = waiting.file.action
            if not has_ended.is_set() and _is_expected(action, deployment, unsigned):
                file = GovernanceActionFile(action=action)
                for member in MEMBERS[:THRESHOLD]:
                    file = file.signed(read_key(layout.council_key(member)))
                hub.submit_action(file)
                unsigned.remove(action.call)
        if has_ended.is_set() or not unsigned:
            return


def _is_expected(action: GovernanceAction, deployment: Deployment, calls: Collection[GovernanceCall]) -> bool:
    try:
        action.require_for(deployment)
    except InvalidGovernanceActionError:
        return False
    return action.call in calls
