"""Times our aggregation rules against Flower's strategies on the same 16 adapters of 33.5 MB.

For Flower, this times ``aggregate_train`` on replies as a ServerApp receives them, with equal example counts.
For us, it times ``aggregate`` on in-memory arrays. Both produce a new adapter.
"""

import logging
import tracemalloc
from collections.abc import Callable

import numpy as np
from flwr.app import Array, ArrayRecord, Message, Metadata, MetricRecord, RecordDict
from flwr.serverapp.strategy import FedAvg, FedMedian, FedTrimmedAvg, Krum

from contracts.adapter.manifest import FloatArray
from contracts.aggregation import Contribution, aggregate
from contracts.aggregation import spec as rules
from contracts.aggregation.spec import AggregationRule
from tests.bench._adapters import ADAPTERS, adapter
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.bench._timing import BestTime, min_times

FAST_REPETITIONS = 1 if TINY else 15
SLOW_REPETITIONS = 1 if TINY else 2
BYZANTINE = 1
TRIM = 3
CUT_FRACTION = 0.2
"""int(0.2 · 16) = 3 on each side, flwr's default."""
MEGABYTE = 1_000_000

ALL_RULES: tuple[AggregationRule, ...] = (
    rules.Mean(rule="mean"),
    rules.WeightedMean(rule="weighted_mean"),
    rules.CoordinateMedian(rule="coordinate_median"),
    rules.TrimmedMean(rule="trimmed_mean", trim=TRIM),
    rules.NormClippedMean(rule="norm_clipped_mean", max_norm_millionths=1_000_000),
    rules.Krum(rule="krum", byzantine=BYZANTINE),
    rules.MultiKrum(rule="multi_krum", byzantine=BYZANTINE, keep=4),
    rules.GeometricMedian(rule="geometric_median", iterations=2, smoothing_millionths=1),
)


def run() -> list[Row]:
    """Return the rows of ``aggregation``."""
    logging.getLogger("flwr").setLevel(logging.ERROR)
    contributions = [Contribution(f"0x{n + 1:040x}", f"digest {n}", adapter(n)) for n in range(ADAPTERS)]
    arrays = [{name: Array(tensor) for name, tensor in each.tensors.items()} for each in contributions]
    copies = [{name: tensor.copy() for name, tensor in each.tensors.items()} for each in contributions]
    mean, _, median, trimmed, _, krum, _, _ = (bind_rule(rule, contributions) for rule in ALL_RULES)
    fast = min_times(
        {
            "mean": mean,
            "copy": lambda: [tensor.copy() for each in contributions for tensor in each.tensors.values()],
            "overwrite": lambda: overwrite(contributions, copies),
            "FedAvg": lambda: run_flwr(FedAvg(), arrays),
        },
        FAST_REPETITIONS,
    )
    slow = min_times(
        {
            "median": median,
            "FedMedian": lambda: run_flwr(FedMedian(), arrays),
            "trimmed": trimmed,
            "FedTrimmedAvg": lambda: run_flwr(FedTrimmedAvg(beta=CUT_FRACTION), arrays),
            "krum": krum,
            "Krum": lambda: run_flwr(Krum(num_malicious_nodes=BYZANTINE), arrays),
        },
        SLOW_REPETITIONS,
    )
    times = fast | slow
    strict = times["mean"].wall_s / times["overwrite"].wall_s
    overwrite_note = f"; ratio to copying into preallocated arrays: {strict:.2f}"
    return [
        ratio("aggregation.mean.vs_flwr", times, "mean", "FedAvg", 1.0, FAST_REPETITIONS),
        ratio("aggregation.mean.vs_copy", times, "mean", "copy", 3.0, FAST_REPETITIONS, overwrite_note),
        ratio("aggregation.median.vs_flwr", times, "median", "FedMedian", 1 / 8, SLOW_REPETITIONS),
        ratio("aggregation.trimmed.vs_flwr", times, "trimmed", "FedTrimmedAvg", 1 / 8, SLOW_REPETITIONS),
        ratio("aggregation.krum.vs_flwr", times, "krum", "Krum", 1 / 3, SLOW_REPETITIONS),
        extra_memory(contributions),
    ]


def overwrite(contributions: list[Contribution], copies: list[dict[str, FloatArray]]) -> None:
    """Copy all input tensors into preallocated arrays."""
    for each, target in zip(contributions, copies, strict=True):
        for name, tensor in each.tensors.items():
            np.copyto(target[name], tensor)


def bind_rule(rule: AggregationRule, contributions: list[Contribution]) -> Callable[[], object]:
    """Return a function that applies the rule to the contributions."""
    return lambda: aggregate(rule, contributions, parent=contributions[0].tensors)


def run_flwr(strategy: FedAvg, arrays: list[dict[str, Array]]) -> object:
    """Run a Flower strategy on fresh replies, because some strategies empty the records they get."""
    replies = [
        Message(
            metadata=Metadata(
                run_id=1,
                message_id=str(node),
                src_node_id=node,
                dst_node_id=0,
                reply_to_message_id="",
                group_id="",
                created_at=0.0,
                ttl=1.0,
                message_type="train",
            ),
            content=RecordDict(
                {
                    "arrays": ArrayRecord(dict(each)),
                    "metrics": MetricRecord({strategy.weighted_by_key: 100}),
                }
            ),
        )
        for node, each in enumerate(arrays)
    ]
    return strategy.aggregate_train(1, replies)


def ratio(
    name: str,
    times: dict[str, BestTime],
    our: str,
    their: str,
    target: float,
    repetitions: int,
    note: str = "",
) -> Row:
    """Return a row with our wall time divided by the baseline's."""
    how = f"{our} {times[our]}, {their} {times[their]}; wall times, best of {repetitions} interleaved{note}"
    return Row.at_most(name, times[our].wall_s / times[their].wall_s, "ratio", target, how)


def extra_memory(contributions: list[Contribution]) -> Row:
    """Return a row with the highest peak allocation of any rule, including its result."""
    peaks_bytes = {}
    for rule in ALL_RULES:
        tracemalloc.start()
        aggregate(rule, contributions, parent=contributions[0].tensors)
        peaks_bytes[rule.rule] = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
    worst = max(peaks_bytes, key=lambda name: peaks_bytes[name])
    result_bytes = sum(np.asarray(tensor).nbytes for tensor in contributions[0].tensors.values())
    how = (
        f"peak of allocations (tracemalloc) of {worst}, the worst of {len(peaks_bytes)} rules; "
        f"{result_bytes / MEGABYTE:.1f} MB of it is the result"
    )
    return Row.at_most("aggregation.extra_memory_mb", peaks_bytes[worst] / MEGABYTE, "MB", 200, how)
