"""Traffic between a server and its sites: file format, bytes per round, and the limit on inner rounds."""

from contracts.adapter.delta_file import DeltaFormat
from contracts.adapter.manifest import Manifest
from contracts.task.compatibility import Feature
from contracts.task.compression import QuantizedDelta
from contracts.task.proposal import get_proposal_format
from contracts.task.spec import TaskSpec

BYTES_PER_STEP = 1_000_000
"""Traffic budget per training step. At 100 Mbit/s it takes 0.08 s, a fifth of a 0.4 s step."""


def compresses_inner_rounds(spec: TaskSpec) -> bool:
    """Return whether a task's `compression` also applies between a network's server and its sites.

    It does where the server averages adapters that it can read and that have no privacy noise.
    """
    training = spec.training
    is_plain_fedavg = training.workflow == "fedavg" and not (
        training.gradient_averaging or training.secure_aggregation or spec.has_noisy_updates
    )
    return is_plain_fedavg and isinstance(spec.compression, QuantizedDelta)


def get_inner_format(spec: TaskSpec) -> Manifest | DeltaFormat:
    """Return the format of a site's update, and of the average that the next inner round starts from."""
    if not compresses_inner_rounds(spec):
        return spec.manifest
    assert isinstance(spec.compression, QuantizedDelta)
    # Error feedback needs a code that keeps most of any input, and a residual has no principal axes.
    return DeltaFormat(spec.manifest, spec.compression.bits, uses_axes=False)


def select_stepped_tensors(spec: TaskSpec) -> Manifest | None:
    """Return the tensors that the server's optimizer changes, if it leaves A frozen; otherwise None.

    After a round's first step, the server sends only these.
    """
    if not (spec.training.gradient_averaging and spec.features[Feature.FREEZE_A]):
        return None
    tensors = (each for each in spec.manifest.tensors if not each.name.endswith(".lora_A.weight"))
    return Manifest(tensors=tuple(tensors))


def count_hospital_bytes(spec: TaskSpec, proposals: int) -> int:
    """Count the bytes of a FedAvg round on the link of a hospital that trains, and votes on `proposals`.

    Where all hospitals vote, each has computed the parent in the last vote, and downloads it only in round 1.
    """
    training_bytes = spec.training.max_inner_rounds * _count_inner_round_bytes(spec)
    if stepped := select_stepped_tensors(spec):
        training_bytes += spec.manifest.file_bytes - stepped.file_bytes
    if spec.votes_on_patients:
        training_bytes -= get_inner_format(spec).file_bytes
    return training_bytes + (proposals * get_proposal_format(spec).file_bytes if spec.has_scores else 0)


def limit_inner_rounds(spec: TaskSpec, records: int) -> int:
    """Lower a task's inner rounds until they cost at most flat FedAvg's bytes plus `BYTES_PER_STEP` a step.

    Args:
        spec: The task, with its adapter's manifest.
        records: The training records of a typical hospital.
    """
    budget_bytes = 2 * spec.manifest.file_bytes + BYTES_PER_STEP * spec.training.count_steps(records)
    return max(1, min(spec.training.inner_rounds, budget_bytes // _count_inner_round_bytes(spec)))


def _count_inner_round_bytes(spec: TaskSpec) -> int:
    if stepped := select_stepped_tensors(spec):
        masked_bytes = sum(each.size_bytes for each in stepped.tensors)
        return stepped.file_bytes + (masked_bytes if spec.masks_updates else spec.manifest.file_bytes)
    # To mask its term of a refitted A, a site also downloads the sum of the B factors.
    has_two_sums = spec.training.secure_aggregation and spec.aggregation.space == "updates"
    return (3 if has_two_sums else 2) * get_inner_format(spec).file_bytes
