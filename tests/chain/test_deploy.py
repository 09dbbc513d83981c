"""Contract deployment: the wiring, an existing token, and a chain with interval mining."""

from pathlib import Path

import pytest

from contracts.protocol.deployment import Deployment
from contracts.protocol.phase import Phase
from orchestrator.chain.deploy import deploy
from orchestrator.chain.ports import Advance, ChainError, RequestRound
from tests.chain.anvil import RICH_KEYS, Anvil, running_anvil
from tests.chain.world import MEMBERS, World, wait_until


def test_deployment_is_wired_and_round_trips_through_json(played: World) -> None:
    deployment = played.deployment
    assert played.views.read(str, "Registry", "council") == deployment.council
    assert played.views.read(str, "Registry", "helper") == played.lane.sender
    assert set(played.views.read(tuple[str, ...], "Council", "members")) == set(MEMBERS)
    assert (played.views.read(int, "Council", "threshold"), deployment.treasury) == (2, None)
    assert played.web3.eth.get_code(deployment.rounds, deployment.block) == b""
    assert Deployment.parse(deployment.to_json()) == deployment


def test_existing_token_is_reused(anvil: Anvil, tmp_path: Path) -> None:
    token = World.build(anvil, tmp_path, groups=(), collateral=0).views.read(str, "Treasury", "token")
    again = deploy(anvil.rpc_url, RICH_KEYS[0], MEMBERS, 2, helper=MEMBERS[0], token=token, collateral=7)
    views = World(anvil, tmp_path, again, ()).views
    assert (views.read(str, "Treasury", "token"), views.read(int, "Treasury", "collateral")) == (token, 7)


def test_dead_endpoint_and_unfunded_deployer_raise_chain_error(anvil: Anvil) -> None:
    with pytest.raises(ChainError):
        deploy("http://127.0.0.1:1", RICH_KEYS[0], MEMBERS, 2, helper=MEMBERS[0])
    with pytest.raises(ChainError):
        deploy(anvil.rpc_url, "0x" + "13" * 32, MEMBERS, 2, helper=MEMBERS[0])


def test_round_starts_on_a_chain_with_interval_mining(tmp_path: Path) -> None:
    """``is_due`` and gas estimation use the pending block; their results must hold once it is mined."""
    with running_anvil(tmp_path / "anvil.log", "--block-time", "0.1") as chain:
        world = World.build(chain, tmp_path, groups=(1, 2))
        task = world.create_task()
        world.send(RequestRound(task))
        wait_until(lambda: world.reader.is_due(task), "the seed to be readable")
        world.send(Advance(task))
        assert world.phase(task, 1) is Phase.TRAINING
