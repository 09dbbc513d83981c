"""Verifies an evidence bundle, an untrusted zip of artifacts, chain data and the audit log.

Nothing is extracted to a path that the bundle chooses.
"""

import io
import os
import struct
import tempfile
import zipfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import zip_longest
from pathlib import Path
from typing import IO

from pydantic import ValidationError

from collegium.verify import checks
from collegium.verify.anchors import read_anchors
from collegium.verify.artifact_source import read_or_map
from collegium.verify.cache import Cache
from collegium.verify.comparison import Comparison, MismatchError, build_mismatch
from collegium.verify.endpoints import CrossCheckedChain
from collegium.verify.errors import VerificationError, VerificationInputError
from collegium.verify.facts import TaskFacts
from collegium.verify.gaps import find_last_gap
from collegium.verify.signers import PinnedSigners
from collegium.verify.snapshot import read_snapshot
from collegium.verify.verdict import MISSING, AuditLogFacts, Suspect, Verdict
from contracts.adapter.manifest import Buffer
from contracts.audit import evidence
from contracts.audit.hash_chain import describe_rows
from contracts.audit.integrity import AnchoredEpoch, check_log, recorded_gaps
from contracts.audit.log import AuditRow, InvalidAuditRowError, read_rows
from contracts.protocol.deployment import Deployment, find_earlier_version
from contracts.sanitize import describe_validation_error, sanitize_excerpt

MAX_READ_BYTES = 64 << 20
"""The size limit of what is read into memory at once: the zip's central directory, and the index."""
_MAX_CHAIN_BYTES = 512 << 20
_CHUNK_BYTES = 1 << 20
_FILES = (evidence.README, evidence.INDEX, evidence.DEPLOYMENT, evidence.AUDIT_LOG)
_DAMAGED = (zipfile.BadZipFile, EOFError, NotImplementedError, OverflowError, ValueError, struct.error)
_ENCRYPTED = 0x1
_OFFLINE_NOTES = (
    "whether the bundle omits events, such as later rounds, a voided round, a dismissal or a new key",
    "blocks, times, the seeds of the draws, payments and the contracts' code: no signature proves them",
    "whose keys the signers file lists, and whether they were stolen, even after the task",
)


class Bundle:
    """An evidence bundle as an ``ArtifactSource``. Raises ``VerificationInputError`` for a bad zip."""

    def __init__(self, file: IO[bytes]) -> None:
        with _translate_zip_errors():
            self._zip = zipfile.ZipFile(file)
        _check_entries(self._zip.infolist(), file.seek(0, os.SEEK_END))
        deployment = self._small(evidence.DEPLOYMENT)
        if version := find_earlier_version(deployment):
            raise VerificationInputError(
                f"the bundle is for the earlier contracts of version {version}: run `collegium verify` with "
                "your own deployment file of that time as --deployment"
            )
        try:
            self.index = evidence.Index.model_validate_json(self._small(evidence.INDEX))
            self.deployment = Deployment.model_validate_json(deployment)
        except ValidationError as error:
            raise VerificationInputError(
                f"the bundle's index or deployment is invalid: {describe_validation_error(error)}"
            ) from error

    def read(self, digest: str, *, max_bytes: int) -> Buffer | None:
        """Return the artifact with this digest from the zip, or None if the bundle lacks it.

        The digest is not checked. Reading stops at ``max_bytes + 1`` bytes, so the caller can detect an
        oversized artifact.
        """
        try:
            entry = self._zip.getinfo(evidence.artifact_name(digest))
        except KeyError:
            return None
        with _translate_zip_errors(), self._zip.open(entry) as packed, tempfile.TemporaryFile() as file:
            while file.tell() <= max_bytes and (chunk := packed.read(_CHUNK_BYTES)):
                file.write(chunk)
            file.flush()
            return read_or_map(file, max_bytes)

    def audit_rows(self) -> list[AuditRow]:
        """Parse the bundle's audit log. Raises an error for a malformed row."""
        with _translate_zip_errors(), self._zip.open(evidence.AUDIT_LOG) as file:
            return list(read_rows(file))

    def read_chain(self) -> TaskFacts | None:
        """Parse the bundle's unverified chain data, or return None if it has none."""
        if evidence.CHAIN not in self._zip.namelist():
            return None
        if self._zip.getinfo(evidence.CHAIN).file_size > _MAX_CHAIN_BYTES:
            raise VerificationInputError(
                f"the bundle's {evidence.CHAIN} has more than {_MAX_CHAIN_BYTES} bytes"
            )
        with _translate_zip_errors(), self._zip.open(evidence.CHAIN) as file:
            data = b"".join(iter(lambda: file.read(_CHUNK_BYTES), b""))
        return read_snapshot(data, self.deployment, self.index.task)

    def _small(self, name: str) -> bytes:
        if self._zip.getinfo(name).file_size > MAX_READ_BYTES:
            raise VerificationInputError(f"the bundle's {name} has more than {MAX_READ_BYTES} bytes")
        with _translate_zip_errors():
            return self._zip.read(name)


