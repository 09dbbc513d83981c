"""With the default terms, equal work earns equal points, and no attack pays, at every size of consortium."""

import pytest

from tests.bench import incentives


@pytest.mark.parametrize("networks", incentives.SIZES)
def test_the_simulation_meets_its_targets(networks: int) -> None:
    rows = list(incentives.measure([networks], seeds=[1]))
    assert len(rows) > len(incentives.DEVIATIONS)
    assert [str(row) for row in rows if row.target is not None and not row.met] == []
