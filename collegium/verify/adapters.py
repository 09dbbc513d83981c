"""Checks a task's artifacts: spec, proposed adapters, reports and parents. Recomputes the aggregates.

Artifacts that the cache has already verified are read again only if a new aggregate needs them. Adapters are
memory-mapped, not copied.
"""

from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from collegium.verify.artifact_source import ArtifactSource
from collegium.verify.cache import Cache
from collegium.verify.comparison import Comparison, MismatchError, build_mismatch
from collegium.verify.verdict import MISSING, Suspect, format_fact
from contracts.adapter.manifest import Buffer, Tensors
from contracts.aggregation import Contribution
from contracts.api.tasks import WorkEvidence
from contracts.digests import sha256_digest
from contracts.errors import InvalidAdapterError, InvalidTaskSpecError, NonFiniteError
from contracts.task import MAX_SPEC_BYTES, TaskSpec
from contracts.task.parent import Parent, next_parent, read_parent
from contracts.task.proposal import decode_proposal, get_proposal_format, weigh_proposals
from contracts.work_evidence import (
    WINDOW_ROUNDS,
    RoundSketch,
    compute_agreements,
    sketch_round,
    summarize_evidence,
)

_MAX_REPORT_BYTES = 16 << 20
_SPARE_BYTES = 1 << 30
"""How far an artifact may exceed its size limit and still be hashed."""


class AcceptedAdapter(NamedTuple):
    """An adapter that goes into the aggregate, with its proposer."""

    node: str
    digest: str


class _Proposal(NamedTuple):
    data: Buffer
    tensors: Tensors


class _Artifact(NamedTuple):
    """An artifact, with its name, round and node as a verdict reports them."""

    name: str
    digest: str
    round: int | None = None
    node: str | None = None

    def mismatch(self, expected: str, found: str, suspect: Suspect = Suspect.NODE) -> MismatchError:
        return build_mismatch(
            self.name,
            expected=expected,
            found=found,
            round_number=self.round,
            node=self.node,
            suspect=suspect,
        )


