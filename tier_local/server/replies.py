"""Fetching and validation of the sites' replies on the network's server.

Adapters stay on disk. Aggregation reads them in slices, which keeps the server's memory small.
"""

import os
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, TypeVar

import numpy as np

from contracts.adapter.manifest import FloatArray, Manifest, Tensors
from contracts.adapter.slices import LazyTensors
from contracts.api.rounds import VoterMetric
from contracts.api.statistics import DatasetStatistics
from contracts.job import Job
from contracts.task.data import get_strata
from contracts.task.label_correction import LabelMix
from contracts.validation.statistics import CohortStatistics
from tier_local.aggregation.masked_sums import count_upload_bytes
from tier_local.aggregation.swarm import count_update_bytes
from tier_local.common.errors import JobFailedError
from tier_local.compression import require_delta_format
from tier_local.learning.training.scoring import StratumSums
from tier_local.messages import (
    AcceptanceReply,
    AverageReply,
    FileReference,
    LabelMixReply,
    MaskedPart,
    MaskedValuesReply,
    MaskingKeyReply,
    MaskSeedReply,
    NoisyVoteReply,
    Reply,
    StatisticsReply,
    TrainingMetrics,
    UpdateReply,
    ValidationReply,
    VoteReply,
)
from tier_local.privacy.keys import SignedKey
from tier_local.privacy.loss_changes import LossChanges
from tier_local.transfers import FileSource, fetch_file

VoteSums = Mapping[str, StratumSums]
"""Sums of held-out losses, by adapter name."""
_Expected = TypeVar("_Expected", bound=Reply)
_CHUNK_BYTES = 1 << 20


class StoredAdapter(LazyTensors):
    """An adapter in its canonical file, validated on construction and read on demand.

    Args:
        file: The open file. This object takes ownership of it.
        manifest: The expected tensor names, shapes and dtypes.

    Raises:
        ProtocolError: The file does not match the manifest; see `Manifest.check_file`.
    """

    def __init__(self, file: BinaryIO, manifest: Manifest) -> None:
        super().__init__(manifest.layouts)
        self._file = file
        self._starts_bytes = {tensor.name: start for tensor, start in manifest.offsets()}
        size_bytes = file.seek(0, os.SEEK_END)
        file.seek(0)
        manifest.check_file(size_bytes, iter(lambda: file.read(_CHUNK_BYTES), b""))

    def read_values(self, name: str, start: int, stop: int) -> FloatArray:
        """Read a range of a flattened tensor from the file.

        Args:
            name: The tensor's name.
            start: The first index.
            stop: The index after the last.
        """
        dtype = self.layouts[name].dtype
        offset_bytes = self._starts_bytes[name] + start * dtype.itemsize
        return np.frombuffer(
            os.pread(self._file.fileno(), (stop - start) * dtype.itemsize, offset_bytes), dtype
        )


