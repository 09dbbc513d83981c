"""Every record goes to one hospital, and a patient's records to the same one."""

from collections import Counter
from itertools import chain
from typing import Any

import pytest

from deploy.consortium.partition import Partitioner
from tier_local.common.errors import InvalidInputError

STRATA = [number // 3 % 2 for number in range(360)]
PATIENTS = [str(number // 3) for number in range(360)]


def partition(**settings: Any) -> list[list[int]]:
    networks = Partitioner(networks=2, hospitals=3, **settings).assign(STRATA, PATIENTS)
    return [list(own) for sites in networks.values() for own in sites.values()]


@pytest.mark.parametrize("settings", [{}, {"skew": 0.5}, {"alpha": 1.0}])
def test_a_partition_is_by_patient_and_depends_on_the_seed_alone(settings: dict[str, float]) -> None:
    parts = partition(**settings)
    assert sorted(chain(*parts)) == list(range(360))
    assert [set(Counter(PATIENTS[index] for index in part).values()) for part in parts] == [{3}] * 6
    assert parts == partition(**settings) != partition(**settings, seed=2)


@pytest.mark.parametrize(("skew", "labels"), [(0, 2), (0.5, 2), (1, 1)])
def test_skew_separates_labels_and_keeps_sizes_even(skew: float, labels: int) -> None:
    assert {(len(part), len({STRATA[each] for each in part})) for part in partition(skew=skew)} == {
        (60, labels)
    }


def test_a_small_alpha_gives_most_of_a_label_to_one_network() -> None:
    def count_largest_share(alpha: float) -> int:
        networks = Partitioner(alpha=alpha).assign([number % 6 for number in range(600)])
        return max(max(Counter(each % 6 for each in own["hospital-1"]).values()) for own in networks.values())

    assert count_largest_share(0.1) > 90 > 55 > count_largest_share(100)


def test_columns_name_hospitals_and_networks() -> None:
    sites = ["St. Mary", "../7", "server", "St. Mary"]
    expected = {"st-mary": [0, 3], "site-7": [1], "site-server": [2]}
    assert Partitioner().assign([0] * 4, sites=sites) == {name: {name: own} for name, own in expected.items()}
    assert Partitioner().assign([0] * 4, sites=sites, networks=["North"] * 4) == {"north": expected}


@pytest.mark.parametrize(
    ("settings", "sites"),
    [
        ({"networks": 2}, "ab"),
        ({"hospitals": 2}, "ab"),
        ({"skew": 0.5}, "ab"),
        ({}, "aA"),
        ({"networks": 3}, ""),
    ],
)
def test_contradictions_and_empty_hospitals_are_refused(settings: dict[str, Any], sites: str) -> None:
    with pytest.raises(InvalidInputError):
        Partitioner(**settings).assign([0, 0], sites=list(sites))


def test_a_limit_samples_whole_patients_from_all_of_the_data() -> None:
    kept = list(chain(*partition(limit=100)))
    assert len(kept) == 99
    assert set(Counter(PATIENTS[index] for index in kept).values()) == {3}
    assert max(kept) > 300
    assert partition(limit=360) == partition()
    with pytest.raises(InvalidInputError):
        partition(limit=2)
