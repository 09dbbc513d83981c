"""Partitioning of the user's records among the hospitals, and a workload that fits a laptop.

The amount of training and evaluation is scaled down for larger models and longer records, so that a run takes
about as long as the default demo.

Shapes: N is the number of all records, R the size of a subset.
"""

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from deploy.demo.profile import HOSPITALS_PER_NETWORK, NETWORK_NAMES
from tier_local.data.records import HELDOUT_FILE, TRAINING_FILE

MIN_RECORDS = 100
_SPECIALTY_TENTHS = 7
"""Tenths of a network's records that come from its own range of strata; the rest come from all strata."""

# Token budgets for a model of this size. Larger models get proportionally less.
_PARAMETERS = 135e6
_TRAINING_TOKENS = 8_000
"""Per hospital and round."""
_HELDOUT_TOKENS = 3_000
"""Per hospital; each voter evaluates five adapters on them."""
_TEST_TOKENS = 20_000
_MAX_STEPS, MAX_BATCH_SIZE = 10, 16
_HELDOUT_RECORDS, _TEST_RECORDS = (4, 64), (20, 300)
"""Minimum and maximum."""


@dataclass(frozen=True)
class Workload:
    """Training steps, batch size and held-out records per hospital, and the size of the test set."""

    steps: int
    batch_size: int
    heldout_records: int
    test_records: int

    @classmethod
    def for_laptop(cls, parameters: int, record_tokens: float, passes_per_record: int) -> "Workload":
        """Choose training steps, batch size and evaluation set sizes that a laptop's CPU can handle.

        They follow from fixed token budgets, which shrink for models above 135 million parameters.

        Args:
            parameters: The base model's parameter count.
            record_tokens: The mean length of a record, in tokens.
            passes_per_record: The forward passes needed to evaluate one record.
        """
        records_per_token = min(1.0, _PARAMETERS / parameters) / record_tokens
        trained_records = max(1, int(_TRAINING_TOKENS * records_per_token))
        steps = min(_MAX_STEPS, trained_records)
        heldout, test = (
            min(maximum, max(minimum, int(tokens * records_per_token / passes_per_record)))
            for tokens, (minimum, maximum) in (
                (_HELDOUT_TOKENS, _HELDOUT_RECORDS),
                (_TEST_TOKENS, _TEST_RECORDS),
            )
        )
        return cls(steps, min(MAX_BATCH_SIZE, trained_records // steps), heldout, test)


def partition(strata_N: NDArray[np.int64], workload: Workload, seed: int) -> dict[str, NDArray[np.int64]]:
    """Partition records into a test set and each hospital's training and held-out sets.

    The split is not IID: each network gets mostly one contiguous range of the strata. With at least
    ``MIN_RECORDS`` records, no file is empty.

    Args:
        strata_N: Each record's stratum, such as its label.
        workload: Limits the sizes of the held-out and test sets.
        seed: Seeds the shuffle.

    Returns:
        The indices of each file's records, by the file's path relative to the data folder.
    """
    order_N = np.random.RandomState(seed).permutation(len(strata_N))

    def by_stratum(indices_R: NDArray[np.int64]) -> NDArray[np.int64]:
        return indices_R[np.argsort(strata_N[indices_R], kind="stable")]

    test, rest = _split_evenly(by_stratum(order_N), min(workload.test_records, len(order_N) // 6))
    is_own = np.arange(len(rest)) % 10 < _SPECIALTY_TENTHS
    own, shared = np.array_split(rest[is_own], len(NETWORK_NAMES)), rest[~is_own]
    files = {"test.jsonl": test}
    for number, network in enumerate(NETWORK_NAMES):
        of_network = by_stratum(np.concatenate([own[number], shared[number :: len(NETWORK_NAMES)]]))
        for hospital in range(HOSPITALS_PER_NETWORK):
            records = of_network[hospital::HOSPITALS_PER_NETWORK]
            heldout, train = _split_evenly(records, min(workload.heldout_records, len(records) // 5))
            folder = f"{network}/hospital-{hospital + 1}"
            files |= {f"{folder}/{TRAINING_FILE}": train, f"{folder}/{HELDOUT_FILE}": heldout}
    return files


def _split_evenly(indices_R: NDArray[np.int64], count: int) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
    """Split the indices into ``count`` evenly spaced ones and the rest."""
    is_picked = np.zeros(len(indices_R), dtype=np.bool_)
    is_picked[(2 * np.arange(count) + 1) * len(indices_R) // (2 * count)] = True
    return indices_R[is_picked], indices_R[~is_picked]
