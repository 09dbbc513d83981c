"""Contract deployment: the wiring, an existing token, and a chain with interval mining."""

from pathlib import Path

import pytest

from contracts.protocol.deployment import Deployment
from contracts.protocol.phase import Phase
from orchestrator.chain.deploy import deploy
from orchestrator.chain.ports import Advance, ChainError, RequestRound
from tests.chain.anvil import RICH_KEYS, Anvil, running_anvil
from tests.chain.consortium import MEMBERS, ChainConsortium
from tests.support.lanes import send_call
from tests.support.waiting import until


def test_deployment_is_wired_and_round_trips_through_json(played: ChainConsortium) -> None:
    deployment = played.deployment
    assert played.views.read(str, "Registry", "council") == deployment.council
    assert played.views.read(str, "Registry", "helper") == played.lane.sender
    assert set(played.views.read(tuple[str, ...], "Council", "members")) == set(MEMBERS)
    assert (played.views.read(int, "Council", "threshold"), deployment.treasury) == (2, None)
    assert played.anvil.rpc("eth_getCode", deployment.rounds, hex(deployment.block)) == "0x"
    assert Deployment.parse(deployment.to_json()) == deployment


def test_existing_token_is_reused(anvil: Anvil, tmp_path: Path) -> None:
    token = ChainConsortium.deploy(anvil, tmp_path, groups=(), collateral=0).views.read(
        str, "Treasury", "token"
    )
    again = deploy(anvil.rpc_url, RICH_KEYS[0], MEMBERS, 2, helper=MEMBERS[0], token=token, collateral=7)
    views = ChainConsortium(anvil, tmp_path, again).views
    assert (views.read(str, "Treasury", "token"), views.read(int, "Treasury", "collateral")) == (token, 7)


def test_dead_endpoint_and_unfunded_deployer_raise_chain_error(anvil: Anvil) -> None:
    with pytest.raises(ChainError):
        deploy("http://127.0.0.1:1", RICH_KEYS[0], MEMBERS, 2, helper=MEMBERS[0])
    with pytest.raises(ChainError):
        deploy(anvil.rpc_url, "0x" + "13" * 32, MEMBERS, 2, helper=MEMBERS[0])


def test_round_starts_on_a_chain_with_interval_mining(tmp_path: Path) -> None:
    """``is_due`` and gas estimation use the pending block; their results must hold once it is mined."""
    with running_anvil(tmp_path / "anvil.log", "--block-time", "0.1") as chain:
        consortium = ChainConsortium.deploy(chain, tmp_path, groups=(1, 2))
        task = consortium.create_task()
        send_call(consortium.lane, RequestRound(task))
        until(lambda: consortium.reader.is_due(task))
        send_call(consortium.lane, Advance(task))
        assert consortium.phase(task, 1) is Phase.TRAINING
