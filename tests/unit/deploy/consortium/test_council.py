"""The demo's council signs only approved governance actions, whatever the hub presents."""

import threading
from collections.abc import Iterator
from pathlib import Path
from queue import SimpleQueue
from types import SimpleNamespace
from typing import cast

import pytest

from collegium.client.api import Client
from contracts.protocol.abi import CONTRACT_VERSION
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import Cancel, GovernanceAction, GovernanceActionFile, Pause
from deploy.consortium.deployed.council import THRESHOLD, council_approval, create_council
from deploy.consortium.layout import RunLayout

CONTRACTS = ("council", "registry", "tasks", "rounds", "lens", "anchors", "settlement", "randomness")
DEPLOYMENT = Deployment.model_validate(
    {name: "0x" + str(digit) * 40 for digit, name in enumerate(CONTRACTS, start=1)}
    | {"contract_version": CONTRACT_VERSION, "chain_id": 1, "block": 0, "treasury": None}
)
ACTION = GovernanceAction.draft(Pause(task=1), DEPLOYMENT, expiry_unix_s=1)


class FakeHub:
    """Presents actions to the council, and keeps what it submits."""

    def __init__(self) -> None:
        self.submitted: list[GovernanceActionFile] = []
        self._waiting: tuple[GovernanceAction, ...] = ()
        self._events: SimpleQueue[tuple[()]] = SimpleQueue()

    def present(self, *actions: GovernanceAction) -> None:
        """Announce actions, and wait until the council has stopped listening."""
        (council,) = (each for each in threading.enumerate() if each.name == "council")
        self._waiting = actions
        self._events.put(())
        council.join(60)
        assert not council.is_alive()

    def follow(self) -> Iterator[tuple[()]]:
        return iter(self._events.get, None)

    def actions(self, status: str) -> list[SimpleNamespace]:
        return [SimpleNamespace(file=GovernanceActionFile(action=each)) for each in self._waiting]

    def submit_action(self, file: GovernanceActionFile) -> None:
        self.submitted.append(file)


@pytest.fixture
def layout(tmp_path: Path) -> RunLayout:
    layout = RunLayout(tmp_path)
    create_council(layout)
    layout.deployment.parent.mkdir(parents=True, exist_ok=True)
    layout.deployment.write_bytes(DEPLOYMENT.to_json())
    return layout


def test_only_the_approved_call_is_signed_and_only_once(layout: RunLayout) -> None:
    changes = ({"call": Pause(task=2)}, {"call": Cancel(task=1)}, {"chain_id": 2})
    repeated, hub = GovernanceAction.draft(Pause(task=1), DEPLOYMENT, expiry_unix_s=2), FakeHub()
    with council_approval(cast(Client, hub), layout, Pause(task=1)):
        hub.present(*(ACTION.model_copy(update=change) for change in changes), ACTION, repeated)
    assert [(file.action, len(file.signatures)) for file in hub.submitted] == [(ACTION, THRESHOLD)]


def test_nothing_is_signed_after_the_block(layout: RunLayout) -> None:
    hub = FakeHub()
    with council_approval(cast(Client, hub), layout, Pause(task=1)):
        pass
    hub.present(ACTION)
    assert hub.submitted == []
