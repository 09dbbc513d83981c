"""Equal work earns about equal points, and every deviation earns less."""

from itertools import product

from contracts.protocol import settlement
from tests.bench import incentives


def test_the_simulation_meets_its_targets() -> None:
    rows = list(incentives.run())
    assert len(rows) > len(incentives.DEVIATIONS)
    assert [str(row) for row in rows if not row.met] == []


def test_effects_as_noisy_as_measured_on_real_text_earn_about_the_same() -> None:
    nodes = incentives.NODES
    for effects in product((-3_000, -1, 0, 13_000), repeat=len(nodes)):
        votes = settlement.Votes(
            nodes, nodes, nodes, dict.fromkeys(nodes, effects), incentives.TOLERANCE_MICRONATS
        )
        pay = settlement.proposer_points(votes).values()
        assert 0 < max(pay) <= incentives.MAX_PAY_RATIO * min(pay), effects
