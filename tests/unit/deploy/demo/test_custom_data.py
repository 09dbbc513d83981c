"""Sampling and partitioning of a user's data file, and sizing the workload for a laptop."""

import json
from pathlib import Path

import numpy as np
import pytest

from deploy.demo.custom_data import SampledRows
from deploy.demo.partitioning import Workload, partition
from deploy.demo.profile import HOSPITALS_PER_NETWORK, NETWORK_NAMES

PARAMETERS = 135_000_000


@pytest.mark.parametrize("records", [100, 4000])
@pytest.mark.parametrize("strata", [1, 2, 18])
def test_every_record_is_in_one_file_and_no_file_is_empty(records: int, strata: int) -> None:
    sizes = Workload.for_laptop(PARAMETERS, record_tokens=30, passes_per_record=1)
    partitions = partition(np.arange(records) % strata, sizes, seed=1)
    assert sorted(np.concatenate(list(partitions.values())).tolist()) == list(range(records))
    assert len(partitions) == 1 + 2 * len(NETWORK_NAMES) * HOSPITALS_PER_NETWORK
    assert min(map(len, partitions.values())) >= 1


def test_networks_are_skewed_by_stratum_and_the_test_set_is_balanced() -> None:
    strata = np.arange(2000) % 4
    partitions = partition(
        strata, Workload.for_laptop(PARAMETERS, record_tokens=30, passes_per_record=1), seed=1
    )
    favourites = []
    for network in NETWORK_NAMES:
        shares = np.bincount(strata[partitions[f"{network}/hospital-1/train.jsonl"]], minlength=4)
        assert shares.min() > 0
        assert shares.max() > shares.sum() / 2
        favourites.append(int(shares.argmax()))
    assert sorted(favourites) == [0, 1, 2, 3]
    in_test = np.bincount(strata[partitions["test.jsonl"]])
    assert in_test.max() - in_test.min() <= 1


def test_workload_shrinks_for_large_models_and_long_records() -> None:
    small = Workload.for_laptop(PARAMETERS, record_tokens=30, passes_per_record=1)
    large = Workload.for_laptop(10 * PARAMETERS, record_tokens=300, passes_per_record=1)
    assert small.steps * small.batch_size > 20 * large.steps * large.batch_size
    assert min(large.steps, large.batch_size, large.heldout_records, large.test_records) >= 1
    assert (
        Workload.for_laptop(PARAMETERS, record_tokens=30, passes_per_record=10).test_records
        < small.test_records
    )


def test_sample_spans_the_file_and_is_reproducible(tmp_path: Path) -> None:
    file = tmp_path / "records.jsonl"
    file.write_text("\n".join(json.dumps({"text": str(number)}) for number in range(1000)))
    some = SampledRows.sample(file, 100)
    numbers = [row.number for row in some.rows()]
    assert len(numbers) == 100
    assert numbers == sorted(set(numbers))
    assert numbers[0] < 100 < 900 < numbers[-1]
    assert list(SampledRows.sample(file, 100).rows()) == list(some.rows())
    assert len(list(SampledRows.sample(file, 5000).rows())) == 1000
