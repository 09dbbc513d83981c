"""Holds the worker's lease, and lets nothing through that is not done under it.

Every time the lease changes hands its fence grows by one. What a worker writes it writes under its fence, in
the same transaction: a worker that lost the lease without noticing (it slept, or its clock is wrong) writes
nothing any more.
"""

import logging
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from typing import Any, TypeVar, cast

from sqlalchemy import select

from collegium.system.clock_skew import CLOCK_SKEW_WARNING_S, describe_clock_skew
from orchestrator.common.clock import Clock
from orchestrator.common.errors import OrchestratorError
from orchestrator.database import Database, UnitOfWork
from orchestrator.database.lease.tables import ONLY_ROW, Lease

logger = logging.getLogger(__name__)

_FENCE = select(Lease.__table__.c.fence)

Port = TypeVar("Port")


class LeaseLostError(OrchestratorError):
    """Another worker acts now."""

    code = "lease_lost"


def claim_lease(
    known: Lease | None, holder: str, fence: int | None, now_unix_s: int, duration_s: int
) -> Lease | None:
    """The lease that a worker gets that last held ``fence``; None while it is another's.

    Who still has it keeps it, also when it ran out and nobody came. A worker that has just been started gets
    that of its own name at once: its predecessor is dead, or shut out by the new fence.
    """
    expires_unix_s = now_unix_s + duration_s
    if known is None:
        return Lease(holder, 1, expires_unix_s)
    if fence == known.fence:
        return Lease(known.holder, known.fence, expires_unix_s)
    is_restart = fence is None and known.holder == holder
    if is_restart or now_unix_s >= known.expires_unix_s:
        return Lease(holder, known.fence + 1, expires_unix_s)
    return None


@dataclass
class WorkerLease:
    """One worker's hold on the lease."""

    database: Database
    clock: Clock
    holder: str
    duration_s: int
    _lease: Lease | None = field(default=None, init=False)
    _seen: tuple[tuple[int, int], int] | None = field(default=None, init=False)
    _has_logged_standby: bool = field(default=False, init=False)
    _memory: threading.Lock = field(default_factory=threading.Lock, init=False)
    """What was just taken is not forgotten by a thread that found the one before lost."""

    def hold(self) -> bool:
        """Take the lease or keep it; False while it is another worker's."""
        now_unix_s = self.clock.now_unix_s()
        held = self._lease
        # Written again when a third of it has passed: every write waits for the disk.
        if held is not None and held.expires_unix_s - now_unix_s > self.duration_s * 2 // 3:
            return True
        with self.database.write() as unit:
            known = unit.get(Lease, ONLY_ROW)
            fence = None if held is None else held.fence
            seen = known and self._by_own_clock(known, now_unix_s)
            lease = claim_lease(seen, self.holder, fence, now_unix_s, self.duration_s)
            if lease is not None:
                unit.merge(lease)
        if lease is None:
            # No longer a worker that was just started: from now on it waits like any other.
            self._lease = Lease(self.holder, 0, 0)
            if not self._has_logged_standby:
                logger.warning("%s holds the lease: standing by", known.holder if known else "nobody")
            self._has_logged_standby = True
            return False
        if held is None or held.fence != lease.fence:
            logger.info("the lease is ours: %s, fence %d", self.holder, lease.fence)
        with self._memory:
            self._lease, self._has_logged_standby = lease, False
        return True

    def _by_own_clock(self, known: Lease, now_unix_s: int) -> Lease:
        """The lease, which ends ``duration_s`` after it was seen renewed, however far its clock is ahead."""
        renewal = (known.fence, known.expires_unix_s)
        if self._seen is None or self._seen[0] != renewal:
            ahead_s = known.expires_unix_s - self.duration_s - now_unix_s
            if ahead_s > CLOCK_SKEW_WARNING_S and (self._seen is None or self._seen[0][0] != known.fence):
                logger.warning("%s", describe_clock_skew(self.holder, ahead_s, known.holder))
            self._seen = renewal, now_unix_s + self.duration_s
        return Lease(known.holder, known.fence, min(known.expires_unix_s, self._seen[1]))

    @contextmanager
    def seized(self) -> Iterator[None]:
        """Keep every worker from acting within the block, also the one that holds the lease.

        That one finds out when it writes next, and takes the lease again after the block.
        """
        with self.database.write() as unit:
            known = unit.get(Lease, ONLY_ROW)
            fence = 1 if known is None else known.fence + 1
            lease = Lease(self.holder, fence, self.clock.now_unix_s() + self.duration_s)
            unit.merge(lease)
        self._lease = lease
        try:
            yield
        finally:
            self.release()

    def require(self, unit: UnitOfWork) -> None:
        """Refuse to go on under a lease that another worker has taken. Raises LeaseLostError."""
        held = self._lease
        # Not by the ORM, which takes several times as long: this is asked in every transaction.
        if held is None or unit.connection().scalar(_FENCE) != held.fence:
            with self._memory:
                if self._lease is held:
                    self._lease = Lease(self.holder, 0, 0)
            raise LeaseLostError("another worker has taken the lease")

    def guard(self, port: Port, *methods: str) -> Port:
        """The port, whose methods that act on the world raise LeaseLostError once another worker acts."""

        def require() -> None:
            with self.database.read() as unit:
                self.require(unit)

        return cast(Port, _Checked(port, methods, require))

    def renewed_by(self, port: Port, *methods: str) -> Port:
        """The port, whose methods renew the lease or raise LeaseLostError: for work that outlasts a lease."""

        def renew() -> None:
            if not self.hold():
                raise LeaseLostError("another worker has taken the lease")

        return cast(Port, _Checked(port, methods, renew))

    def release(self) -> None:
        """Let another worker take over at once."""
        if self._lease is None:
            return
        with self.database.write() as unit:
            known = unit.get(Lease, ONLY_ROW)
            if known is not None and known.fence == self._lease.fence:
                known.expires_unix_s = 0
        self._lease = Lease(self.holder, 0, 0)


@dataclass(frozen=True)
class LeasedDatabase:
    """``Database`` whose writes are all done under the lease, or not at all."""

    database: Database
    lease: WorkerLease

    def read(self) -> AbstractContextManager[UnitOfWork]:
        """A unit that changes nothing."""
        return self.database.read()

    @contextmanager
    def write(self) -> Iterator[UnitOfWork]:
        """A unit that is committed under the lease. Raises LeaseLostError."""
        with self.database.write() as unit:
            self.lease.require(unit)
            yield unit


class _Checked:
    """Stands in for a port, and runs a check before each call of some of its methods."""

    def __init__(self, port: object, methods: Sequence[str], check: Callable[[], None]) -> None:
        assert all(hasattr(port, name) for name in methods), "a misspelt method would go unchecked"
        self._port, self._methods, self._check = port, methods, check

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._port, name)

        def checked(*arguments: object, **options: object) -> object:
            self._check()
            return found(*arguments, **options)

        return checked if name in self._methods else found
