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
_OWN_TENTHS = 7
"""So many tenths of a network's records are from its own part of the strata, the rest from all."""

# What fits a laptop, of a model with as many parameters as the demo's. Larger ones get less.
_PARAMETERS = 135e6
_LEARNT_TOKENS = 8_000
"""By a hospital in a round."""
_HELDOUT_TOKENS = 3_000
"""Of a hospital; each voter measures five adapters on them."""
_TEST_TOKENS = 20_000
_MAX_STEPS, MAX_BATCH_SIZE = 10, 16
_HELDOUT_RECORDS, _TEST_RECORDS = (4, 64), (20, 300)
"""At least and at most."""


@dataclass(frozen=True)
class Sizes:
    """How much is learnt by a hospital in a round, held out by it, and tested on."""

    steps: int
    batch_size: int
    heldout_records: int
    test_records: int

    @classmethod
    def fitting(cls, parameters: int, record_tokens: float, rows_measured: int) -> "Sizes":
        """What a laptop can do; ``rows_measured`` is how often a record is read to measure it."""
        records_per_token = min(1.0, _PARAMETERS / parameters) / record_tokens
        learnt = max(1, int(_LEARNT_TOKENS * records_per_token))
        steps = min(_MAX_STEPS, learnt)
        heldout, test = (
            min(most, max(least, int(tokens * records_per_token / rows_measured)))
            for tokens, (least, most) in (
                (_HELDOUT_TOKENS, _HELDOUT_RECORDS),
                (_TEST_TOKENS, _TEST_RECORDS),
            )
        )
        return cls(steps, min(MAX_BATCH_SIZE, learnt // steps), heldout, test)


def deal(strata_N: NDArray[np.int64], sizes: Sizes, seed: int) -> dict[str, NDArray[np.int64]]:
    """The places (R) of the records in each file, by its name below the folder of all data.

    Networks differ as the strata do: each has a part of its own of the records in the order of their
    strata, and some from everywhere. No file has less than one record if there are ``MIN_RECORDS``.
    """
    order_N = np.random.RandomState(seed).permutation(len(strata_N))

    def by_stratum(places_R: NDArray[np.int64]) -> NDArray[np.int64]:
        return places_R[np.argsort(strata_N[places_R], kind="stable")]

    test, rest = _spread(by_stratum(order_N), min(sizes.test_records, len(order_N) // 6))
    is_own = np.arange(len(rest)) % 10 < _OWN_TENTHS
    own, shared = np.array_split(rest[is_own], len(NETWORK_NAMES)), rest[~is_own]
    files = {"test.jsonl": test}
    for number, network in enumerate(NETWORK_NAMES):
        of_network = by_stratum(np.concatenate([own[number], shared[number :: len(NETWORK_NAMES)]]))
        for hospital in range(HOSPITALS_PER_NETWORK):
            records = of_network[hospital::HOSPITALS_PER_NETWORK]
            heldout, train = _spread(records, min(sizes.heldout_records, len(records) // 5))
            folder = f"{network}/hospital-{hospital + 1}"
            files |= {f"{folder}/{TRAINING_FILE}": train, f"{folder}/{HELDOUT_FILE}": heldout}
    return files


def _spread(places_R: NDArray[np.int64], picked: int) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
    """So many of the places, at even distances, and the rest."""
    is_picked = np.zeros(len(places_R), dtype=np.bool_)
    is_picked[(2 * np.arange(picked) + 1) * len(places_R) // (2 * picked)] = True
    return places_R[is_picked], places_R[~is_picked]
