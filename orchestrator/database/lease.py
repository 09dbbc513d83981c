"""The worker's lease, with fencing tokens.

The fence increases whenever the lease changes hands, and every write transaction checks it. A worker that
lost the lease without noticing (because it was suspended, or its clock is wrong) can therefore no longer
write.
"""

import logging
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from typing import Any, TypeVar, cast

from sqlalchemy import select

from collegium.common.system.clock_skew import CLOCK_SKEW_WARNING_S, describe_clock_skew
from collegium.common.web.errors import ApiError
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.database.tables import ONLY_ROW, Lease

logger = logging.getLogger(__name__)

_FENCE = select(Lease.__table__.c.fence)

Port = TypeVar("Port")


class LeaseLostError(ApiError):
    """Another worker has taken the lease."""

    code = "lease_lost"


def claim_lease(
    known: Lease | None, holder: str, fence: int | None, now_unix_s: int, duration_s: int
) -> Lease | None:
    """Decide whether a worker may take or renew the lease, the expiring lock of the only active worker.

    The holder can renew even after expiry, if nobody took over. A newly started worker takes over a lease
    with its own name at once: its predecessor is dead, or is locked out by the new fencing token.

    Args:
        known: The stored lease, if any.
        holder: The worker's name.
        fence: The fencing token (a counter of takeovers) that the worker last held, or None if it has just
            started.
        now_unix_s: Current time.
        duration_s: Duration of the new lease.

    Returns:
        The lease to store, or None if another worker holds it.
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
    """One worker's handle on the lease."""

    database: Database
    clock: WallClock
    holder: str
    duration_s: int
    _lease: Lease | None = field(default=None, init=False)
    _seen: tuple[tuple[int, int], int] | None = field(default=None, init=False)
    _has_logged_standby: bool = field(default=False, init=False)
    _memory: threading.Lock = field(default_factory=threading.Lock, init=False)
    """Keeps a thread that noticed an earlier loss from overwriting a newly acquired lease."""

    def hold(self) -> bool:
        """Acquire or renew the lease that makes this the only active worker. Return whether it is held."""
        now_unix_s = self.clock.now_unix_s()
        held = self._lease
        # Renew only after a third of the duration, because each write waits for the disk.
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
            # Fence 0 marks a worker that is no longer newly started, so it must wait for expiry.
            self._lease = Lease(self.holder, 0, 0)
            if not self._has_logged_standby:
                logger.warning("%s holds the lease: standing by", known.holder if known else "nobody")
            self._has_logged_standby = True
            return False
        if held is None or held.fence != lease.fence:
            logger.info("acquired the lease as %s, fence %d", self.holder, lease.fence)
        with self._memory:
            self._lease, self._has_logged_standby = lease, False
        return True

    def _by_own_clock(self, known: Lease, now_unix_s: int) -> Lease:
        """Cap the expiry at `duration_s` after the renewal was seen, as the holder's clock may be ahead."""
        renewal = (known.fence, known.expires_unix_s)
        if self._seen is None or self._seen[0] != renewal:
            ahead_s = known.expires_unix_s - self.duration_s - now_unix_s
            if ahead_s > CLOCK_SKEW_WARNING_S and (self._seen is None or self._seen[0][0] != known.fence):
                logger.warning("%s", describe_clock_skew(self.holder, ahead_s, known.holder))
            self._seen = renewal, now_unix_s + self.duration_s
        return Lease(known.holder, known.fence, min(known.expires_unix_s, self._seen[1]))

    @contextmanager
    def seized(self) -> Iterator[None]:
        """Take the lease (the lock of the only active worker) by force for the duration of the block.

        The previous holder notices at its next write, and can take the lease again afterwards.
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
        """Check, within a transaction, that this worker holds the lease, the lock of the only active worker.

        Raises:
            LeaseLostError: Another worker has taken the lease, or this one never held it.
        """
        held = self._lease
        # Bypass the ORM, which is several times slower: this runs in every transaction.
        if held is None or unit.connection().scalar(_FENCE) != held.fence:
            with self._memory:
                if self._lease is held:
                    self._lease = Lease(self.holder, 0, 0)
            raise LeaseLostError("another worker has taken the lease")

    def with_check(self, port: Port, *methods: str) -> Port:
        """Wrap an object so that the named methods first check that this is still the only active worker.

        The wrapped methods raise `LeaseLostError` if it is not.
        """

        def require() -> None:
            with self.database.read() as unit:
                self.require(unit)

        return cast(Port, _Checked(port, methods, require))

    def with_renewal(self, port: Port, *methods: str) -> Port:
        """Wrap an object so that the named methods first renew the lease, the active worker's expiring lock.

        The wrapped methods raise `LeaseLostError` if another worker has taken the lease.
        """

        def renew() -> None:
            if not self.hold():
                raise LeaseLostError("another worker has taken the lease")

        return cast(Port, _Checked(port, methods, renew))

    def release(self) -> None:
        """Give up the lock of the only active worker, so that another worker can take over at once."""
        if self._lease is None:
            return
        with self.database.write() as unit:
            known = unit.get(Lease, ONLY_ROW)
            if known is not None and known.fence == self._lease.fence:
                known.expires_unix_s = 0
        self._lease = Lease(self.holder, 0, 0)


@dataclass(frozen=True)
class LeasedDatabase:
    """A `Database` whose write transactions commit only while the lease is held."""

    database: Database
    lease: WorkerLease

    def read(self) -> AbstractContextManager[UnitOfWork]:
        """Open a read-only transaction."""
        return self.database.read()

    @contextmanager
    def write(self) -> Iterator[UnitOfWork]:
        """Open a write transaction, or raise `LeaseLostError` if this is no longer the active worker."""
        with self.database.write() as unit:
            self.lease.require(unit)
            yield unit


class _Checked:
    """Proxy that runs a check before each call of the given methods."""

    def __init__(self, port: object, methods: Sequence[str], check: Callable[[], None]) -> None:
        assert all(hasattr(port, name) for name in methods), "a misspelt method would go unchecked"
        self._port, self._methods, self._check = port, methods, check

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._port, name)

        def checked(*arguments: object, **options: object) -> object:
            self._check()
            return found(*arguments, **options)

        return checked if name in self._methods else found
