"""Keeps a round's parent adapter and its aggregate available in the hub's artifact store."""

import logging
from pathlib import Path

from collegium.client.errors import HubError
from collegium.system.clock import Clock
from collegium.system.retry import Backoff
from contracts.api.rounds import ProposalResponse, RoundResponse
from contracts.errors import ProtocolError
from contracts.protocol.phase import Phase
from tier_global.rounds.files import RoundFiles
from tier_global.rounds.hub_client import Hub
from tier_global.rounds.scoring import write_next_parent

_MAX_BACKOFF_S = 20.0

log = logging.getLogger("collegium.coordinator")


class AggregatePublisher:
    """Computes one round's aggregate and uploads it to the hub.

    Args:
        hub: Client of the hub's API.
        folder: Scratch folder for downloaded adapters.
        clock: Time source for the retry backoff.
    """

    def __init__(self, hub: Hub, folder: Path, clock: Clock) -> None:
        self._hub = hub
        self._failures = Backoff[None](clock)
        self._files = RoundFiles(folder, hub)
        self._parent_digest = ""
        """The parent whose presence in the store has been checked."""
        self._aggregated_proposals: list[ProposalResponse] = []
        """The proposals in the current aggregate; a chain reorganisation may change them."""
        self._unstored: list[str] = []

    def recheck_parent(self) -> None:
        """Make the next ``store`` call recheck that the hub has the adapter that the round started from.

        The hub may have lost the file by restoring a backup.
        """
        self._parent_digest = ""

    def store(self, view: RoundResponse) -> bool:
        """Aggregate the accepted proposals once the votes are counted, and upload the result to the hub.

        If the hub lacks the round's parent adapter, that is recomputed from earlier rounds and uploaded too.
        Each file is uploaded once. Errors are logged, not raised, so that an unavailable store does not keep
        nodes from replying.

        Returns:
            False if a later call should retry. True otherwise, even if the aggregate cannot be computed.
        """
        if not self._failures.is_ready(None):
            return False
        is_tallied = view.phase in (Phase.ATTESTING, Phase.FINAL)
        try:
            if self._parent_digest != view.parent_digest:
                self._ensure_parent(view)
                self._parent_digest = view.parent_digest
            if is_tallied and self._aggregated_proposals != _accepted(view):
                self._unstored.append(self._aggregate(view))
                self._aggregated_proposals = _accepted(view)
            while self._unstored:
                self._files.upload(self._unstored[0])
                log.info("the aggregate %s is stored", self._unstored.pop(0))
        except (HubError, OSError) as error:
            log.warning("cannot store the aggregate yet: %s", error)
            self._failures.record_failure(None, max_s=_MAX_BACKOFF_S)
            return False
        except ProtocolError as violation:
            log.error("cannot compute the aggregate: %s", violation)
            self._parent_digest, self._aggregated_proposals = (
                view.parent_digest,
                _accepted(view) if is_tallied else [],
            )
        return True

    def _ensure_parent(self, view: RoundResponse) -> None:
        """Rebuild the parent from the last final round if the store lacks it."""
        if view.parent_digest in self._unstored or self._hub.has_artifact(view.parent_digest):
            return
        earlier = (self._hub.round(view.task, number) for number in range(view.round - 1, 0, -1))
        if final := next((each for each in earlier if each.phase is Phase.FINAL), None):
            self._ensure_parent(final)
            log.warning(
                "the store lacks the parent %s: rebuilt from round %d", view.parent_digest, final.round
            )
            self._unstored.append(self._aggregate(final))

    def _aggregate(self, view: RoundResponse) -> str:
        spec = self._files.spec(self._hub.spec_digest(view.task))
        return write_next_parent(self._files, spec, view.parent_digest, _accepted(view))


def _accepted(view: RoundResponse) -> list[ProposalResponse]:
    return [proposal for proposal in view.proposals if proposal.accepted]