def verify_bundle(
    path: Path,
    rpc_urls: Sequence[str],
    deployment: Deployment,
    task: int,
    signers: PinnedSigners | None = None,
    list_facts: bool = False,
    anchored_by: Sequence[str] = (),
) -> Verdict:
    """Verify a task with the artifacts in a zip that the hub exported, then check the zip's audit log.

    The task is recomputed from the chain, the zip's chain data is compared with the chain, and the audit log
    with its on-chain anchors. A mismatch is not raised but returned in ``Verdict.wrong``.

    Args:
        path: The evidence bundle's zip file.
        rpc_urls: The chain's JSON-RPC URLs, which must agree.
        deployment: The contracts' addresses, from a source that you trust.
        task: The task's number on chain.
        signers: Council and node keys that you know independently of the endpoints, if any.
        list_facts: Also list every compared value that agrees.
        anchored_by: The accounts whose anchors count. By default the hub's relayer, as the registry names it.

    Raises:
        VerificationError: The bundle is malformed, belongs to another deployment or task, or is outdated.
        ChainError: An endpoint failed.
        OSError: The file cannot be read.
    """
    with _open_bundle(path, deployment, task) as bundle:
        chain, cache = CrossCheckedChain(rpc_urls, deployment), Cache()
        verdict = checks.verify_at(chain, bundle, task, signers, cache, list_facts=list_facts)
        closed, wrong = bundle.index.rounds_closed, verdict.wrong
        if wrong is not None and not (wrong.found == MISSING and (wrong.round or 0) > closed):
            return verdict
        if wrong is not None or len(verdict.checkpoints) > closed:
            raise VerificationError(
                "the bundle is outdated: more rounds have closed since; download a new one"
            )
        if (found := len(verdict.checkpoints)) < closed:
            raise VerificationError(f"the bundle has {closed} closed rounds, but the endpoint shows {found}")
        if (recorded := bundle.read_chain()) is None:
            note = "the bundle's chain data: it has none, so it cannot be verified once the chain is gone"
            verdict = verdict.model_copy(update={"notes": (*verdict.notes, note)})
        else:
            try:
                _compare_with_chain(recorded, chain)
            except MismatchError as mismatch:
                return verdict.model_copy(update={"wrong": mismatch.wrong})
            if wrong := _replay(bundle, recorded, signers, Comparison(), cache).wrong:
                return verdict.model_copy(update={"wrong": wrong})
        # Use the anchors of all endpoints, so that a single one cannot hide an anchor.
        epochs = [*dict.fromkeys(e for url in rpc_urls for e in read_anchors(url, deployment, anchored_by))]
        return _check_audit_log(verdict, bundle, epochs)


