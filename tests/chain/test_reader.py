"""The chain reader: events are typed and ordered, and a lagging endpoint causes an error."""

from collections.abc import Callable
from typing import Any

import pytest
from eth_utils.crypto import keccak

from contracts.protocol import events
from contracts.protocol.events import EventDecoder
from contracts.protocol.phase import Phase
from orchestrator.chain import ports as chain
from orchestrator.chain.reader import RpcChainReader
from tests.chain.consortium import PHASE_S, ChainConsortium
from tests.chain.provider import InjectedRpcError, tampering_proxy


def all_events(consortium: ChainConsortium) -> list[chain.IndexedEvent]:
    return list(consortium.reader.events(consortium.deployment.block, consortium.reader.head().number))


def of_type(found: list[chain.IndexedEvent], kind: type[Any]) -> list[Any]:
    return [e.event for e in found if isinstance(e.event, kind)]


def test_all_events_of_a_task_are_typed_and_in_order(played: ChainConsortium) -> None:
    found = all_events(played)
    positions = [(e.block_number, e.log_index) for e in found]
    assert positions == sorted(positions)
    assert len(set(zip(positions, [e.transaction_hash for e in found], strict=True))) == len(found)
    expected = {
        events.CouncilChanged: 1,
        events.HelperNamed: 1,
        events.ActionExecuted: 5,
        events.NodeAdmitted: 4,
    }
    assert {kind: len(of_type(found, kind)) for kind in expected} == expected

    view = played.views.round(1, 1)
    (requested, *_), (drawn, *_) = of_type(found, events.RoundRequested), of_type(found, events.Drawn)
    assert requested.seats == view.seats
    assert (drawn.proposers, drawn.voters) == (view.proposers, view.voters)
    assert drawn.seed == view.seed
    assert played.reader.block(requested.seed_block).hash == drawn.seed

    revealed = of_type(found, events.Revealed)[0]
    vote = next(v for v in view.votes if v.node == revealed.node)
    assert revealed.scores_micronats == vote.scores_micronats
    tallied = of_type(found, events.Tallied)[0]
    assert tallied.nodes == tuple(p.node for p in view.proposals)
    assert tallied.effects_micronats == tuple(p.effect_micronats for p in view.proposals)
    assert [e.phase for e in of_type(found, events.RoundClosed)] == [
        Phase.FINAL,
        Phase.REJECTED,
        Phase.ABORTED,
    ]
    assert of_type(found, events.Settled)[0].points == tuple(each.points for each in view.results)
    assert of_type(found, events.TaskCreated)[0].terms == played.views.task(1).terms


def test_relay_skipped_events_are_not_fetched(make_consortium: Callable[[], ChainConsortium]) -> None:
    """At 4,000 gas each, a few blocks of these events could hold the hub's write lock for 30 s."""
    consortium = make_consortium(groups=())
    nonsense = keccak(text="commit((address,uint64,uint32,bytes16,bytes32),bytes)")[:4]
    before = consortium.anvil.head()
    consortium.send("Rounds", "relay", (nonsense,) * 50)
    at = {"fromBlock": hex(before + 1), "toBlock": "latest", "address": consortium.deployment.rounds}
    assert len(consortium.anvil.rpc("eth_getLogs", at)) == 50
    assert not RpcChainReader(consortium.anvil.rpc_url, consortium.deployment).events(
        before + 1, consortium.anvil.head()
    )
    assert not consortium.anvil.rpc(
        "eth_getLogs", at | {"topics": [EventDecoder(consortium.deployment).state_changing_topics]}
    )


def test_blocks_link_by_hash(played: ChainConsortium) -> None:
    head = played.reader.head()
    before = played.reader.block(head.number - 1)
    assert head.parent_hash == before.hash
    assert head.timestamp_unix_s >= before.timestamp_unix_s


