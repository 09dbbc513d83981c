"""Two of three voters attest a model of their own, against real nodes, hub and contracts."""

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from collegium.common.system.clock import Clock
from collegium.verify import verify_task
from contracts.protocol.governance_actions import VoidRound
from contracts.protocol.phase import Phase
from tests.chain.consortium import ChainConsortium
from tests.chain.hub_on_anvil import hub_on
from tests.chain.test_compressed_rounds import SPEC, TASK, Consortium
from tests.support.orchestrator_server import serving
from tests.support.task_specs import changed
from tier_global.coordinator.aggregates import AggregatePublisher
from tier_global.errors import AggregateMismatchError
from tier_global.node.database import NodeDatabase
from tier_global.node.status import find_forged_rounds
from tier_global.rounds.chain_view import JsonRpcChainView
from tier_global.rounds.exchange import AttestRequest, TrainRequest


@pytest.fixture
def consortium(make_consortium: Callable[..., ChainConsortium], tmp_path: Path) -> Iterator[Consortium]:
    spec = changed(SPEC, aggregation={"rule": "mean"})
    with hub_on(make_consortium(), tmp_path) as hub, serving(hub) as url:
        yield Consortium(hub, url, tmp_path, spec, rounds=3)


def forge(consortium: Consortium, number: int, digest: str) -> None:
    """Finalize a round with this digest, while no coordinator runs. The first node stays honest."""
    scripted = consortium.scripted
    consortium.vote(number)
    for index, reply in enumerate(consortium.ask_all(AttestRequest, number, Phase.ATTESTING)):
        message = reply.attestation.model_copy(update={"aggregate_digest": digest} if index else {})
        consortium.api.submit(
            message, message.sign(scripted.deployment.rounds_domain, scripted.nodes[message.node].key)
        )
    consortium.await_phase(number, Phase.FINAL)


def list_forged(consortium: Consortium, node: str) -> list[int]:
    chain = JsonRpcChainView(consortium.scripted.anvil.rpc_url, consortium.scripted.deployment)
    with NodeDatabase(consortium.folder / node / "node.sqlite") as database:
        return [each.round for each in find_forged_rounds(chain, database)]


def test_everyone_stops_at_a_forged_model_and_resumes_once_it_is_voided(consortium: Consortium) -> None:
    scripted, api = consortium.scripted, consortium.api
    honest, newcomer, _ = scripted.nodes
    consortium.play(1)
    good = scripted.views.task(TASK).parent_digest
    # The hardest forgery to notice: a model that every node has verified before.
    forge(consortium, 2, good)
    consortium.await_phase(3, Phase.TRAINING)
    shutil.rmtree(consortium.folder / newcomer)

    assert list_forged(consortium, honest) == [2]
    for node in (honest, newcomer) * 2:
        assert consortium.send(node, TrainRequest, 3).code == "aggregate_mismatch"
        assert list_forged(consortium, node) == [2]
    with pytest.raises(AggregateMismatchError):
        AggregatePublisher(api, consortium.folder / "coordinator", Clock()).store(api.round(TASK, 3))
    assert api.aggregate_checks(TASK).forged_round == 2

    scripted.execute_action(VoidRound(task=TASK, round=2))
    assert list_forged(consortium, honest) == []
    consortium.play(4)

    assert api.aggregate_checks(TASK).model_dump() == {"forged_round": None, "unchecked_rounds": ()}
    token = consortium.hub.tokens["auditor"]
    assert verify_task(scripted.anvil.rpc_url, consortium.url, scripted.deployment, TASK, token=token).ok


def test_node_that_cannot_check_its_parent_does_not_train(consortium: Consortium) -> None:
    consortium.play(1)
    voter, newcomer, _ = consortium.scripted.nodes
    shutil.rmtree(consortium.folder / newcomer)
    withheld = consortium.api.round(TASK, 1).proposals[0].adapter_digest
    for file in list(consortium.folder.rglob(f"*{withheld[8:]}")):
        file.unlink()
    consortium.await_phase(2, Phase.TRAINING)

    assert consortium.send(newcomer, TrainRequest, 2).code == "hub_unavailable"
    assert list_forged(consortium, newcomer) == []
    consortium.ask(voter, TrainRequest, 2)
