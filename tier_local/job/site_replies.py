"""The sites' answers on the network's server: announced in messages; adapters are fetched and kept on disk.

The fold reads one tensor after the other: what the server holds of an answer is a tensor.
"""

import os
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, BinaryIO, cast

import numpy as np

from contracts.adapter.manifest import FloatArray, Manifest, Tensors
from contracts.aggregation.mean import mean
from contracts.aggregation.refit import refit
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
    """An adapter in its canonical file, read one tensor at a time."""

    def __init__(self, file: BinaryIO, manifest: Manifest) -> None:
        """The file is this object's.

        Raises:
            InvalidAdapterError, NotSafetensorsError, NonCanonicalFileError: as ``Manifest.decode``.
        """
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
            # Says what is wrong.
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
    """What a site answered, its adapter from the server's disk; ``meta`` may say why it could not."""

    meta: Mapping[str, Any]
    reply: Reply = field(default_factory=Reply)
    adapter: StoredAdapter | None = None
    sums: Mapping[str, StratumSums] = field(default_factory=dict)


def fetch_reply(
    meta: Mapping[str, Any], job: JobFile, spec: TaskSpec, work: Path, transport: FileTransport
) -> FetchedReply:
    """The whole answer to a message with this metadata.

    An adapter lies in the folder ``work``, without a name. A site whose answer is not what the job asks for,
    or whose adapter does not come, has failed.

    Raises:
        OSError: this server's disk has no room.
    """
    try:
        if decode_failure(meta) is not None:
            decode_refusal_rule(meta)
            return FetchedReply(meta)
        reply = decode_reply(meta)
        if job.kind == "evaluate":
            return FetchedReply(meta, reply, sums=_validated_sums(reply, job, spec))
        if reply.adapter is None:
            raise JobFailedError("there is no adapter in the answer")
        file = tempfile.TemporaryFile(dir=work)  # noqa: SIM115 # the adapter's
        transport.fetch(reply.adapter, file, spec.manifest.file_bytes)
        return FetchedReply(meta, reply, adapter=StoredAdapter(file, spec.manifest))
    except (JobFailedError, ProtocolError) as error:
        return FetchedReply(encode_failure(JobFailedError(str(error))))


def _validated_sums(reply: Reply, job: JobFile, spec: TaskSpec) -> dict[str, StratumSums]:
    if reply.sums.keys() != job.adapters.keys():
        raise JobFailedError("the answer does not have the sums of the job's adapters")
    return {name: sums.to_stratum_sums(len(get_strata(spec.data))) for name, sums in reply.sums.items()}


def write_mean(adapters: Sequence[Tensors], spec: TaskSpec, parent: Tensors, into: BinaryIO) -> None:
    """Write the canonical file of the mean, in the space of the task's rule, one tensor or module at a time.

    Raises:
        NonFiniteError: the mean holds NaN or an infinity.
    """
    tensors: Iterator[tuple[str, FloatArray]]
    if spec.aggregation.space == "factors":
        tensors = (mean([{name: adapter[name]} for adapter in adapters]).popitem() for name in sorted(parent))
    else:
        tensors = refit(adapters, [1 / len(adapters)] * len(adapters), parent)
    into.writelines(spec.manifest.iter_chunks_lazily(lambda _: next(tensors)[1]))
