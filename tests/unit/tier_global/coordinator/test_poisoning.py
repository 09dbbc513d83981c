"""One network poisons its adapter and votes −8, with real nodes and the real settlement."""

from pathlib import Path
from typing import Any

import pytest

from contracts.api.rounds import VoterMetric
from contracts.job import PARENT, Job
from contracts.protocol.messages import SCORE_LIMIT_MICRONATS
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Fault, Standing
from tests.support.global_sim import INITIAL_ADAPTER, SPEC, Sim, loss_nats
from tests.support.task_specs import changed
from tier_global.errors import InnerJobTimeoutError
from tier_global.node.inner import EvaluationResult
from tier_global.rounds.scoring import Vote, score_proposals


def _time_out(*_: object) -> None:
    raise InnerJobTimeoutError("the inner job did not end before its deadline")


@pytest.mark.parametrize("networks", [3, 5])
@pytest.mark.parametrize(
    ("poison", "standing", "fault"),
    [
        (-1.0, Standing.REFUSED, Fault.NONE),
        (100.0, Standing.REFUSED, Fault.NONE),
        (1e30, Standing.BROKEN, Fault.BROKEN),
    ],
    ids=["mild", "ruinous", "overflowing"],
)
def test_honest_adapters_are_accepted_and_the_poisoned_one_is_not(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    networks: int,
    poison: float,
    standing: Standing,
    fault: Fault,
) -> None:
    """The fifth network is honest but misses every deadline."""
    sim = make_poisoned_sim(tmp_path, monkeypatch, networks, poison, num_late=int(networks == 5))
    hostile, *others = sim.nodes
    honest, late = others[:3], others[3:]

    assert sim.coordinate() is Phase.FINAL

    assert sim.standings == {hostile: standing} | dict.fromkeys(honest, Standing.ACCEPTED)
    assert sim.round.attestations[hostile][1] == -SCORE_LIMIT_MICRONATS
    assert loss_nats(sim.artifacts[sim.round.aggregate_digest]) < loss_nats(INITIAL_ADAPTER)
    points = {each.node: each.points for each in sim.round.results}
    assert points[hostile] < 0 < min(points[node] for node in honest)
    faults = {each.node: each.fault for each in sim.round.results}
    assert faults == {hostile: fault} | dict.fromkeys(honest, Fault.NONE) | dict.fromkeys(late, Fault.SILENT)


def test_a_round_that_the_late_network_could_have_tipped_is_aborted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sim = make_poisoned_sim(tmp_path, monkeypatch, networks=4, poison=-1.0, num_late=1)

    assert sim.coordinate() is Phase.ABORTED

    standings = [sim.standings[node] for node in list(sim.nodes)[:3]]
    assert standings == [Standing.REFUSED, Standing.UNDECIDED, Standing.UNDECIDED]


def test_compressed_poisons_do_not_mask_each_other(tmp_path: Path) -> None:
    sim = Sim(tmp_path, nodes=5, proposers=5, spec=changed(SPEC, compression={"method": "quantized_delta"}))
    nodes = list(sim.nodes.values())
    nodes[0].inner.step = nodes[1].inner.step = 100.0

    assert sim.coordinate() is Phase.FINAL

    standings = [sim.standings[node] for node in sim.nodes]
    assert standings == [Standing.REFUSED] * 2 + [Standing.ACCEPTED] * 3


def make_poisoned_sim(
    folder: Path, monkeypatch: pytest.MonkeyPatch, networks: int, poison: float, num_late: int
) -> Sim:
    """Build a consortium whose first network poisons, and whose last ``num_late`` miss every deadline."""
    sim = Sim(folder, nodes=networks, proposers=networks)
    hostile, late = next(iter(sim.nodes)), list(sim.nodes)[networks - num_late :]

    def voting(files: Any, spec: Any, parent: Any, entries: Any, voter: str, evaluate: Any) -> Vote:
        if voter == hostile:
            return Vote((-SCORE_LIMIT_MICRONATS,) * len(entries), {})
        return score_proposals(files, spec, parent, entries, voter, evaluate)

    sim.nodes[hostile].inner.step = poison
    monkeypatch.setattr("tier_global.node.node.score_proposals", voting)
    monkeypatch.setattr(
        sim.nodes[hostile].inner, "evaluate", lambda *_: EvaluationResult({PARENT: 0.0, "accepted": 8.0})
    )
    for node in late:
        monkeypatch.setattr(sim.nodes[node].inner, "train", _time_out)
        monkeypatch.setattr(sim.nodes[node].inner, "evaluate", _time_out)
    return sim


@pytest.mark.parametrize(("first_step", "expected"), [(None, 0.5), (-1.0, 0.9)], ids=["honest", "poisoned"])
def test_the_hub_gets_the_metric_of_the_accepted_aggregate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, first_step: float | None, expected: float
) -> None:
    """The vote's metric includes every proposal, so it does not apply once one is refused."""
    sim = Sim(tmp_path, nodes=3, proposers=3)
    inner = next(iter(sim.nodes.values())).inner
    inner.step, evaluate, reported = first_step or inner.step, type(inner).evaluate, []

    def measure(self: Any, job: Job, *rest: Any) -> EvaluationResult:
        value = 0.9 if "accepted" in job.candidates else 0.5
        metric = VoterMetric(name="accuracy", source="heldout", value=value, low=0, high=1)
        return EvaluationResult(evaluate(self, job, *rest).losses_nats, metric)

    monkeypatch.setattr(type(inner), "evaluate", measure)
    monkeypatch.setattr(type(sim.hub), "report_aggregate", lambda *arguments: reported.extend(arguments[5:]))
    assert sim.coordinate() is Phase.FINAL
    assert {each.value for each in reported} == {expected}
