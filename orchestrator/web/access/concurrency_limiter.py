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
from orchestrator.web.access.addresses import network_of
from orchestrator.web.access.principal import Principal

MAX_OF_MEMBERS = 96
MAX_OF_ONE: dict[Role, int] = {"admin": 32, "coordinator": 32, "operator": 8, "auditor": 8}
"""The hub's own programs hand in what all networks have signed, and what comes together is done together."""

StrangersWork = Literal["request", "provider"]
MAX_OF_STRANGERS: dict[StrangersWork, int] = {"request": 8, "provider": 4}
"""By what it takes: a short look, or an answer of the identity provider."""
MAX_OF_ONE_STRANGER: dict[StrangersWork, int] = {"request": 2, "provider": 1}
LOOKS_AT_ONCE = 16
"""At tokens and sessions, which anybody may have made up: where many come, each address has its turn."""
THREADS = MAX_OF_MEMBERS + sum(MAX_OF_STRANGERS.values()) + LOOKS_AT_ONCE + 24
"""One for each who is at work, and some for what streams read."""


@dataclass(eq=False)
class _Place:
    """A request that waits for its turn."""

    max_each: int
    wakes: asyncio.Future[None]
    is_given: bool = False

    def give(self) -> None:
        """Let it begin; its event loop may be another one than this."""
        self.is_given = True
        self.wakes.get_loop().call_soon_threadsafe(self._wake)

    def _wake(self) -> None:
        if not self.wakes.done():
            self.wakes.set_result(None)


class Turns:
    """``most`` at work altogether; where several principals wait, each gets a place in turn."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._at_work = Counter[str]()
        self._waiting = OrderedDict[str, deque[_Place]]()
        # An application may be served by several event loops, as tests do it.
        self._lock = threading.Lock()

    @asynccontextmanager
    async def of(self, principal: str, max_each: int) -> AsyncIterator[None]:
        """A block of a principal's work, of which ``max_each`` are under way at a time."""
        await self._begin(principal, max_each)
        try:
            yield
        finally:
            with self._lock:
                self._end(principal)

    async def _begin(self, principal: str, max_each: int) -> None:
        with self._lock:
            if principal not in self._waiting and self._may_begin(principal, max_each):
                self._at_work[principal] += 1
                return
            place = _Place(max_each, asyncio.get_running_loop().create_future())
            self._waiting.setdefault(principal, deque()).append(place)
        try:
            await place.wakes
        except asyncio.CancelledError:
            with self._lock:
                if place.is_given:
                    self._end(principal)
                else:
                    self._leave(principal, place)
            raise

    def _may_begin(self, principal: str, max_each: int) -> bool:
        return self._at_work.total() < self._most and self._at_work[principal] < max_each

    def _end(self, principal: str) -> None:
        """Give a place back, and to whoever's turn it is."""
        self._at_work[principal] -= 1
        if not self._at_work[principal]:
            del self._at_work[principal]
        for waiting, places in self._waiting.items():
            if self._may_begin(waiting, places[0].max_each):
                self._at_work[waiting] += 1
                place = places[0]
                self._leave(waiting, place)
                if waiting in self._waiting:
                    self._waiting.move_to_end(waiting)
                place.give()
                return

    def _leave(self, principal: str, place: _Place) -> None:
        places = self._waiting[principal]
        places.remove(place)
        if not places:
            del self._waiting[principal]


class Places:
    """Places for who has shown a good credential, others for strangers: neither waits for the other."""

    def __init__(self) -> None:
        self._members = Turns(MAX_OF_MEMBERS)
        self._strangers = {work: Turns(most) for work, most in MAX_OF_STRANGERS.items()}
        self._looks = Turns(LOOKS_AT_ONCE)

    def of_look(self, address: str) -> AbstractAsyncContextManager[None]:
        """A block that looks up who somebody is."""
        return self._looks.of(network_of(address), LOOKS_AT_ONCE)

    def of_member(self, principal: Principal) -> AbstractAsyncContextManager[None]:
        """A block of work for somebody known."""
        return self._members.of(principal.account, MAX_OF_ONE[principal.role])

    def of_stranger(self, address: str, work: StrangersWork = "request") -> AbstractAsyncContextManager[None]:
        """A block of work for somebody who has shown nothing yet."""
        return self._strangers[work].of(network_of(address), MAX_OF_ONE_STRANGER[work])
