"""Who gets which records of people's own file, and how many, so that a laptop can do a round of the demo.

Model and records are whatever they are; how much is learnt and measured is bounded, and takes about as long
as in the demo.

Shapes: N records, R of them somewhere.
"""

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from deploy.demo.profile import HOSPITALS_PER_NETWORK, NETWORK_NAMES
from tier_local.training.records import HELDOUT_FILE, TRAINING_FILE

MIN_RECORDS = 100
_SPECIALTY_TENTHS = 7
"""So many tenths of a network's records are from its own part of the strata, the rest from all."""

# What fits a laptop, of a model with as many parameters as the demo's. Larger ones get less.
_PARAMETERS = 135e6
_TRAINING_TOKENS = 8_000
"""By a hospital in a round."""
_HELDOUT_TOKENS = 3_000
"""Of a hospital; each voter measures five adapters on them."""
_TEST_TOKENS = 20_000
_MAX_STEPS, MAX_BATCH_SIZE = 10, 16
_HELDOUT_RECORDS, _TEST_RECORDS = (4, 64), (20, 300)
"""At least and at most."""


@dataclass(frozen=True)
class Workload:
    """How much is learnt by a hospital in a round, held out by it, and tested on."""

    steps: int
    batch_size: int
    heldout_records: int
    test_records: int

    @classmethod
    def for_laptop(cls, parameters: int, record_tokens: float, passes_per_record: int) -> "Workload":
        """What a laptop can do; ``passes_per_record`` is how often a record is read to measure it."""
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
    """The places (R) of the records in each file, by its name below the folder of all data.

    Networks differ as the strata do: each has a part of its own of the records in the order of their
    strata, and some from everywhere. No file has less than one record if there are ``MIN_RECORDS``.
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
    """So many of the places, at even distances, and the rest."""
    is_picked = np.zeros(len(indices_R), dtype=np.bool_)
    is_picked[(2 * np.arange(count) + 1) * len(indices_R) // (2 * count)] = True
    return indices_R[is_picked], indices_R[~is_picked]
