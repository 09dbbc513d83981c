"""Every rule pools a table's frequencies of labels, and no network takes more than its weight from one."""

import numpy as np
import pytest

from contracts.aggregation import Contribution
from contracts.task.draft import Draft
from contracts.task.label_shares import LABEL_SHARES, aggregate_proposals

TABLE = {"kind": "tabular-classification", "inputs": ["age"], "target": "died", "labels": ["no", "yes"]}
DRAFT = Draft.parse(
    {
        "name": "risk",
        "hospital_size": 2000,
        "data": TABLE,
        "training": {"learning_rate": 0.01, "batch_size": 32},
    }
)
PARENT = {LABEL_SHARES: np.float32([0.5, 0.5]), "weight": np.zeros(3, np.float32)}


@pytest.mark.parametrize("changes", [{}, {"privacy": {"epsilon": 8, "unit": "patient"}}])
@pytest.mark.parametrize(("third", "pooled"), [([0.85, 0.15], 0.17 / 3), ([9, -9], 0.02 / 3)])
def test_the_aggregate_has_the_networks_mean_frequencies(changes, third, pooled):
    contributions = [
        Contribution(
            hex(at), f"0x{at:064x}", {LABEL_SHARES: np.float32(each), "weight": np.ones(3, np.float32)}, 1
        )
        for at, each in enumerate([[0.99, 0.01], [0.99, 0.01], third])
    ]
    found = dict(aggregate_proposals(DRAFT.update(changes).to_spec(), PARENT, contributions))
    assert found[LABEL_SHARES] == pytest.approx([1 - pooled, pooled], abs=1e-5)
    assert found["weight"] == pytest.approx(1)
