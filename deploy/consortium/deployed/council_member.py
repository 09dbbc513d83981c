"""A simulated council member: a process with its own key.

It automates ``collegium council fetch``, ``sign`` and ``submit``. It signs only the calls listed in the file
of approved actions, which the run writes, and ignores any other action that the hub presents.
"""

import argparse
import json
import logging
import time
from pathlib import Path

from collegium.chain.key_file import read_key
from collegium.client.api import Client
from collegium.client.errors import HubError
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import (
    GovernanceAction,
    GovernanceActionFile,
    InvalidGovernanceActionError,
)
from contracts.protocol.signatures import derive_address

POLL_INTERVAL_S = 1.0

_log = logging.getLogger(__name__)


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


def main() -> None:
    """Act as a council member: poll the hub forever and sign the governance actions listed in a file."""
    parser = argparse.ArgumentParser(prog="python -m deploy.consortium.deployed.council_member")
    parser.add_argument("--url", required=True)
    for option in ("--token-file", "--key-file", "--deployment", "--approved-actions"):
        parser.add_argument(option, type=Path, required=True)
    arguments = parser.parse_args()
    logging.basicConfig(format="%(message)s")
    _log.setLevel(logging.INFO)
    hub = Client(arguments.url, arguments.token_file.read_text().strip())
    key, deployment = read_key(arguments.key_file), Deployment.parse(arguments.deployment.read_bytes())
    while True:
        try:
            if json.loads(arguments.approved_actions.read_bytes()):
                _sign_waiting(hub, key, deployment, arguments.approved_actions)
        except HubError as error:
            _log.warning("%s", error)
        time.sleep(POLL_INTERVAL_S)


def _sign_waiting(hub: Client, key: str, deployment: Deployment, approved_actions: Path) -> None:
    member = derive_address(key)
    for waiting in list(hub.actions(status="waiting")):
        action = waiting.file.action
        if member not in waiting.signed and is_approved(action, deployment, approved_actions):
            hub.submit_action(GovernanceActionFile(action=action).signed(key))
            _log.info("signed: %s", " ".join(action.describe()))


if __name__ == "__main__":
    main()
