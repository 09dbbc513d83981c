"""Fair concurrency limits for requests, per principal and in total.

Requests over the limit are queued, never rejected. A queued request holds only its connection and headers.
The request timeout limits its wait, and the connection limit caps the queue.
"""

import asyncio
import threading
from collections import Counter, OrderedDict, deque
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from typing import Literal

from collegium.common.web.addresses import normalize_address
from contracts.api.identity import Role
from orchestrator.web.access.principal import Principal

MAX_AUTHENTICATED = 96
MAX_PER_PRINCIPAL: dict[Role, int] = {"admin": 32, "coordinator": 32, "operator": 8, "auditor": 8}
"""Admin and coordinator relay messages for all networks, and concurrent messages share a transaction."""

AnonymousWork = Literal["request", "provider"]
MAX_ANONYMOUS: dict[AnonymousWork, int] = {"request": 8, "provider": 4}
"""Separate limits for short requests and for requests that wait for the identity provider."""
MAX_PER_ADDRESS: dict[AnonymousWork, int] = {"request": 2, "provider": 1}
MAX_CREDENTIAL_LOOKUPS = 16
"""Concurrent token and session lookups. Anyone can trigger them, so they are queued per address."""
THREADS = MAX_AUTHENTICATED + sum(MAX_ANONYMOUS.values()) + MAX_CREDENTIAL_LOOKUPS + 24
"""Size of the thread pool: one thread per slot, plus some for streams."""


@dataclass(eq=False)
class _Waiter:
    """A queued request."""

    max_per_key: int
    ready: asyncio.Future[None]
    is_given: bool = False

    def give(self) -> None:
        """Wake the request, which may belong to another event loop."""
        self.is_given = True
        self.ready.get_loop().call_soon_threadsafe(self._wake)

    def _wake(self) -> None:
        if not self.ready.done():
            self.ready.set_result(None)


class ConcurrencyLimiter:
    """An async semaphore with a limit per key and round-robin fairness between keys.

    Args:
        limit: Maximum number of slots in use across all keys.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._running = Counter[str]()
        self._waiting = OrderedDict[str, deque[_Waiter]]()
        # Tests serve one application from several event loops.
        self._lock = threading.Lock()

    @asynccontextmanager
    async def slot(self, principal: str, max_per_key: int) -> AsyncIterator[None]:
        """Wait until a request may run, and count it as running for the duration of the block.

        Waits while the overall limit is reached, or while the caller `principal` already has `max_per_key`
        requests running.
        """
        await self._begin(principal, max_per_key)
        try:
            yield
        finally:
            with self._lock:
                self._end(principal)

    async def _begin(self, principal: str, max_per_key: int) -> None:
        with self._lock:
            if principal not in self._waiting and self._may_begin(principal, max_per_key):
                self._running[principal] += 1
                return
            waiter = _Waiter(max_per_key, asyncio.get_running_loop().create_future())
            self._waiting.setdefault(principal, deque()).append(waiter)
        try:
            await waiter.ready
        except asyncio.CancelledError:
            with self._lock:
                if waiter.is_given:
                    self._end(principal)
                else:
                    self._leave(principal, waiter)
            raise

    def _may_begin(self, principal: str, max_per_key: int) -> bool:
        return self._running.total() < self._limit and self._running[principal] < max_per_key

    def _end(self, principal: str) -> None:
        """Release a slot and pass it to the next key in turn."""
        self._running[principal] -= 1
        if not self._running[principal]:
            del self._running[principal]
        for waiting, waiters in self._waiting.items():
            if self._may_begin(waiting, waiters[0].max_per_key):
                self._running[waiting] += 1
                waiter = waiters[0]
                self._leave(waiting, waiter)
                if waiting in self._waiting:
                    self._waiting.move_to_end(waiting)
                waiter.give()
                return

    def _leave(self, principal: str, waiter: _Waiter) -> None:
        waiters = self._waiting[principal]
        waiters.remove(waiter)
        if not waiters:
            del self._waiting[principal]


class RequestSlots:
    """Separate concurrency limits, so that unauthenticated clients cannot delay authenticated ones."""

    def __init__(self) -> None:
        self._members = ConcurrencyLimiter(MAX_AUTHENTICATED)
        self._anonymous = {work: ConcurrencyLimiter(limit) for work, limit in MAX_ANONYMOUS.items()}
        self._lookups = ConcurrencyLimiter(MAX_CREDENTIAL_LOOKUPS)

    def for_lookup(self, address: str) -> AbstractAsyncContextManager[None]:
        """Return a context manager that limits concurrent token and session lookups, fairly by IP address."""
        return self._lookups.slot(normalize_address(address), MAX_CREDENTIAL_LOOKUPS)

    def for_principal(self, principal: Principal) -> AbstractAsyncContextManager[None]:
        """Return a context manager that limits concurrent requests, per account and in total."""
        return self._members.slot(principal.account, MAX_PER_PRINCIPAL[principal.role])

    def for_anonymous(
        self, address: str, work: AnonymousWork = "request"
    ) -> AbstractAsyncContextManager[None]:
        """Return a context manager that limits concurrent unauthenticated requests, per IP and in total."""
        return self._anonymous[work].slot(normalize_address(address), MAX_PER_ADDRESS[work])