@dataclass(frozen=True)
class ReplyReader:
    """Checks that a reply is the expected one for a job, and downloads its file into `folder`.

    Its methods raise `JobFailedError` or `ProtocolError` for an invalid reply or a failed download.
    """

    job: Job
    files: FileSource
    folder: Path

    def read_acceptance(self, reply: Reply) -> AcceptanceReply:
        """Return a site's statement that it would do the job."""
        return _expect(AcceptanceReply, reply)

    def read_update(self, reply: Reply) -> tuple[TrainingMetrics, Tensors]:
        """Return a site's metrics, and its adapter or gradient."""
        update = _expect(UpdateReply, reply)
        return update, self._fetch_adapter(update.adapter)

    def read_compressed_update(self, reply: Reply, start: Tensors) -> tuple[TrainingMetrics, Tensors]:
        """Return a site's metrics, and the adapter whose quantized difference to `start` it has sent."""
        update, file_format = _expect(UpdateReply, reply), require_delta_format(self.job.spec)
        delta = fetch_file(self.files, update.adapter, file_format.file_bytes, self.folder)
        return update, file_format.decode(start, delta)

    def read_vote(self, reply: Reply) -> VoteSums:
        """Return a site's loss sums for exactly the job's adapters and the task's strata."""
        sums, strata = _expect(VoteReply, reply).sums, len(get_strata(self.job.spec.data))
        if sums.keys() != self.job.evaluated_adapters:
            raise JobFailedError("the reply's loss sums do not match the job's adapters")
        vote = {name: each.to_stratum_sums(strata) for name, each in sums.items()}
        # An unlimited sum would defeat the cap on a site's weight.
        if not all(each.is_possible for each in vote.values()):
            raise JobFailedError("the reply has a loss sum that its number of records cannot have")
        return vote

    def read_label_mix(self, reply: Reply) -> LabelMix:
        """Return a site's frequencies for exactly the task's labels."""
        mix = _expect(LabelMixReply, reply).mix
        if {len(mix.observed), len(mix.predicted)} != {len(get_strata(self.job.spec.data))}:
            raise JobFailedError("the reply's frequencies do not match the task's labels")
        return mix

    def read_loss_changes(self, reply: Reply) -> LossChanges:
        """Return a site's noisy sums for exactly the job's candidates."""
        found = _expect(NoisyVoteReply, reply).changes
        if found is None or found.sums.keys() != self.job.candidates.keys():
            raise JobFailedError("the reply's sums do not match the job's adapters")
        return found

    def read_noisy_metric(self, reply: Reply) -> CohortStatistics:
        """Return a site's noisy sums for the metric of the job's aggregate."""
        if (found := _expect(NoisyVoteReply, reply).metric) is None:
            raise JobFailedError("the reply has no metric")
        return found

    def read_probe_vote(self, reply: Reply) -> tuple[VoteSums, VoterMetric | None]:
        """Return a site's loss sums on the probe records, and the aggregate's metric on them."""
        return self.read_vote(reply), _expect(VoteReply, reply).probe_metric

    def read_statistics(self, reply: Reply) -> DatasetStatistics:
        """Return the counts of a single site's records."""
        counts = _expect(StatisticsReply, reply).statistics
        if counts.sites != 1 or counts.labels.keys() - set(get_strata(self.job.spec.data)):
            raise JobFailedError("the reply has no statistics for this task")
        return counts

    def read_validation(self, reply: Reply) -> ValidationReply:
        """Return a single site's results, for exactly the task's subgroups."""
        found = (validation := _expect(ValidationReply, reply)).statistics
        groups, expected = (
            {column: set(names) for column, names in each.items()}
            for each in (found.subgroups, self.job.spec.data.list_subgroups())
        )
        if not found.external_sites <= found.sites == 1 or groups != expected:
            raise JobFailedError("the reply has no validation for this task")
        return validation

    def read_swarm_key(self, reply: Reply) -> SignedKey:
        """Return the key with which a swarm's member accepted the job."""
        if (key := self.read_acceptance(reply).key) is None:
            raise JobFailedError("the reply has no key for the swarm")
        return key

    def read_encrypted_update(self, reply: Reply) -> tuple[TrainingMetrics, memoryview]:
        """Return a site's metrics, and its update for a swarm's aggregator."""
        update = _expect(UpdateReply, reply)
        return update, fetch_file(self.files, update.adapter, count_update_bytes(self.job.spec), self.folder)

    def read_average(self, reply: Reply) -> Tensors:
        """Return the adapter that a swarm's aggregator computed."""
        return self._fetch_adapter(_expect(AverageReply, reply).adapter)

    def read_masking_key(self, reply: Reply) -> MaskingKeyReply:
        """Return what a site sends in place of a result that it will mask."""
        key, layouts = _expect(MaskingKeyReply, reply), self.job.spec.manifest.layouts
        if any(
            name not in layouts or layouts[name].shape[:1] != (len(each),) for name, each in key.shift.items()
        ):
            raise JobFailedError("the reply's shift does not fit the task's adapter")
        return key

    def read_masked_values(self, reply: Reply, part: MaskedPart) -> tuple[str, memoryview]:
        """Return a site's signature on the cohort, and its masked term of one sum."""
        masked, size_bytes = _expect(MaskedValuesReply, reply), count_upload_bytes(self.job, part)
        return masked.cohort_signature, fetch_file(self.files, masked.values, size_bytes, self.folder)

    def read_mask_seed(self, reply: Reply) -> str:
        """Return the seed of a site's self mask."""
        return _expect(MaskSeedReply, reply).seed

    def _fetch_adapter(self, reference: FileReference) -> StoredAdapter:
        file = tempfile.TemporaryFile(dir=self.folder)  # noqa: SIM115 # owned by the StoredAdapter
        self.files.fetch(reference, file, self.job.spec.manifest.file_bytes)
        return StoredAdapter(file, self.job.spec.manifest)


def _expect(expected: type[_Expected], reply: Reply) -> _Expected:
    if not isinstance(reply, expected):
        raise JobFailedError(f"the site sent {type(reply).__name__} instead of {expected.__name__}")
    return reply
