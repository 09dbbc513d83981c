"""The demo's council signs only approved governance actions, whatever the hub presents."""

from pathlib import Path

from contracts.protocol.abi import CONTRACT_VERSION
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import Cancel, GovernanceAction, Pause
from deploy.consortium.deployed.council import council_approval, is_approved
from deploy.consortium.layout import RunLayout

CONTRACTS = ("council", "registry", "tasks", "rounds", "lens", "anchors", "settlement", "randomness")
DEPLOYMENT = Deployment.model_validate(
    {name: "0x" + str(digit) * 40 for digit, name in enumerate(CONTRACTS, start=1)}
    | {"contract_version": CONTRACT_VERSION, "chain_id": 1, "block": 0, "treasury": None}
)


def test_only_the_approved_action_is_signed_and_only_while_approved(tmp_path: Path) -> None:
    layout = RunLayout(tmp_path)
    action = GovernanceAction.draft(Pause(task=1), DEPLOYMENT, expiry_unix_s=1)
    with council_approval(layout, Pause(task=1)):
        assert is_approved(action, DEPLOYMENT, layout.approved_actions)
        for change in ({"call": Pause(task=2)}, {"call": Cancel(task=1)}, {"chain_id": 2}):
            assert not is_approved(action.model_copy(update=change), DEPLOYMENT, layout.approved_actions)
    assert not is_approved(action, DEPLOYMENT, layout.approved_actions)
