"""Holds the RPC endpoints against one another, notes what is wrong, and has the sound ones asked first."""

import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace

from sqlalchemy import delete

from collegium.system.clock_skew import CLOCK_SKEW_WARNING_S, describe_clock_skew
from orchestrator.chain.ports import ChainError
from orchestrator.chain.rpc_health.assessment import Sighting, first_dispute, judge
from orchestrator.chain.rpc_health.endpoint import Witness
from orchestrator.chain.rpc_health.tables import Verdict
from orchestrator.common.clock import Clock
from orchestrator.database import Database

CHECKED_EVERY_S = 10
_MAX_BLOCKS = 50
"""Compared in one look, the newest when there are more."""

logger = logging.getLogger(__name__)


@dataclass
class Witnesses:
    """The endpoints of the chain ``chain_id``; ``avoid`` is told which of them to ask last."""

    database: Database
    clock: Clock
    witnesses: Sequence[Witness]
    chain_id: int
    confirmations: int
    avoid: Callable[[Iterable[str]], None]
    _checked_unix_s: int | None = field(default=None, init=False)
    _agreed_to: int = field(default=-1, init=False)
    _told_ahead_s: dict[str, float] = field(default_factory=dict, init=False)
    _told: dict[str, str | None] = field(default_factory=dict, init=False)

    def run_once(self) -> None:
        """Look at all endpoints, if it is time to."""
        now_unix_s = self.clock.now_unix_s()
        last = self._checked_unix_s
        # Also when the clock was set back.
        if last is not None and last <= now_unix_s < last + CHECKED_EVERY_S:
            return
        self._checked_unix_s = now_unix_s
        verdicts = judge(self._sightings(), self.chain_id, now_unix_s)
        self.avoid(each.name for each in verdicts if each.fault is not None and not each.is_disputed)
        for verdict in verdicts:
            if self._told.get(verdict.name) != verdict.fault:
                logger.warning("%s", verdict.fault or f"the {verdict.name} is sound again")
            self._told[verdict.name] = verdict.fault
        with self.database.write() as unit:
            unit.execute(delete(Verdict))
            unit.add_all(verdicts)

    def _sightings(self) -> list[Sighting]:
        asked = [self._seen(witness) for witness in self.witnesses]
        sound = [each for each in asked if each.error is None and each.chain_id == self.chain_id]
        heads = [each.head for each in sound if each.head is not None]
        last = min(heads, default=-1) - self.confirmations
        first = max(self._agreed_to + 1, last - _MAX_BLOCKS + 1, 0)
        if len(sound) < 2 or first > last:
            return asked
        pairs = zip(self.witnesses, asked, strict=True)
        found = [
            self._heard(witness, each, first, last) if each in sound else each for witness, each in pairs
        ]
        dispute = first_dispute(found)
        # What they differ on is looked at again until they agree.
        self._agreed_to = last if dispute is None else dispute - 1
        return found

    def _seen(self, witness: Witness) -> Sighting:
        chain_id = None
        try:
            chain_id = witness.rpc.request_int("eth_chainId")
            ahead_s = witness.rpc.clock_ahead_s()
            if abs(ahead_s - self._told_ahead_s.get(witness.name, 0)) > CLOCK_SKEW_WARNING_S:
                self._told_ahead_s[witness.name] = ahead_s
                if abs(ahead_s) > CLOCK_SKEW_WARNING_S:
                    logger.warning("%s", describe_clock_skew(f"the chain at the {witness.name}", ahead_s))
            return Sighting(witness.name, chain_id, witness.rpc.request_int("eth_blockNumber"))
        except ChainError as error:
            return Sighting(witness.name, chain_id, error=error)

    def _heard(self, witness: Witness, seen: Sighting, first: int, last: int) -> Sighting:
        try:
            return replace(seen, accounts=dict(witness.accounts(first, last)))
        except ChainError as error:
            return replace(seen, error=error)
