"""Loading of a request's adapters at a site: from its cache, by download, or by aggregation.

For a vote, the server sends the round's proposals and recipes, and the site computes the aggregates. One of
them usually becomes the next round's parent, which the site then need not download.

Nothing here reads a record. The server is not trusted: `Request` limits the numbers of files and recipes,
the task fixes every file's size, and a file is cached only under a digest that the site has computed itself.
"""

from collections import OrderedDict, defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from weakref import WeakValueDictionary

from contracts.adapter.manifest import Manifest, Tensors
from contracts.adapter.slices import iter_named_slices
from contracts.aggregation.spec import MAX_CONTRIBUTIONS
from contracts.digests import sha256_digest
from contracts.errors import InvalidAdapterError, NonFiniteError
from contracts.job import PARENT
from contracts.task import TaskSpec
from contracts.task.communication import compresses_inner_rounds, select_stepped_tensors
from contracts.task.proposal import decode_proposal, get_proposal_format
from contracts.task.recipe import Recipe
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import mmap_chunks
from tier_local.compression import require_delta_format
from tier_local.messages import Aggregate, Evaluate, FileReference, MeasureLabels, Train, Validate
from tier_local.site.settings import SiteFile
from tier_local.transfers import FileSource, fetch_adapter, fetch_file

MAX_CACHED_FILES = 2 * MAX_CONTRIBUTIONS + 2
"""Fits the largest job: the parent, the proposals, a step towards each, and their aggregate."""
_MAX_DECODED_BYTES = 128 << 20
"""Proposals are decoded once, into memory, up to this total size. Above it, each aggregate decodes them."""


@dataclass(frozen=True)
class _File:
    digest: str
    data: memoryview


@dataclass
class AdapterCache:
    """The latest parent of one task and its vote's files, as unnamed temporary files.

    Attributes:
        files: For each site, its files by digest, least recently used first.
        rounds: For each site, the parent's digest and the number of the round that those files belong to.
        aggregates: Cached files by recipe key. Sites that share a process compute each aggregate once.
        starts: For each site in the middle of a round, the adapter to which the next delta file applies.
    """

    files: defaultdict[tuple[str, Path], OrderedDict[str, _File]] = field(
        default_factory=lambda: defaultdict(OrderedDict)
    )
    rounds: dict[tuple[str, Path], tuple[str, int]] = field(default_factory=dict)
    aggregates: WeakValueDictionary[str, _File] = field(default_factory=WeakValueDictionary)
    starts: dict[tuple[str, Path], Tensors] = field(default_factory=dict)


@dataclass(frozen=True)
class SiteAdapters:
    """The adapters of a request.

    Attributes:
        distinct: The adapters by name. Of identical ones, only the first is included.
        aliases: For every requested name, the name in `distinct`; None for an aggregate that is not finite.
    """

    distinct: Mapping[str, Tensors]
    aliases: Mapping[str, str | None]