def test_a_block_that_is_not_there_is_an_error_and_not_empty(played: ChainConsortium) -> None:
    beyond = played.reader.head().number + 1
    with pytest.raises(chain.ChainError, match=f"know block {beyond}"):
        played.reader.events(1, beyond)
    with pytest.raises(chain.ChainError, match=f"know block {beyond}"):
        played.reader.block(beyond)


def test_a_lagging_node_behind_a_balancer_is_an_error_and_not_empty(played: ChainConsortium) -> None:
    """Headers come from one node; the one that is asked for the logs does not know the block yet."""

    def alter(request: dict[str, Any], result: Any) -> Any:
        if request["method"] != "eth_getLogs":
            return result
        # For a block range, a lagging node would return an empty list and no error.
        if "blockHash" in request["params"][0]:
            raise InjectedRpcError("unknown block")
        return []

    with tampering_proxy(played.anvil.rpc_url, alter) as url:
        reader = RpcChainReader(url, played.deployment)
        with pytest.raises(chain.ChainError, match="unknown block"):
            reader.events(played.deployment.block, played.reader.head().number)


def test_a_chain_that_changes_while_it_is_read_is_an_error(played: ChainConsortium) -> None:
    number = hex(played.deployment.block + 2)

    def alter(request: dict[str, Any], result: Any) -> Any:
        if request["method"] == "eth_getBlockByNumber" and request["params"][0] == number:
            result["hash"] = "0x" + "77" * 32
        return result

    with tampering_proxy(played.anvil.rpc_url, alter) as url:
        reader = RpcChainReader(url, played.deployment)
        with pytest.raises(chain.ChainError, match="changed"):
            reader.events(played.deployment.block, played.reader.head().number)


def test_is_due_and_seats_follow_the_chain(make_consortium: Callable[..., ChainConsortium]) -> None:
    consortium = make_consortium(groups=(1, 2, 2))
    task = consortium.create_task()
    assert sorted(consortium.nodes[node].group for node in consortium.reader.seats(task)) == [1, 2]
    assert not consortium.reader.is_due(task)
    number = consortium.open_round(task)
    assert not consortium.reader.is_due(task)
    consortium.anvil.pass_time(PHASE_S + 1)
    assert consortium.reader.is_due(task)
    consortium.close_phase(task)
    assert consortium.phase(task, number) is Phase.ABORTED


def drop_a_log(logs: list[Any]) -> None:
    del logs[-1]


def drop_a_log_in_front(logs: list[Any]) -> None:
    del logs[0]


def name_another_node(logs: list[Any]) -> None:
    logs[0]["topics"][-1] = "0x" + "00" * 12 + "ab" * 20


def invent_a_log(logs: list[Any]) -> None:
    logs.append({**logs[-1], "logIndex": hex(len(logs)), "topics": ["0x" + "12" * 32]})


def hide_all(logs: list[Any]) -> None:
    logs.clear()


@pytest.mark.parametrize("lie", [drop_a_log, drop_a_log_in_front, name_another_node, invent_a_log, hide_all])
def test_logs_that_contradict_the_header_are_noticed(
    played: ChainConsortium, lie: Callable[[list[Any]], None]
) -> None:
    def alter(request: dict[str, Any], result: Any) -> Any:
        if request["method"] == "eth_getLogs" and result:
            lie(result)
        return result

    with tampering_proxy(played.anvil.rpc_url, alter) as url:
        reader = RpcChainReader(url, played.deployment)
        with pytest.raises(chain.ChainError, match="bloom filter"):
            reader.events(played.deployment.block, played.reader.head().number)


def test_block_range_is_linked_and_a_missing_block_is_an_error(played: ChainConsortium) -> None:
    head = played.reader.head()
    blocks = played.reader.blocks(1, head.number)
    assert [block.number for block in blocks] == list(range(1, head.number + 1))
    assert blocks[-1] == head
    assert [above.parent_hash for above in blocks[1:]] == [below.hash for below in blocks[:-1]]
    with pytest.raises(chain.ChainError, match="does not know"):
        played.reader.blocks(1, head.number + 1)
