"""Who is at work: so many requests of each principal at a time, and the others in turn.

Nobody is refused here. A request that waits holds a connection and its head, not yet a body or a thread; how
long it may wait is the request's own deadline, and how many connections there are is bounded by the server.
"""

import asyncio
import threading
from collections import Counter, OrderedDict, deque
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from typing import Literal

from contracts.api.identity import Role
from orchestrator.web.access.addresses import normalize_address
from orchestrator.web.access.principal import Principal

MAX_AUTHENTICATED = 96
MAX_PER_PRINCIPAL: dict[Role, int] = {"admin": 32, "coordinator": 32, "operator": 8, "auditor": 8}
"""The hub's own programs hand in what all networks have signed, and what comes together is done together."""

AnonymousWork = Literal["request", "provider"]
MAX_ANONYMOUS: dict[AnonymousWork, int] = {"request": 8, "provider": 4}
"""By what it takes: a short look, or an answer of the identity provider."""
MAX_PER_ADDRESS: dict[AnonymousWork, int] = {"request": 2, "provider": 1}
MAX_CREDENTIAL_LOOKUPS = 16
"""At tokens and sessions, which anybody may have made up: where many come, each address has its turn."""
THREADS = MAX_AUTHENTICATED + sum(MAX_ANONYMOUS.values()) + MAX_CREDENTIAL_LOOKUPS + 24
"""One for each who is at work, and some for what streams read."""


@dataclass(eq=False)
class _Waiter:
    """A request that waits for its turn."""

    max_per_key: int
    ready: asyncio.Future[None]
    is_given: bool = False

    def give(self) -> None:
        """Let it begin; its event loop may be another one than this."""
        self.is_given = True
        self.ready.get_loop().call_soon_threadsafe(self._wake)

    def _wake(self) -> None:
        if not self.ready.done():
            self.ready.set_result(None)


class ConcurrencyLimiter:
    """``limit`` at work altogether; where several principals wait, each gets a place in turn."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._running = Counter[str]()
        self._waiting = OrderedDict[str, deque[_Waiter]]()
        # An application may be served by several event loops, as tests do it.
        self._lock = threading.Lock()

    @asynccontextmanager
    async def slot(self, principal: str, max_per_key: int) -> AsyncIterator[None]:
        """A block of a principal's work, of which ``max_per_key`` are under way at a time."""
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
        """Give a place back, and to whoever's turn it is."""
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
    """Places for who has shown a good credential, others for strangers: neither waits for the other."""

    def __init__(self) -> None:
        self._members = ConcurrencyLimiter(MAX_AUTHENTICATED)
        self._anonymous = {work: ConcurrencyLimiter(limit) for work, limit in MAX_ANONYMOUS.items()}
        self._lookups = ConcurrencyLimiter(MAX_CREDENTIAL_LOOKUPS)

    def for_lookup(self, address: str) -> AbstractAsyncContextManager[None]:
        """A block that looks up who somebody is."""
        return self._lookups.slot(normalize_address(address), MAX_CREDENTIAL_LOOKUPS)

    def for_principal(self, principal: Principal) -> AbstractAsyncContextManager[None]:
        """A block of work for somebody known."""
        return self._members.slot(principal.account, MAX_PER_PRINCIPAL[principal.role])

    def for_anonymous(
        self, address: str, work: AnonymousWork = "request"
    ) -> AbstractAsyncContextManager[None]:
        """A block of work for somebody who has shown nothing yet."""
        return self._anonymous[work].slot(normalize_address(address), MAX_PER_ADDRESS[work])