class AdapterLoader:
    """Loader of the adapters of one request at one site.

    Args:
        site: The site's local settings.
        request: The server's request.
        spec: The task, which the hospital's policy has admitted.
        transport: Downloads the files that are not cached.
        cache: The task's files from earlier requests.
    """

    def __init__(
        self,
        site: SiteFile,
        request: Train | MeasureLabels | Evaluate | Validate | Aggregate,
        spec: TaskSpec,
        transport: FileSource,
        cache: AdapterCache,
    ) -> None:
        self._request, self._spec, self._transport, self._cache = request, spec, transport, cache
        self._folder, self._owner = site.work_folder, (site.site, site.data_folder)
        self._files = cache.files[self._owner]

    def load(self, check_permitted: Callable[[], None]) -> SiteAdapters:
        """Return the validated, memory-mapped adapters, calling `check_permitted` before each aggregate.

        Raises:
            InnerRoundError: The request has no parent, or a download fails.
            ProtocolError: A file is malformed or has the wrong digest.
            OSError: The disk is full.
        """
        if not isinstance(request := self._request, Train):
            return self._load_files(check_permitted)
        previous = self._cache.starts.pop(self._owner, None)
        if request.delta is not None:
            adapters = SiteAdapters({PARENT: self._apply_delta(previous, request.delta)}, {PARENT: PARENT})
        else:
            adapters = self._load_files(check_permitted)
        has_next_inner_round = request.inner_round.number < self._spec.training.max_inner_rounds
        has_deltas = compresses_inner_rounds(self._spec) or select_stepped_tensors(self._spec)
        if has_next_inner_round and has_deltas:
            self._cache.starts[self._owner] = adapters.distinct[PARENT]
        return adapters

    def _apply_delta(self, previous: Tensors | None, reference: FileReference) -> Tensors:
        """Compute an inner round's start. Its digest proves that the server has the same values."""
        manifest = self._spec.manifest
        file_format = select_stepped_tensors(self._spec) or require_delta_format(self._spec)
        if previous is None or (digest := self._request.inner_round.start_digest) is None:
            raise InvalidInputError("the site does not have the previous inner round's start")
        delta = fetch_file(self._transport, reference, file_format.file_bytes, self._folder)
        if isinstance(file_format, Manifest):
            slices = iter_named_slices({**previous, **file_format.decode(delta)})
        else:
            slices = iter_named_slices(file_format.decode(previous, delta))
        return manifest.decode(mmap_chunks(manifest.encode_slices(slices), self._folder), digest=digest)

    def _load_files(self, check_permitted: Callable[[], None]) -> SiteAdapters:
        request, manifest = self._request, self._spec.manifest
        if PARENT not in request.adapters:
            raise InvalidInputError("the request has no parent")
        if request.inner_round.start_digest is not None:
            average = fetch_adapter(
                self._transport,
                manifest,
                request.adapters[PARENT],
                self._folder,
                request.inner_round.start_digest,
            )
            return SiteAdapters({PARENT: average}, {PARENT: PARENT})
        files: dict[str, _File | None] = {PARENT: self._parent}
        distinct: dict[str, Tensors] = {PARENT: manifest.decode(self._parent.data)}
        for name in sorted(request.adapters.keys() - {PARENT}):
            files[name] = fetched = self._fetch(request.adapters[name], manifest.file_bytes, None)
            # Only downloads need validation: an aggregate is validated as it is written.
            manifest.decode(fetched.data)
        if isinstance(request, Evaluate):
            proposals = self._fetch_proposals(request, distinct[PARENT])
            for name, recipe in sorted(request.recipes.items()):
                check_permitted()
                files[name] = self._aggregate(recipe, distinct[PARENT], proposals)
        # A proposal that changes nothing gives the parent again.
        names = {self._parent.digest: PARENT}
        for name, file in files.items():
            if file is not None and file.digest not in names:
                names[file.digest], distinct[name] = name, manifest.views(file.data)
        return SiteAdapters(
            distinct, {name: names[file.digest] if file else None for name, file in files.items()}
        )

    @cached_property
    def _parent(self) -> _File:
        """Fetch the parent. In a new round, drop the other files, which include refused proposals."""
        request, spec = self._request, self._spec
        # The egress log names this digest, so the file must have it.
        digest = request.job.parent_digest
        current = digest, request.job.round_number
        if self._cache.rounds.get(self._owner) != current:
            self._cache.rounds[self._owner] = current
            for stale in [each for each in self._files if each != digest]:
                del self._files[stale]
        return self._fetch(request.adapters[PARENT], spec.manifest.file_bytes, digest)

    def _fetch_proposals(self, request: Evaluate, parent: Tensors) -> dict[str, Tensors]:
        """Fetch and validate all proposals, without decoding any."""
        spec, size_bytes = self._spec, get_proposal_format(self._spec).file_bytes
        return {
            digest: decode_proposal(spec, parent, self._fetch(reference, size_bytes, digest).data)
            for digest, reference in request.proposals.items()
        }

    def _aggregate(self, recipe: Recipe, parent: Tensors, proposals: dict[str, Tensors]) -> _File | None:
        key = recipe.compute_key(self._parent.digest)
        if (file := self._cache.aggregates.get(key)) is None:
            if len(proposals) * self._spec.manifest.file_bytes <= _MAX_DECODED_BYTES:
                proposals |= {digest: dict(proposals[digest]) for digest in recipe.proposals}
            try:
                data = mmap_chunks(recipe.iter_chunks(self._spec, parent, proposals), self._folder)
            except NonFiniteError:
                # Failing would let one proposer keep the network from voting.
                return None
            file = _File(sha256_digest(data), data)
        file = self._cache.aggregates[key] = self._keep(file)
        return file

    def _fetch(self, reference: FileReference, size_bytes: int, digest: str | None) -> _File:
        if digest is not None and digest in self._files:
            return self._keep(self._files[digest])
        data = fetch_file(self._transport, reference, size_bytes, self._folder)
        file = _File(sha256_digest(data), data)
        if digest not in (None, file.digest):
            raise InvalidAdapterError(
                f"the adapter's bytes do not have the digest {digest}", "digest_mismatch"
            )
        return self._keep(file)

    def _keep(self, file: _File) -> _File:
        file = self._files.setdefault(file.digest, file)
        self._files.move_to_end(file.digest)
        if len(self._files) > MAX_CACHED_FILES:
            self._files.popitem(last=False)
        return file
