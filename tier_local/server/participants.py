"""The sites that take part in a job, and the requests that the server sends them."""

import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Generic, Protocol, TypeVar

from collegium.common.cli.exit_codes import ExitCode
from contracts.adapter.manifest import Buffer, Manifest, Tensors
from contracts.buffers import split_buffer
from contracts.errors import ProtocolError
from tier_local.common.errors import (
    PROCESS_KILLED_MESSAGE,
    InvalidInputError,
    JobFailedError,
    SiteRefusalError,
)
from tier_local.common.network import Roster
from tier_local.common.report import ExclusionReason
from tier_local.common.rules import Rule
from tier_local.messages import Failure, Precheck, Reply, Request
from tier_local.server.replies import ReplyReader
from tier_local.transfers import FileTransport, publish_chunks

T = TypeVar("T")


@dataclass(frozen=True)
class OutgoingRequest(Generic[T]):
    """A request with its recipients and its files, and how to read each reply.

    Attributes:
        request: The request, without the addresses of its files.
        read: The method of `ReplyReader` for the expected reply.
        sites: The recipients.
        adapters: The request's adapters, by name.
        proposals: The files that an evaluation's recipes use, by digest.
        updates: The encrypted updates for a swarm's aggregator, by sender.
        probes: The file of an evaluation's probe records.
        model: The file of a final model.
        delta: The delta file from which the sites compute the adapter to start from.
        turn: In a cycle, this request's position among those of its inner round.
        turns: Their number.
        time_share: The fraction of its time that it may use. Masking needs the rest for later requests.
        spare_sites: The number of further site failures that the job tolerates.
        precheck: If set, enough sites must accept this before any gets the request. Otherwise a hospital
            could spend its budget on a job that fails because another one refuses.
        meter: Counts the bytes of the files in both directions.
    """

    request: Request
    read: Callable[[ReplyReader, Reply], T]
    sites: Collection[str]
    adapters: Mapping[str, Tensors] = field(default_factory=dict)
    proposals: Mapping[str, Buffer] = field(default_factory=dict)
    updates: Mapping[str, Buffer] = field(default_factory=dict)
    probes: Buffer | None = None
    model: Buffer | None = None
    delta: Buffer | None = None
    turn: int = 0
    turns: int = 1
    time_share: float = 1.0
    spare_sites: int = 0
    precheck: Precheck | None = None

    @property
    def min_replies(self) -> int:
        """The number of successful replies without which the job fails."""
        return len(self.sites) - self.spare_sites

    def publish(self, transport: FileTransport, manifest: Manifest, folder: Path) -> Request:
        """Offer the files for download from copies in `folder`; return the request with their addresses."""
        adapters = {
            name: publish_chunks(transport, manifest.iter_chunks(each), folder)
            for name, each in self.adapters.items()
        }
        proposals, updates = (
            {name: publish_chunks(transport, split_buffer(data), folder) for name, data in each.items()}
            for each in (self.proposals, self.updates)
        )
        probes, model, delta = (
            None if data is None else publish_chunks(transport, split_buffer(data), folder)
            for data in (self.probes, self.model, self.delta)
        )
        files = {
            "adapters": adapters,
            "proposals": proposals,
            "updates": updates,
            "probes": probes,
            "model": model,
            "delta": delta,
        }
        return self.request.model_copy(update={name: each for name, each in files.items() if each})

    def receive(self, reader: ReplyReader, reply: Reply) -> T | Failure:
        """Read a site's reply. An invalid one or a failed download is returned as a failure of that site.

        Raises:
            OSError: The server's disk is full.
        """
        try:
            return reply if isinstance(reply, Failure) else self.read(reader, reply)
        except (JobFailedError, ProtocolError) as error:
            return Failure.from_error(JobFailedError(str(error)))


class Send(Protocol):
    """The way to the sites: NVFlare, or a call in the same process."""

    def __call__(self, delivery: OutgoingRequest[T], /) -> Mapping[str, T | Failure]:
        """Deliver a request, and return what was received in time, by site."""


