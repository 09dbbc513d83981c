"""A private task's label offsets come from one noisy count of patients, as the accountant assumes."""

import shutil
from pathlib import Path

import numpy as np
import pytest

from tests.support.kind_data import Rows, write_rows
from tests.support.local_policies import with_privacy
from tests.support.simulated_network import TABLE, SimulatedNetwork
from tier_local.common.errors import InnerRoundError
from tier_local.common.rules import Rule
from tier_local.learning.training import dp_sgd, label_offsets
from tier_local.site.policy import consent

pytestmark = pytest.mark.usefixtures("no_memory_limit")
NOISE = 6.0


def make_rows(label: str, patients: range, records: int = 1) -> Rows:
    return [
        {"patient": f"{patient:032x}", "fields": {"age": 60 + patient / 100 + number, "label": label}}
        for patient in patients
        for number in range(records)
    ]


@pytest.fixture
def network(tmp_path: Path) -> SimulatedNetwork:
    """One hospital with 39 survivors, and one death with 30 records."""
    draft = with_privacy(TABLE, unit="patient", noise_multiplier=2.0, label_noise_multiplier=NOISE)
    draft["data"]["stratum_weights"] = "equal"
    network = SimulatedNetwork(
        tmp_path, [make_rows("no", range(39)) + make_rows("yes", range(39, 40), 30)], draft
    )
    write_rows(
        network.hospitals["hospital-1"].folder / "records/heldout.jsonl", make_rows("no", range(50, 60))
    )
    return network


@pytest.fixture
def used(monkeypatch: pytest.MonkeyPatch) -> set[tuple[float, ...]]:
    """The distinct offsets of all examples in DP-SGD steps."""
    offsets, original = set(), dp_sgd.sum_clipped_gradients

    def record(model: object, patients: list, *rest: object) -> int:
        offsets.update(tuple(each.label_offsets) for patient in patients for each in patient)
        return original(model, patients, *rest)

    monkeypatch.setattr(dp_sgd, "sum_clipped_gradients", record)
    return offsets


def test_each_patient_counts_once_under_the_tasks_noise(
    network: SimulatedNetwork, used: set, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(label_offsets, "sample_gaussian", lambda _count, std: np.array([-std, std]))
    network.train()
    (offsets,) = used
    assert np.exp(offsets) * (20 + NOISE / 2) - NOISE / 2 == pytest.approx([39 - NOISE, 1 + NOISE])


def test_later_rounds_and_a_recovered_ledger_keep_the_first_draw(
    network: SimulatedNetwork, used: set
) -> None:
    state, old = network.hospitals["hospital-1"].state, network.folder / "old"
    network.train(1)
    network.train(2)
    shutil.copytree(state, old)
    (state / consent.LEDGER_FILE).unlink()
    # They would show the loss first.
    for mark in state.glob("marks/ledger-participants.*"):
        mark.rmdir()
    with pytest.raises(InnerRoundError, match=Rule.PRIVACY_BUDGET.value):
        network.train(3)
    with consent.open_ledger(state) as ledger:
        ledger.copy_private_state(old)
    network.train(3)
    assert len(used) == 1
