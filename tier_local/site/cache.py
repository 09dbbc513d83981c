"""The state that a site keeps between the requests of a standing job: its model and tokenized records."""

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from tier_local.common.errors import InvalidInputError
from tier_local.compression import DeltaEncoder
from tier_local.learning.kinds.base import AnyKind
from tier_local.learning.plugins.trainers import TrainerProcess
from tier_local.learning.training.task_model import AnyExample
from tier_local.messages import JobHeader, Request, Train
from tier_local.privacy.keys import SessionKey
from tier_local.privacy.noise import Patients
from tier_local.site.adapters import AdapterCache
from tier_local.site.gpu_queue import GpuLease
from tier_local.site.idle import IdleTimer, return_freed_memory, trim_heap
from tier_local.site.permit import Permit
from tier_local.site.policy.resources import restore_memory_limit
from tier_local.site.policy.schema import ResourceLimits
from tier_local.site.records import RecordCache, Selection
from tier_local.site.secure_aggregation import PendingResult
from tier_local.site.settings import SiteFile
from tier_local.site.workers.group import WorkerGroup

if TYPE_CHECKING:
    from tier_local.site.workers.remote_learner import AnyLearner

_MID_ROUND_GRACE_SECONDS = 60.0
"""Delay before a model may be evicted within a round, or two tasks would reload theirs at every turn."""


@dataclass
class SiteCache:
    """The model and tokenized records of the latest task, kept in memory between requests.

    They are freed after the site's idle timeout, when another task's process starts to work, and when a
    request fails. Call `close` at the end.
    """

    task_digest: str | None = None
    kind: AnyKind | None = None
    """Set once the model's files have been hashed and found unchanged."""
    learner: "AnyLearner | None" = None
    workers: WorkerGroup | None = None
    """The processes that hold the model, unless this one does."""
    gpu_lease: GpuLease = field(default_factory=GpuLease)
    """Held until the model is freed."""
    records: RecordCache = field(default_factory=RecordCache)
    positions: dict[Path, tuple[str, int, int]] = field(default_factory=dict)
    """For each site's data folder, the parent digest, round and inner round of its last training."""
    adapters: AdapterCache = field(default_factory=AdapterCache)
    """Files on disk that hold no records. They outlast the idle timeout."""
    batches: WeakKeyDictionary[Selection, Iterator[Sequence[int]]] = field(default_factory=WeakKeyDictionary)
    """The remaining batches of a round with gradient averaging, for as long as its records are in use."""
    private_inputs: WeakKeyDictionary[Selection, tuple[Sequence[AnyExample], Patients]] = field(
        default_factory=WeakKeyDictionary
    )
    """Likewise with shared noise: the examples with their label offsets, and each patient's indices."""
    trainers: dict[Path, tuple[Request, TrainerProcess]] = field(default_factory=dict)
    """For each site's data folder, its last request, and the plugin's trainer that waits for the next."""
    encoders: dict[Path, tuple[str, DeltaEncoder]] = field(default_factory=dict)
    """For each site's data folder, its round's encoder and the version of the records behind the residual.

    They outlast the idle timeout, so that no update depends on timing.
    """
    pending: dict[str, tuple[Permit, PendingResult]] = field(default_factory=dict)
    """For each site, its last result under secure aggregation. It outlasts the idle timeout."""
    swarm_keys: dict[str, tuple[JobHeader, SessionKey]] = field(default_factory=dict)
    """For each site, its last swarm job and the key with which it accepted that."""
    limits: ResourceLimits | None = None
    """The policy's limits under which the model was loaded."""
    is_mid_round: bool = False
    """Whether the last request will be followed by another of the same round."""
    _in_use: threading.Lock = field(default_factory=threading.Lock)
    _timer: IdleTimer | None = None
    _is_closed: bool = False

    @contextmanager
    def use(self, site: SiteFile) -> Iterator[None]:
        """Keep the model and records in memory during the block, and start the site's idle timer after it."""
        try:
            with self._in_use:
                self._cancel_timer()
                try:
                    # A limit must not outlast its request: the policy may be relaxed before the next.
                    with restore_memory_limit():
                        yield
                finally:
                    if self.kind is not None and not self.is_mid_round:
                        # The activations' pages would otherwise stay for as long as the model does.
                        trim_heap()
                    self._start_timer(site)
        finally:
            if self._is_closed:
                self.close()

    def free(self) -> None:
        """Return the memory of the model and the tokenized records. The progress of rounds is kept."""
        was_loaded = self.kind is not None
        self.records = RecordCache()
        self.batches.clear()
        self.private_inputs.clear()
        self.kind = None
        self.drop_learner()
        self.drop_trainers()
        if was_loaded:
            return_freed_memory()
        self.gpu_lease.close()

    def drop_learner(self) -> None:
        """Forget the loaded model, and stop the site's workers if it has any."""
        if self.workers is not None:
            self.workers.close()
        self.learner = self.workers = None

    def drop_trainers(self) -> None:
        """End the plugin's trainers that wait for an inner round, and delete their copies of the records."""
        while self.trainers:
            self.trainers.popitem()[1][1].close()

    def close(self) -> None:
        """Free the model and records now, or when a running request ends. Any thread may call this."""
        self._is_closed = True
        if self._in_use.acquire(blocking=False):
            try:
                self._cancel_timer()
                self.free()
            finally:
                self._in_use.release()

    def _start_timer(self, site: SiteFile) -> None:
        if site.idle_timeout_seconds is None:
            # No timer would hear a request to make room, so other work would wait forever.
            self.gpu_lease.close()
        elif self.kind is not None and not self._is_closed:
            grace_s = _MID_ROUND_GRACE_SECONDS if self.is_mid_round else 0.0
            self._timer = IdleTimer(self.free, site.idle_timeout_seconds, site.state_folder, grace_s)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def select_limits(self, limits: ResourceLimits) -> None:
        """Free the model if the policy's memory or GPU limits changed; they bind only new allocations."""
        if limits != self.limits:
            self.free()
            self.limits = limits

    def select_task(self, digest: str) -> None:
        """Clear the cached model, records and round progress, unless they are for this task spec digest."""
        if digest != self.task_digest:
            self.free()
            self.task_digest, self.positions, self.adapters = digest, {}, AdapterCache()
            self.encoders, self.pending = {}, {}

    def advance(self, site: SiteFile, request: Train) -> None:
        """Record the inner round that the server requests from a site, and check that it comes in order.

        An inner round is one cycle of training and aggregation among a network's hospitals.

        A site can verify the parent adapter's digest only in inner round 1, so it must not join later:
        withdrawals of consent are traced to models by that digest.

        Raises:
            InvalidInputError: It is neither inner round 1 nor the site's next one in the same round.
        """
        outer, inner = (request.job.parent_digest, request.job.round_number), request.inner_round.number
        if inner > 1 and self.positions.get(site.data_folder) != (*outer, inner - 1):
            raise InvalidInputError(f"inner round {inner} does not follow this site's last one")
        self.positions[site.data_folder] = (*outer, inner)
