"""Computes aggregates for the hub, which stores them and compares them with the chain's."""

import logging
from pathlib import Path

from collegium.common.hub_errors import HubError, HubUnavailableError
from collegium.common.system.clock import Clock
from collegium.common.system.retry import Backoff
from contracts.api.lineage import hash_aggregate_inputs
from contracts.api.rounds import ProposalResponse, RoundResponse, VoterMetric
from contracts.digests import ZERO_DIGEST
from contracts.errors import InvalidAdapterError, ProtocolError
from contracts.protocol.phase import Phase
from tier_global.errors import AggregateMismatchError
from tier_global.rounds.files import RoundFileMissingError, RoundFiles
from tier_global.rounds.hub_client import HttpHub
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

    def __init__(self, hub: HttpHub, folder: Path, clock: Clock) -> None:
        self._hub = hub
        self._failures = Backoff[None](clock)
        self._files = RoundFiles(folder, hub)
        self._parent_digest = ""
        """The parent whose presence in the store has been checked."""
        self._aggregated_proposals: list[ProposalResponse] = []
        """The proposals in the current aggregate; a chain reorganisation may change them."""
        self._unstored: list[str] = []
        self._metrics: dict[str, VoterMetric] = {}
        self._computed: dict[str, str] = {}
        """Aggregates by the hash of their inputs, so that a retry does not compute them again."""

    def recheck_parent(self) -> None:
        """Make the next ``store`` call recheck that the hub has the adapter that the round started from.

        The hub may have lost the file by restoring a backup.
        """
        self._parent_digest = ""

    def store(self, view: RoundResponse) -> bool:
        """Aggregate the accepted proposals once the votes are counted, and upload the result to the hub.

        Earlier aggregates that the hub has not checked are recomputed first, and so is a parent that it
        lacks. Each file is uploaded once. The hub's errors are logged, not raised, so that an unavailable
        store does not keep nodes from replying.

        Returns:
            False if a later call should retry. True otherwise, even if the aggregate cannot be computed.

        Raises:
            AggregateMismatchError: The round descends from a forged model.
        """
        if not self._failures.is_ready(None):
            return False
        is_tallied = view.phase in (Phase.ATTESTING, Phase.FINAL)
        try:
            if self._parent_digest != view.parent_digest:
                self._check_earlier_rounds(view)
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

    def report_metric(self, view: RoundResponse, node: str, metric: VoterMetric) -> None:
        """Note a voter's metric of the aggregate, and give the hub the median.

        Raises:
            HubUnavailableError: Repeat the call, because the hub may have to pause the task for this report.
        """
        self._metrics[node] = metric
        median = VoterMetric.from_reports(self._metrics.values())
        inputs = hash_aggregate_inputs(view.parent_digest, _accepted(view))
        if digest := self._computed.get(inputs):
            try:
                self._hub.report_aggregate(view.task, view.round, inputs, digest, median)
            except HubUnavailableError:
                raise
            except HubError as error:
                log.warning("cannot report the aggregate's metric: %s", error)

    def _check_earlier_rounds(self, view: RoundResponse) -> None:
        """Recompute the rounds that became final without a coordinator, and stop at a forged one."""
        if view.round == 1:
            return
        checks = self._hub.aggregate_checks(view.task)
        if checks.forged_round is not None and checks.forged_round < view.round:
            raise AggregateMismatchError(view.task, checks.forged_round)
        for number in (each for each in checks.unchecked_rounds if each < view.round):
            final = self._hub.round(view.task, number)
            try:
                if self._aggregate(final) != final.aggregate_digest:
                    raise AggregateMismatchError(view.task, number)
            except InvalidAdapterError as error:
                raise AggregateMismatchError(view.task, number) from error
            except RoundFileMissingError as error:
                # Nodes that attested the round have checked it, and need none of its files.
                log.warning("round %d stays unchecked: %s", number, error)

    def _ensure_parent(self, view: RoundResponse) -> None:
        """Rebuild the parent from the last final round if the store lacks it."""
        if view.parent_digest in self._unstored or self._hub.has_artifact(view.parent_digest):
            return
        earlier = (self._hub.round(view.task, number) for number in range(view.round - 1, 0, -1))
        if final := next(
            (each for each in earlier if each.phase is Phase.FINAL and not each.is_voided), None
        ):
            self._ensure_parent(final)
            log.warning(
                "the store lacks the parent %s: rebuilt from round %d", view.parent_digest, final.round
            )
            self._unstored.append(self._aggregate(final))

    def _aggregate(self, view: RoundResponse) -> str:
        """Write a round's aggregate, and report and return its digest."""
        inputs = hash_aggregate_inputs(view.parent_digest, _accepted(view))
        if inputs not in self._computed:
            spec = self._files.spec(self._hub.spec_digest(view.task))
            try:
                self._computed[inputs] = write_next_parent(
                    self._files, spec, view.parent_digest, _accepted(view)
                )
            except InvalidAdapterError:
                self._hub.report_aggregate(view.task, view.round, inputs, ZERO_DIGEST)
                raise
        self._hub.report_aggregate(view.task, view.round, inputs, self._computed[inputs])
        return self._computed[inputs]


def _accepted(view: RoundResponse) -> list[ProposalResponse]:
    return [proposal for proposal in view.proposals if proposal.accepted]
