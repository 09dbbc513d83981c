"""Stores and sums the bytes that networks report."""

from collections import Counter
from typing import get_args

from sqlalchemy import Double, cast, func, select

from contracts.api.communication import (
    CommunicationResponse,
    NetworkTrafficResponse,
    TierTrafficResponse,
    TrafficResponse,
)
from contracts.traffic import Activity, Communication, Tier
from orchestrator.chain.projection.lookups import require_drawn
from orchestrator.chain.projection.state import RoundState
from orchestrator.database import UnitOfWork
from orchestrator.rounds.tables import TrafficRecord


def save_communication(unit: UnitOfWork, state: RoundState, node: str, report: Communication) -> None:
    """Store a network's running totals for a round. A repeated or outdated report changes nothing.

    Args:
        unit: Write transaction.
        state: The round.
        node: The network's node.
        report: Its bytes in the round so far.

    Raises:
        NotAllowedError: The node was not drawn.
    """
    require_drawn(state, node)
    for tier, activities in report:
        for activity, traffic in activities:
            key = (state.task, state.round, node, tier, activity)
            if (record := unit.get(TrafficRecord, key)) is not None:
                record.sent_bytes = max(record.sent_bytes, traffic.sent_bytes)
                record.received_bytes = max(record.received_bytes, traffic.received_bytes)
            elif traffic.total_bytes:
                unit.add(TrafficRecord(*key, traffic.sent_bytes, traffic.received_bytes))


def load_communication(unit: UnitOfWork, task: int, first: int, last: int) -> CommunicationResponse:
    """Sum the reported bytes of a range of rounds, whatever their outcome, with one query.

    Args:
        unit: Database transaction.
        task: Task number.
        first: First round number.
        last: Last round number, inclusive.
    """
    keys = (TrafficRecord.node, TrafficRecord.tier, TrafficRecord.activity)
    # Doubles are exact up to 9 PB. With integers, false reports could make SQLite's sum overflow.
    sums = (func.sum(cast(each, Double)) for each in (TrafficRecord.sent_bytes, TrafficRecord.received_bytes))
    query = select(*keys, *sums).where(TrafficRecord.task == task, TrafficRecord.round.between(first, last))
    sent, received, by_network = (Counter[tuple[str, str]]() for _ in range(3))
    for node, tier, activity, sent_bytes, received_bytes in unit.execute(query.group_by(*keys)):
        sent[tier, activity] += int(sent_bytes)
        received[tier, activity] += int(received_bytes)
        by_network[node, tier] += int(sent_bytes) + int(received_bytes)
    nodes = sorted({node for node, _ in by_network}, key=str.lower)

    def build_tier(tier: Tier) -> TierTrafficResponse:
        activities = {
            each: TrafficResponse(sent_bytes=sent[tier, each], received_bytes=received[tier, each])
            for each in get_args(Activity)
        }
        return TierTrafficResponse(total_bytes=sum(by_network[node, tier] for node in nodes), **activities)

    return CommunicationResponse(
        total_bytes=by_network.total(),
        outer=build_tier("outer"),
        inner=build_tier("inner"),
        networks=tuple(
            NetworkTrafficResponse(
                node=node, outer_bytes=by_network[node, "outer"], inner_bytes=by_network[node, "inner"]
            )
            for node in nodes
        ),
    )