def verify_bundle_offline(
    path: Path, deployment: Deployment, task: int, signers: PinnedSigners, list_facts: bool = False
) -> Verdict:
    """Verify a task from the signed events in a bundle, without a chain.

    The verdict is never ``ok``, because a signature does not show what the bundle omits. If ``wrong`` is
    None, the models follow from the signatures that the bundle holds, and these from the pinned keys.

    Args:
        path: The evidence bundle's zip file.
        deployment: The contracts' addresses, from a source that you trust.
        task: The task's number on chain.
        signers: Council or node keys that you know independently of the bundle.
        list_facts: Also list every compared value that agrees.

    Raises:
        VerificationError: No key is pinned, or the bundle is malformed, has no chain data, or belongs to
            another deployment or task.
        OSError: The file cannot be read.
    """
    if not signers.pins:
        raise VerificationInputError(
            "pin the council or the nodes: anyone can sign a bundle with keys of their own"
        )
    with _open_bundle(path, deployment, task) as bundle:
        if (recorded := bundle.read_chain()) is None:
            raise VerificationInputError(f"the bundle lacks {evidence.CHAIN}; verify it against the chain")
        compare = Comparison(list_facts=list_facts)
        for note in _OFFLINE_NOTES:
            compare.note_unchecked(note)
        verdict = _replay(bundle, recorded, signers, compare, Cache())
        return verdict if verdict.wrong else _check_audit_log(verdict, bundle, [])


@contextmanager
def _open_bundle(path: Path, deployment: Deployment, task: int) -> Iterator[Bundle]:
    if not path.is_file():
        raise VerificationInputError(f"{path} is not a file")
    with _SizeLimitedReader(io.FileIO(path)) as file:
        bundle = Bundle(file)
        # A deployment file's block may precede the founding block, which `find_deployment` returns.
        if bundle.deployment.model_copy(update={"block": deployment.block}) != deployment:
            raise VerificationInputError("the bundle belongs to another deployment than yours")
        if bundle.index.task != task:
            raise VerificationInputError(f"the bundle is for task {bundle.index.task}, not for task {task}")
        yield bundle


def _replay(
    bundle: Bundle, recorded: TaskFacts, signers: PinnedSigners | None, compare: Comparison, cache: Cache
) -> Verdict:
    """Run the verifier on the bundle's own chain data."""
    verdict = checks.verify_facts(recorded, bundle, compare, signers, cache)
    wrong, closed = verdict.wrong, len(verdict.checkpoints)
    if wrong is None and closed != bundle.index.rounds_closed:
        fact = "the number of closed rounds in the bundle's chain data"
        wrong = build_mismatch(fact, expected=bundle.index.rounds_closed, found=closed).wrong
    if wrong is not None and wrong.suspect is not Suspect.NODE:
        wrong = wrong.model_copy(update={"suspect": Suspect.BUNDLE})
    return verdict.model_copy(update={"wrong": wrong, "is_offline": True})


def _compare_with_chain(recorded: TaskFacts, chain: CrossCheckedChain) -> None:
    """Raise ``MismatchError`` unless a bundle's events and blocks are the chain's, up to its last block."""
    live = chain.read_task(recorded.task, compare := Comparison())
    if recorded.block > live.block:
        raise VerificationError(
            f"the bundle is of block {recorded.block}, but the endpoint is at {live.block}"
        )
    assert_equal = partial(compare.assert_equal, suspect=Suspect.BUNDLE)
    events = [each for each in live.events if each.block <= recorded.block]
    # The replay does not notice if the endpoint omits another task's events.
    chain.require_complete(find_last_gap(events, recorded.events))
    for number, (expected, found) in enumerate(zip_longest(events, recorded.events), start=1):
        assert_equal(f"event {number} of the bundle", expected=expected, found=found)
    for number, block in recorded.blocks.items():
        for shown in [live.blocks[number]] if number in live.blocks else chain.read_block(number):
            assert_equal(f"block {number} of the bundle", expected=shown, found=block)
    if recorded.discarded_rounds != live.discarded_rounds:
        raise VerificationError("the bundle is outdated: a round has been voided since; download a new one")


