"""A task's evidence bundle: a zip of its artifacts and the hub's audit log. This writes it.

Nothing in it is compressed, so that a reader never gets more bytes than the file has. It holds no answers of
the chain: whoever checks it asks an endpoint of their own (ADR 0066).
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
ARTIFACT = re.compile(r"artifacts/([0-9a-f]{2})/\1[0-9a-f]{62}")

_README = """\
Evidence of task {task} of a Collegium consortium

Check it without the hub:

    collegium verify --bundle THIS-FILE.zip --task {task} --rpc-url https://YOUR-ENDPOINT \\
      --deployment deployment.json --signers signers.txt

The hub made this file, so it proves nothing alone. The command checks it against the chain.
Choose the endpoint yourself. Ask the council, not the hub, for deployment.json and for the
accounts in signers.txt. Collegium's docs/validators.md says what the result means.

artifacts/       the task's spec, adapters, reports and models, each named by its SHA-256
                 (the spec is {spec})
audit.jsonl      the hub's whole audit log, of all tasks. It names people: hand it on with care
deployment.json  the chain and the contracts, as the hub says. It must equal your own file
index.json       how far task and log were, and the log's anchors as the hub lists them.
                 The command reads the anchors from the chain, not from here
"""

_Count = Annotated[int, Field(ge=0, lt=1 << 53)]


class _BundleModel(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid", from_attributes=True)


class ListedAnchor(_BundleModel):
    """An epoch of the audit log that the hub has closed; it may not be on chain yet."""

    first: _Count
    last: _Count
    root: Digest


class Index(_BundleModel):
    """What the hub says of a bundle."""

    format: Literal["collegium.evidence/1"] = "collegium.evidence/1"
    task: _Count
    spec_digest: Digest
    rounds_closed: _Count
    last_audit_row: _Count
    anchors: tuple[ListedAnchor, ...]


def artifact_name(digest: str) -> str:
    """Where an artifact lies in a bundle; unpacked, ``artifacts`` is a folder as the verifier reads it."""
    return f"artifacts/{digest[2:4]}/{digest[2:]}"


def stream_bundle(
    index: Index,
    deployment: Deployment,
    audit_log: Generator[bytes],
    artifacts: Iterable[tuple[str, Generator[bytes]]],
) -> Generator[bytes]:
    """The bundle's bytes, with one piece of one file in memory at a time; ``artifacts`` are by digest."""
    small = {
        README: _README.format(task=index.task, spec=index.spec_digest[2:]).encode(),
        INDEX: index.model_dump_json(indent=2).encode(),
        DEPLOYMENT: deployment.to_json(),
    }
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
    """A file that cannot seek, and keeps what was written until it is taken."""

    def __init__(self) -> None:
        self._chunks: list[bytes] = []

    def write(self, data: Any) -> int:
        self._chunks.append(bytes(data))
        return len(data)

    def take(self) -> bytes:
        chunks, self._chunks = self._chunks, []
        return b"".join(chunks)
