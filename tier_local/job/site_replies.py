"""Fetching and validation of the sites' replies on the network's server.

Adapters stay on disk. Aggregation reads them one tensor at a time, which keeps the server's memory small.
"""

import os
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, BinaryIO, cast

import numpy as np

from contracts.adapter.manifest import FloatArray, Manifest
from contracts.errors import ProtocolError
from contracts.task import TaskSpec
from contracts.task.data import get_strata
from tier_local.errors import JobFailedError
from tier_local.job.exchange import (
    JobFile,
    Reply,
    decode_failure,
    decode_refusal_rule,
    decode_reply,
    encode_failure,
)
from tier_local.job.transfers import FileTransport
from tier_local.training.scoring import StratumSums


class StoredAdapter(Mapping[str, FloatArray]):
    """An adapter in its canonical file, validated on construction and read one tensor at a time.

    Args:
        file: The open file. This object takes ownership of it.
        manifest: The expected tensor names, shapes and dtypes.

    Raises:
        ProtocolError: The file does not match the manifest; see `Manifest.decode`.
    """

    def __init__(self, file: BinaryIO, manifest: Manifest) -> None:
        self._file = file
        self._specs = {tensor.name: tensor for tensor in manifest.tensors}
        self._starts_bytes: dict[str, int] = {}
        head = manifest.file_header()
        end = len(head)
        for tensor in manifest.tensors:
            self._starts_bytes[tensor.name] = end
            end += tensor.size_bytes
        if os.fstat(file.fileno()).st_size != end or os.pread(file.fileno(), len(head), 0) != head:
            file.seek(0)
            # Raises an error that names the mismatch.
            manifest.decode(file.read())
        manifest.check(self)

    def __getitem__(self, name: str) -> FloatArray:
        spec = self._specs[name]
        data = os.pread(self._file.fileno(), spec.size_bytes, self._starts_bytes[name])
        return cast(FloatArray, np.frombuffer(data, dtype=spec.numpy_dtype).reshape(spec.shape))

    def __iter__(self) -> Iterator[str]:
        return iter(self._specs)

    def __len__(self) -> int:
        return len(self._specs)


@dataclass(frozen=True)
class FetchedReply:
    """A site's reply with its adapter or loss sums. If the site failed, `meta` holds the failure."""

    meta: Mapping[str, Any]
    reply: Reply = field(default_factory=Reply)
    adapter: StoredAdapter | None = None
    sums: Mapping[str, StratumSums] = field(default_factory=dict)


def fetch_reply(
    meta: Mapping[str, Any], job: JobFile, spec: TaskSpec, work: Path, transport: FileTransport
) -> FetchedReply:
    """Validate a hospital's reply to a training or evaluation job, and download its adapter, if any.

    An invalid reply or a failed download is returned as a failure of that site.

    Args:
        meta: The metadata of the site's message.
        job: The job that it replies to.
        spec: The task, which defines the expected tensors and the record categories to report losses for.
        work: The folder for the adapter's unnamed temporary file.
        transport: Downloads the adapter.

    Raises:
        OSError: The server's disk is full.
    """
    try:
        if decode_failure(meta) is not None:
            decode_refusal_rule(meta)
            return FetchedReply(meta)
        reply = decode_reply(meta)
        if job.kind == "evaluate":
            return FetchedReply(meta, reply, sums=_validated_sums(reply, job, spec))
        if reply.adapter is None:
            raise JobFailedError("the reply has no adapter")
        file = tempfile.TemporaryFile(dir=work)  # noqa: SIM115 # owned by the StoredAdapter
        transport.fetch(reply.adapter, file, spec.manifest.file_bytes)
        return FetchedReply(meta, reply, adapter=StoredAdapter(file, spec.manifest))
    except (JobFailedError, ProtocolError) as error:
        return FetchedReply(encode_failure(JobFailedError(str(error))))


def _validated_sums(reply: Reply, job: JobFile, spec: TaskSpec) -> dict[str, StratumSums]:
    if reply.sums.keys() != job.adapters.keys():
        raise JobFailedError("the reply's loss sums do not match the job's adapters")
    return {name: sums.to_stratum_sums(len(get_strata(spec.data))) for name, sums in reply.sums.items()}