class Participants:
    """The sites of one job. A site that fails or does not reply gets no further request.

    Attributes:
        active: The sorted sites that still take part.
        left_out: The reason why each other site does not.
        refusals: The policy rule of each of those that refused.
    """

    def __init__(self, roster: Roster, send: Send) -> None:
        self._min_sites, self._deadline_unix_s = roster.min_sites, roster.reply_deadline_unix_s
        self._send, self._has_asked = send, False
        self.active = sorted(roster.sites)
        self.left_out: dict[str, ExclusionReason] = {}
        self.refusals: dict[str, Rule] = {}

    def ask(self, delivery: OutgoingRequest[T], *, min_sites: int = 0) -> dict[str, T]:
        """Return the successful replies in order of site name, so that no result depends on timing.

        Args:
            delivery: The request. A job's first one is preceded by a precheck, unless it is one.
            min_sites: The number of sites that must remain, if that is more than the network requires.

        Raises:
            InnerRoundError: Too few sites remain. Carries the first failed site's error, and is a
                `SiteRefusalError` if that site's policy refused.
        """
        request, required = delivery.request, max(min_sites, self._min_sites)
        if not self._has_asked and not isinstance(request, Precheck):
            delivery = replace(delivery, precheck=Precheck(job=request.job))
        self._has_asked = True
        replies = self._send(replace(delivery, spare_sites=len(self.active) - required))
        results: dict[str, T] = {}
        for site in sorted(delivery.sites):
            if site not in replies:
                self.left_out[site] = "no reply"
            elif isinstance(reply := replies[site], Failure):
                self.left_out[site] = "failed"
                if reply.rule is not None:
                    self.refusals[site] = reply.rule
            else:
                results[site] = reply
        self.active = [site for site in self.active if site not in self.left_out]
        if len(self.active) < required:
            raise self._explain_shortfall(replies, required)
        return results

    def ask_one(self, delivery: OutgoingRequest[T]) -> T:
        """Ask the sites in turn for a result that all would compute alike, and return the first success.

        Raises:
            InnerRoundError: All have failed. It is the last one's error, as in `ask`.
        """
        *others, last = self.active
        for turn, site in enumerate(others):
            # One that hangs must leave time for the others.
            attempt = replace(delivery, sites=[site], spare_sites=1, time_share=1 / (len(others) + 1 - turn))
            if (reply := self._send(attempt).get(site)) is not None and not isinstance(reply, Failure):
                self.active = [site]
                return reply
            self.left_out[site] = "no reply" if reply is None else "failed"
        self.active, self._min_sites, self._has_asked = [last], 1, True
        return self.ask(replace(delivery, sites=[last]))[last]

    def ask_optionally(self, delivery: OutgoingRequest[T]) -> list[T] | None:
        """Return all recipients' replies in their order, or None. A site that fails is not left out."""
        replies = self._send(replace(delivery, spare_sites=len(delivery.sites)))
        results = [
            each for site in delivery.sites if not isinstance(each := replies.get(site), Failure | None)
        ]
        return results if len(results) == len(delivery.sites) else None

    def restrict_to(self, cohort: Collection[str], *, min_sites: int) -> None:
        """Leave out the sites that missed an earlier attempt, if all of its cohort remain and suffice."""
        if len(set(cohort)) >= max(min_sites, self._min_sites) and set(cohort) <= set(self.active):
            self.left_out |= {site: "no reply" for site in self.active if site not in cohort}
            self.active = sorted(set(cohort))

    def _explain_shortfall(self, replies: Mapping[str, object], required: int) -> Exception:
        for site in sorted(replies):
            if isinstance(failure := replies[site], Failure):
                if failure.rule is not None:
                    return SiteRefusalError(site, failure.rule)
                error = InvalidInputError if failure.exit_code is ExitCode.BAD_INPUT else JobFailedError
                return error(f"site {site}: {failure.message}")
        why = "" if time.time() >= self._deadline_unix_s else f": {PROCESS_KILLED_MESSAGE}"
        silent = ", ".join(site for site, reason in self.left_out.items() if reason == "no reply")
        return JobFailedError(
            f"{len(self.active)} sites replied, {required} are required; no reply from {silent}{why}"
        )
