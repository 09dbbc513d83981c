"""The council of a local run: three members, of whom two must sign. No process of the hub has their keys."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from contracts.protocol.governance_actions import GovernanceCall
from deploy.demo.layout import Layout, write_json
from deploy.demo.services import HubAddresses, make_account
from deploy.demo.supervisor import Supervisor

MEMBERS = ("member-1", "member-2", "member-3")
THRESHOLD = 2


def found_council(layout: Layout) -> list[str]:
    """Make the members' keys, and the file by which a validator pins them; their addresses."""
    members = [make_account(layout.council_key(member)) for member in MEMBERS]
    layout.pinned_council.write_text(f"council {THRESHOLD} {' '.join(members)}\n")
    write_json(layout.minutes, [])
    return members


def start_council(supervisor: Supervisor, layout: Layout, hub: HubAddresses) -> None:
    """Start a process for each member."""
    for member in MEMBERS:
        supervisor.launch(
            f"council-{member}",
            [
                *(sys.executable, "-P", "-m", "deploy.demo.council_member"),
                *("--url", hub.orchestrator_url, "--token-file", layout.tokens / "auditor"),
                *("--key-file", layout.council_key(member), "--deployment", layout.deployment),
                *("--minutes", layout.minutes),
            ],
        )


@contextmanager
def agreed(layout: Layout, *calls: GovernanceCall) -> Iterator[None]:
    """Meanwhile the members sign orders of these actions."""
    write_json(layout.minutes, [call.model_dump(mode="json") for call in calls])
    try:
        yield
    finally:
        write_json(layout.minutes, [])
