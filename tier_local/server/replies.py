"""Fetching and validation of the sites' replies on the network's server.

Adapters stay on disk. Aggregation reads them in slices, which keeps the server's memory small.
"""

import os
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, BinaryIO, Literal

import numpy as np

from contracts.adapter.manifest import FloatArray, Manifest
from contracts.adapter.slices import LazyTensors
from contracts.errors import ProtocolError
from contracts.job import Job
from contracts.task import TaskSpec
from contracts.task.data import get_strata
from tier_local.aggregation.masked_sums import count_upload_bytes
from tier_local.errors import JobFailedError
from tier_local.messages import (
    MaskedPart,
    Reply,
    decode_failure,
    decode_refusal_rule,
    decode_reply,
    encode_failure,
)
from tier_local.site.swarm import count_update_bytes
from tier_local.training.scoring import StratumSums
from tier_local.transfers import FileTransport, fetch_file

ReplyKind = Literal["precheck", "work", "average", MaskedPart, "seed"]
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
class FetchedReply:
    """A site's reply with its adapter or loss sums. If the site failed, `meta` holds the failure."""

    meta: Mapping[str, Any]
    reply: Reply = field(default_factory=Reply)
    adapter: StoredAdapter | None = None
    sums: Mapping[str, StratumSums] = field(default_factory=dict)
    encrypted_update: memoryview | None = None
    """In a swarm or with secure aggregation, this takes the place of `adapter`."""


def fetch_reply(
    meta: Mapping[str, Any],
    job: Job,
    spec: TaskSpec,
    work: Path,
    transport: FileTransport,
    kind: ReplyKind = "work",
) -> FetchedReply:
    """Validate a hospital's reply to a training or evaluation job, and download its adapter, if any.

    An invalid reply or a failed download is returned as a failure of that site.

    Args:
        meta: The metadata of the site's message.
        job: The job that it replies to.
        spec: The task, which defines the expected tensors and the record categories to report losses for.
        work: The folder for the adapter's unnamed temporary file.
        transport: Downloads the adapter.
        kind: What the site was asked for.

    Raises:
        OSError: The server's disk is full.
    """
    try:
        if decode_failure(meta) is not None:
            decode_refusal_rule(meta)
            return FetchedReply(meta)
        reply = decode_reply(meta)
        if kind == "precheck":
            return FetchedReply(meta)
        if spec.training.secure_aggregation and job.kind != "statistics":
            return FetchedReply(
                meta, reply, encrypted_update=_fetch_masked(reply, job, spec, work, transport, kind)
            )
        if job.kind == "evaluate":
            return FetchedReply(meta, reply, sums=_validated_sums(reply, job, spec))
        if job.kind == "statistics":
            counts = reply.statistics
            if counts is None or counts.sites != 1 or counts.labels.keys() - set(get_strata(spec.data)):
                raise JobFailedError("the reply has no statistics for this task")
            return FetchedReply(meta, reply)
        if reply.adapter is None:
            raise JobFailedError("the reply has no adapter")
        if spec.training.workflow == "swarm" and kind == "work":
            update = fetch_file(transport, reply.adapter, count_update_bytes(spec), work)
            return FetchedReply(meta, reply, encrypted_update=update)
        file = tempfile.TemporaryFile(dir=work)  # noqa: SIM115 # owned by the StoredAdapter
        transport.fetch(reply.adapter, file, spec.manifest.file_bytes)
        return FetchedReply(meta, reply, adapter=StoredAdapter(file, spec.manifest))
    except (JobFailedError, ProtocolError) as error:
        return FetchedReply(encode_failure(JobFailedError(str(error))))


def _fetch_masked(
    reply: Reply, job: Job, spec: TaskSpec, work: Path, transport: FileTransport, kind: ReplyKind
) -> memoryview | None:
    """Validate a message of secure aggregation, and download its masked values if it has any."""
    match kind:
        case "work" if reply.masking_key:
            return None
        case "seed" if reply.self_mask_seed:
            return None
        case "update" | "lora_A" | "lora_B" | "vote" if reply.adapter and reply.cohort_signature:
            return fetch_file(transport, reply.adapter, count_upload_bytes(spec, job, kind), work)
    raise JobFailedError("the reply lacks its part of secure aggregation")


def _validated_sums(reply: Reply, job: Job, spec: TaskSpec) -> dict[str, StratumSums]:
    if reply.sums.keys() != job.evaluated_adapters:
        raise JobFailedError("the reply's loss sums do not match the job's adapters")
    return {name: sums.to_stratum_sums(len(get_strata(spec.data))) for name, sums in reply.sums.items()}