def _check_audit_log(verdict: Verdict, bundle: Bundle, epochs: list[AnchoredEpoch]) -> Verdict:
    try:
        rows, stated = bundle.audit_rows(), bundle.index.last_audit_row
    except InvalidAuditRowError as error:
        return _tampered(verdict, str(error))
    last = max((row.number for row in rows), default=0)
    # The bundle includes the last closed round, so it must cover everything anchored before that round.
    closed_block = max((each.block for each in verdict.checkpoints), default=0)
    due = [each for each in epochs if each.last <= last or each.block <= closed_block]
    if found := check_log(rows, due):
        return _tampered(verdict, found[0].sentence)
    if last != stated:
        return _tampered(verdict, f"it ends with row {last}, and the bundle's index says {stated}")
    gaps = recorded_gaps(rows, due)
    conditions = [f"a restore lost rows {gap.first} to {gap.last} of the audit log" for gap in gaps]
    if (newest := max((each.last for each in epochs), default=0)) > last:
        # An outdated bundle cannot be told from a truncated log.
        conditions.append(
            f"{describe_rows(last + 1, newest)} newer than the bundle, not cut off its audit log"
        )
    intact = {(e.first, e.last) for e in due if all(e.last < g.first or g.last < e.first for g in gaps)}
    anchored = len({number for first, end in intact for number in range(first, end + 1)})
    notes = verdict.notes
    if anchored < len(rows):
        why = "their anchors need the chain" if verdict.is_offline else "no anchor on chain proves them"
        notes += (f"{len(rows) - anchored} rows of the audit log: {why}",)
    return verdict.model_copy(
        update={
            "audit_log": AuditLogFacts(rows=len(rows), anchored_rows=anchored),
            "audit_conditions": tuple(conditions),
            "notes": notes,
            "facts_unchecked": len(notes),
        }
    )


def _tampered(verdict: Verdict, sentence: str) -> Verdict:
    wrong = build_mismatch(
        "the bundle's audit log", expected="as it was written", found=f"not: {sentence}", suspect=Suspect.HUB
    ).wrong
    return verdict.model_copy(update={"wrong": wrong})


def _check_entries(entries: Sequence[zipfile.ZipInfo], file_bytes: int) -> None:
    names: set[str] = set()
    for entry in entries:
        name = entry.orig_filename
        if name not in (*_FILES, evidence.CHAIN) and not evidence.ARTIFACT.fullmatch(name):
            raise VerificationInputError(
                f"the bundle holds {sanitize_excerpt(name)!r}, which is not an expected file"
            )
        # With duplicate names, another zip tool might show the entry that was not verified.
        if name in names:
            raise VerificationInputError(f"the bundle holds {name} twice")
        is_plain = entry.compress_type == zipfile.ZIP_STORED and entry.compress_size == entry.file_size
        if not is_plain or entry.flag_bits & _ENCRYPTED:
            raise VerificationInputError(
                f"the bundle's {name} is compressed or encrypted; use the unmodified file from the hub"
            )
        names.add(name)
    if sum(entry.file_size for entry in entries) > file_bytes:
        raise VerificationInputError("the bundle's files claim more bytes than it has")
    if missing := [name for name in _FILES if name not in names]:
        raise VerificationInputError(f"the bundle lacks {missing[0]}")


@contextmanager
def _translate_zip_errors() -> Iterator[None]:
    try:
        yield
    except InvalidAuditRowError:
        raise
    except _DAMAGED as error:
        raise VerificationInputError(
            f"the bundle is damaged, or not a zip file: {sanitize_excerpt(str(error))}"
        ) from error


class _SizeLimitedReader(io.BufferedReader):
    """Limits read sizes, because ``zipfile`` loads a central directory of any length at once."""

    def read(self, size: int | None = -1, /) -> bytes:
        if size is not None and size > MAX_READ_BYTES:
            raise VerificationInputError(f"the bundle's list of files has more than {MAX_READ_BYTES} bytes")
        return super().read(size)
