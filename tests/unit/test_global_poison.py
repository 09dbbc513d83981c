"""One network poisons and votes −8, among real nodes, and the real settlement decides."""

from pathlib import Path
from typing import Any

import pytest

from contracts.messages import SCORE_LIMIT_MICRONATS
from contracts.phase import Phase
from contracts.settlement import Fault, Standing
from tests.unit.global_sim import GENESIS, Sim, loss_nats
from tier_global.errors import InnerJobLate
from tier_global.rounds.scoring import PARENT, Vote, vote


def _late(*_: object) -> None:
    raise InnerJobLate("the inner job did not end before its deadline")


@pytest.mark.parametrize("networks", [3, 4])
@pytest.mark.parametrize(
    ("poison", "standing", "fault"),
    [
        (-1.0, Standing.REFUSED, Fault.NONE),
        (100.0, Standing.REFUSED, Fault.NONE),
        (1e30, Standing.BROKEN, Fault.BROKEN),
    ],
    ids=["mild", "ruinous", "overflowing"],
)
def test_honest_adapters_go_in_and_the_poisoned_one_does_not(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    networks: int,
    poison: float,
    standing: Standing,
    fault: Fault,
) -> None:
    """The fourth network is honest, and late with everything."""
    sim = Sim(tmp_path, nodes=networks, proposers=networks)
    hostile, one, other, *late = sim.nodes

    def voting(files: Any, spec: Any, parent: Any, entries: Any, voter: str, evaluate: Any) -> Vote:
        if voter == hostile:
            return Vote((-SCORE_LIMIT_MICRONATS,) * len(entries), {})
        return vote(files, spec, parent, entries, voter, evaluate)

    sim.nodes[hostile].inner.step = poison
    monkeypatch.setattr("tier_global.node.node.vote", voting)
    monkeypatch.setattr(sim.nodes[hostile].inner, "evaluate", lambda *_: {PARENT: 0.0, "accepted": 8.0})
    for node in late:
        monkeypatch.setattr(sim.nodes[node].inner, "train", _late)
        monkeypatch.setattr(sim.nodes[node].inner, "evaluate", _late)

    assert sim.conduct() is Phase.FINAL

    chain = sim.chain
    standings = {node: each.standing for node, each in chain.tallies.items()}
    assert standings == {hostile: standing, one: Standing.ACCEPTED, other: Standing.ACCEPTED}
    assert chain.attestations[hostile].score_micronats == -SCORE_LIMIT_MICRONATS
    assert loss_nats(chain.artifacts[chain.attestations[one].aggregate_digest]) < loss_nats(GENESIS)
    # An honest adapter with an effect just below 0 loses points too: no positive effect scales its share.
    points = {each.node: each.points for each in chain.results}
    assert points[hostile] < 0
    faults = {each.node: each.fault for each in chain.results}
    assert [faults.get(node, Fault.NONE) for node in sim.nodes] == [
        fault,
        Fault.NONE,
        Fault.NONE,
        Fault.SILENT,
    ][:networks]