class ArtifactChecks:
    """Checks one task's artifacts against their digests and the task's manifest.

    Args:
        source: Where the artifacts are read from.
        compare: Collects the compared facts.
        spec_digest: The digest of the task spec, which is read at once.
        cache: The results of earlier runs, if any.

    Raises:
        MismatchError: The spec is missing, has another digest, or is invalid.
    """

    def __init__(
        self, source: ArtifactSource, compare: Comparison, spec_digest: str, cache: Cache | None = None
    ) -> None:
        self._source = source
        self._compare = compare
        self._cache = cache or Cache()
        self._spec_digest = spec_digest
        self._sketches: deque[RoundSketch] = deque(maxlen=WINDOW_ROUNDS)
        # The evidence of new work needs the files that a cache saves reading.
        self._agreements: list[dict[str, float]] | None = [] if self._cache.is_empty else None
        artifact = _Artifact("the task spec", spec_digest)
        data = self._read_required(artifact, MAX_SPEC_BYTES)
        try:
            self.spec = TaskSpec.parse(bytes(data))
            # Only earlier contracts had tasks with an outer optimiser; their own verifier recomputes them.
            self.spec.require_trainable()
        except InvalidTaskSpecError as error:
            raise artifact.mismatch("a valid spec", f"broken: {error}") from error
        compare.assert_equal("the task spec's canonical form", expected=spec_digest, found=self.spec.digest)
        self._parent: Parent | None = None
        self._proposal_bytes = get_proposal_format(self.spec).file_bytes
        self._round = 0
        self._proposals: dict[str, _Proposal] = {}

    @property
    def work_evidence(self) -> WorkEvidence | None:
        """The evidence of new work in the rounds so far; None without any, or if the cache was not empty."""
        return summarize_evidence(self._agreements) if self._agreements else None

    def check_initial_adapter(self, digest: str) -> None:
        """Check that the on-chain initial adapter is the spec's, and check its file's digest and tensors.

        Raises:
            MismatchError: The chain and the spec name different adapters, or the artifact is invalid.
        """
        self._compare.assert_equal(
            "the initial adapter digest", expected=self.spec.initial_adapter_digest, found=digest
        )
        self._check_parent(_Artifact("the initial adapter", digest))

    def check_accepted(self, round_number: int, parent_digest: str, node: str, digest: str) -> None:
        """Check an accepted proposal's file against its on-chain digest and the task's file format.

        Args:
            round_number: The round of the proposal.
            parent_digest: The digest of the model that the round started from.
            node: The proposer's address.
            digest: The proposal file's digest on chain.

        Raises:
            MismatchError: The file is missing, has another digest, or is unusable.
        """
        if not self._cache.get(inputs := ("adapter", self._spec_digest, digest)):
            self._load_proposal(self._load_parent(parent_digest, round_number), digest, round_number, node)
            self._cache.put(inputs, digest)

    def compare_updates(
        self, round_number: int, parent_digest: str, accepted: Sequence[AcceptedAdapter]
    ) -> None:
        """Add a round to ``work_evidence``, from the files that ``check_accepted`` has just loaded."""
        if self._agreements is not None and accepted:
            parent = self._load_parent(parent_digest, round_number)
            files = {
                node: self._load_proposal(parent, digest, round_number, node) for node, digest in accepted
            }
            self._sketches.append(
                sketch_round(parent.adapter, ((node, files[node].tensors) for node in files))
            )
            self._agreements.append(compute_agreements(list(self._sketches)))

    def check_unaccepted(self, round_number: int, node: str, digest: str, *, has_expired: bool) -> None:
        """Check the digest of a proposal that was not accepted, if its file is stored.

        No result depends on the file. It may be missing or malformed, since that may be why it was refused.

        Args:
            round_number: The round of the proposal.
            node: The proposer's address.
            digest: The proposal file's digest on chain.
            has_expired: Whether the appeal period is over. Until then, a missing file is noted as unchecked.

        Raises:
            MismatchError: The stored bytes have another digest.
        """
        artifact = _Artifact("the adapter that was not accepted", digest, round_number, node)
        self._check_optional(artifact, self._proposal_bytes + _SPARE_BYTES, is_expected=not has_expired)

    def check_report(self, round_number: int, node: str, digest: str) -> None:
        """Check that a proposal's training report matches its on-chain digest. Its content is not checked.

        A missing or oversized report is only noted as unchecked, because a network may keep it private.

        Args:
            round_number: The round of the proposal.
            node: The proposer's address.
            digest: The report's digest on chain.

        Raises:
            MismatchError: The stored bytes have another digest.
        """
        self._check_optional(_Artifact("the report", digest, round_number, node), _MAX_REPORT_BYTES)

    def aggregate_digest(
        self, round_number: int, parent_digest: str, accepted: Sequence[AcceptedAdapter]
    ) -> str:
        """Recompute a round's aggregate with the task's rule, and return its digest.

        Args:
            round_number: The round, for error messages.
            parent_digest: The digest of the model that the round started from.
            accepted: The adapters to aggregate.

        Raises:
            MismatchError: An artifact is unusable, or the aggregate is not finite.
        """
        inputs = ("aggregate", self._spec_digest, parent_digest, accepted)
        if known := self._cache.get(inputs):
            return known
        parent = self._load_parent(parent_digest, round_number)
        files = {digest: self._load_proposal(parent, digest, round_number, node) for node, digest in accepted}
        weights = weigh_proposals(self.spec, files, lambda digest, size: files[digest].data[:size])
        contributions = [
            Contribution(node, digest, files[digest].tensors, *weights[digest]) for node, digest in accepted
        ]
        try:
            aggregate = next_parent(self.spec, parent, contributions).digest
        except NonFiniteError as error:
            raise build_mismatch(
                "the aggregate",
                expected="finite",
                found=str(error),
                round_number=round_number,
                suspect=Suspect.NODE,
            ) from error
        self._cache.put(inputs, aggregate)
        return aggregate

    def check_aggregate(self, round_number: int, digest: str) -> None:
        """Check a round's stored aggregate, which is the next round's parent.

        Raises:
            MismatchError: It is missing, has another digest, or violates the manifest.
        """
        self._check_parent(_Artifact("the aggregate's artifact", digest, round_number))

    def _load_parent(self, digest: str, round_number: int) -> Parent:
        if self._parent is None or self._parent.digest != digest:
            self._parent = self._read_parent(_Artifact("the parent's artifact", digest, round_number))
        return self._parent

    def _load_proposal(self, parent: Parent, digest: str, round_number: int, node: str) -> _Proposal:
        if round_number != self._round:
            # Only one round's adapters stay mapped.
            self._round, self._proposals = round_number, {}
        if digest in self._proposals:
            return self._proposals[digest]
        artifact = _Artifact("the accepted adapter", digest, round_number, node)
        data = self._read_required(artifact, self._proposal_bytes)
        try:
            self._proposals[digest] = _Proposal(data, decode_proposal(self.spec, parent.adapter, data))
        except InvalidAdapterError as error:
            raise artifact.mismatch("an adapter by the task's manifest", f"broken: {error}") from error
        return self._proposals[digest]

    def _check_parent(self, artifact: _Artifact) -> None:
        if not self._cache.get(inputs := ("parent", self._spec_digest, artifact.digest)):
            self._parent = self._read_parent(artifact)
            self._cache.put(inputs, artifact.digest)

    def _read_parent(self, artifact: _Artifact) -> Parent:
        data = self._read_limited(artifact, self.spec.manifest.file_bytes)
        try:
            parent = read_parent(self.spec, artifact.digest, data)
        except InvalidAdapterError as error:
            # A wrong digest takes precedence: it points to the store, not to the nodes.
            self._check_digest(artifact, data)
            raise artifact.mismatch("a parent by the task's manifest", f"broken: {error}") from error
        self._compare.assert_equal(
            f"the digest of {artifact.name}",
            expected=artifact.digest,
            found=parent.digest,
            suspect=Suspect.STORE,
        )
        return parent

    def _read_required(self, artifact: _Artifact, max_bytes: int) -> Buffer:
        data = self._read_limited(artifact, max_bytes)
        self._check_digest(artifact, data)
        return data

    def _read_limited(self, artifact: _Artifact, max_bytes: int) -> Buffer:
        max_hashed_bytes, expected = max_bytes + _SPARE_BYTES, f"at most {max_bytes} bytes"
        data = self._source.read(artifact.digest, max_bytes=max_hashed_bytes)
        if data is None:
            raise artifact.mismatch(artifact.digest, MISSING, Suspect.STORE)
        if len(data) > max_hashed_bytes:
            raise artifact.mismatch(expected, f"more than {max_hashed_bytes} bytes", Suspect.STORE_OR_NODE)
        if len(data) > max_bytes:
            # Only the digest tells whether the store changed the file, or nodes signed an oversized one.
            self._check_digest(artifact, data)
            raise artifact.mismatch(expected, f"{len(data)} bytes")
        return data

    def _check_optional(self, artifact: _Artifact, max_bytes: int, *, is_expected: bool = True) -> None:
        if self._cache.get(inputs := ("bytes", artifact.digest)):
            return
        data = self._source.read(artifact.digest, max_bytes=max_bytes)
        fact = format_fact(artifact.name, artifact.round, artifact.node)
        if data is None:
            if is_expected:
                self._compare.note_unchecked(f"{fact} is not among the artifacts")
        elif len(data) > max_bytes:
            self._compare.note_unchecked(f"{fact} is larger than {max_bytes} bytes")
        else:
            self._check_digest(artifact, data)
            self._cache.put(inputs, artifact.digest)

    def _check_digest(self, artifact: _Artifact, data: Buffer) -> None:
        self._compare.assert_equal(
            f"the digest of {artifact.name}",
            expected=artifact.digest,
            found=sha256_digest(data),
            round_number=artifact.round,
            node=artifact.node,
            suspect=Suspect.STORE,
        )
