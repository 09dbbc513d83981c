"""Writer for evidence bundles: a zip file with a task's artifacts, its chain data and the hub's audit log.

Entries are not compressed, so a reader never has to unpack more bytes than the file has.
"""

import io
import re
import zipfile
from collections.abc import Generator, Iterable
from contextlib import closing
from itertools import chain
from typing import Annotated, Any, Literal

from pydantic import BaseModel, ConfigDict, Field

from contracts.digests import Digest
from contracts.protocol.deployment import Deployment

MEDIA_TYPE = "application/zip"
README, INDEX, DEPLOYMENT, AUDIT_LOG = "README.txt", "index.json", "deployment.json", "audit.jsonl"
CHAIN = "chain.json"
ARTIFACT = re.compile(r"artifacts/([0-9a-f]{2})/\1[0-9a-f]{62}")

_README = """\
Evidence of task {task} of a Collegium consortium

Check it without the hub:

    collegium verify --bundle THIS-FILE.zip --task {task} --rpc-url https://YOUR-ENDPOINT \\
      --deployment deployment.json --signers signers.txt

The hub created this file, so it proves nothing by itself. The command checks it against the
chain. Choose the endpoint yourself. Get deployment.json and the accounts in signers.txt from
the council, not from the hub. Collegium's docs/how-to/validators.md explains the result.

If the chain is gone, pass --offline instead of --rpc-url. That checks the signatures and
recomputes the models, but cannot show that no event was left out.

chain.json       the consortium's events with their signatures, according to the hub
                 (absent if the hub has no RPC endpoint)
artifacts/       the task's spec, adapters, reports and models, each named by its SHA-256
                 (the spec is {spec})
audit.jsonl      the hub's complete audit log, for all tasks. It names users: share it with care
deployment.json  the chain and contracts according to the hub. It must equal your own copy
index.json       the progress of the task and the log, and the anchors according to the hub.
                 The command reads the anchors from the chain, not from here
"""

_Count = Annotated[int, Field(ge=0, lt=1 << 53)]


class _BundleModel(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid", from_attributes=True)


class ListedAnchor(_BundleModel):
    """An audit log epoch that the hub has closed. It may not be anchored on chain yet."""

    first: _Count
    last: _Count
    root: Digest


class Index(_BundleModel):
    """The hub's unverified summary of a bundle (``index.json``)."""

    format: Literal["collegium.evidence/1"] = "collegium.evidence/1"
    task: _Count
    spec_digest: Digest
    rounds_closed: _Count
    last_audit_row: _Count
    anchors: tuple[ListedAnchor, ...]


def artifact_name(digest: str) -> str:
    """Return the path at which a task's evidence bundle stores the artifact with this digest."""
    return f"artifacts/{digest[2:4]}/{digest[2:]}"


def stream_bundle(
    index: Index,
    deployment: Deployment,
    audit_log: Generator[bytes],
    artifacts: Iterable[tuple[str, Generator[bytes]]],
    snapshot: bytes | None = None,
) -> Generator[bytes]:
    """Yield the bytes of an evidence bundle, holding one chunk in memory at a time.

    Args:
        index: Written to ``index.json``.
        deployment: Written to ``deployment.json``.
        audit_log: Chunks of the audit log in JSON Lines format. Closed after use.
        artifacts: ``(digest, chunks)`` pairs. Each generator is closed after use.
        snapshot: Written to ``chain.json``, if given.
    """
    small = {
        README: _README.format(task=index.task, spec=index.spec_digest[2:]).encode(),
        INDEX: index.model_dump_json(indent=2).encode(),
        DEPLOYMENT: deployment.to_json(),
    }
    if snapshot is not None:
        small[CHAIN] = snapshot
    large = chain([(AUDIT_LOG, audit_log)], ((artifact_name(digest), data) for digest, data in artifacts))
    buffer = _WriteBuffer()
    with zipfile.ZipFile(buffer, "w") as bundle:
        for name, data in small.items():
            bundle.writestr(_entry(name), data)
        for name, chunks in large:
            with closing(chunks), bundle.open(_entry(name), "w", force_zip64=True) as file:
                for chunk in chunks:
                    file.write(chunk)
                    yield buffer.take()
    yield buffer.take()


def _entry(name: str) -> zipfile.ZipInfo:
    entry = zipfile.ZipInfo(name)
    entry.external_attr = 0o100644 << 16
    return entry


class _WriteBuffer(io.RawIOBase):
    """Non-seekable file that buffers writes until ``take`` drains them."""

    def __init__(self) -> None:
        self._chunks: list[bytes] = []

    def write(self, data: Any) -> int:
        self._chunks.append(bytes(data))
        return len(data)

    def take(self) -> bytes:
        chunks, self._chunks = self._chunks, []
        return b"".join(chunks)
