"""The server's list of the tasks that its node offers, and of each hospital's part in them.

Node and sites send their whole state again and again, so a restart loses nothing for long.
`tier_local.nvflare.provisioning.offer_channel` carries the calls. This module does not import NVFlare.
"""

import math
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path

from collegium.common.system.files import atomic_write
from contracts.api.lifecycle import (
    MAX_SITES,
    HospitalReports,
    Offer,
    OfferList,
    Participation,
    WaitCause,
)
from contracts.api.status import SiteHeartbeat, SiteProblem
from contracts.digests import sha256_digest

MAX_NODE_SILENCE_S = 60.0
_FOLDER = "offers"
_JOB_PROBLEMS: dict[SiteProblem | None, WaitCause] = {
    "policy_refused": "policy_refused",
    "model_missing": "model_missing",
    "failed": "failed",
}
"""The reasons for a failed job that a hospital's own report may not show."""


class OfferBoard:
    """Passes a node's offers to its hospitals, and their reports back. Thread-safe.

    Args:
        folder: Holds the offers' specs and plugins, named by digest.
        now_unix_s: The clock.
    """

    def __init__(self, folder: Path, now_unix_s: Callable[[], float] = time.time) -> None:
        self._folder, self._now_unix_s = folder, now_unix_s
        self._changed = threading.Condition()
        self._offers: tuple[Offer, ...] | None = None
        self._posted_unix_s = now_unix_s()
        self._clock_ahead_s = 0.0
        self._reports: dict[str, dict[str, Participation]] = {}
        self._shares_status: dict[str, bool] = {}
        self._report_counts = Counter[str]()
        self._connections = Counter[str]()
        self._failures: dict[tuple[str, str], Participation] = {}

    def post(self, offers: tuple[Offer, ...], file: bytes = b"", chain_unix_s: float | None = None) -> None:
        """Replace the offers, store one of their files, and delete the files that they no longer need.

        The sites' time follows `chain_unix_s`, because a single hospital's server shares its site's clock.

        Raises:
            OSError: The disk is full.
        """
        with self._changed:
            self._offers, self._posted_unix_s = offers, self._now_unix_s()
            if chain_unix_s is not None:
                self._clock_ahead_s = self._posted_unix_s - chain_unix_s
            self._folder.mkdir(mode=0o700, exist_ok=True)
            if file:
                atomic_write(self._folder / sha256_digest(file), file)
            for old in set(self._folder.iterdir()) - {self._folder / each for each in self._list_files()}:
                old.unlink()

    def read_file(self, digest: str) -> bytes:
        """Return an offer's spec or plugin, or no bytes if the node has not sent it."""
        with suppress(FileNotFoundError):
            return (self._folder / digest).read_bytes()
        return b""

    @contextmanager
    def connect(self, site: str) -> Iterator[None]:
        """Count a site as connected during the block."""
        with self._changed:
            self._connections[site] += 1
        try:
            yield
        finally:
            with self._changed:
                self._connections -= Counter([site])
                self._changed.notify_all()

    def report(
        self, site: str, participations: dict[str, Participation], shares_status: bool | None = None
    ) -> OfferList:
        """Replace a site's report and, unless it is None, its `share_status`. Return the offers."""
        with self._changed:
            if shares_status is not None:
                self._shares_status[site] = shares_status
            earlier = self._reports.pop(site, {})
            for digest in earlier:
                if earlier[digest] != participations.get(digest):
                    # The hospital may have removed the cause.
                    self._failures.pop((site, digest), None)
            # Hospitals that have left the network give way.
            self._reports = dict([*self._reports.items(), (site, participations)][-MAX_SITES:])
            self._report_counts[site] += 1
            self._changed.notify_all()
            is_silent = self._now_unix_s() - self._posted_unix_s > MAX_NODE_SILENCE_S
            since_unix_s = int(self._posted_unix_s) if is_silent else None
            failures = {digest: each for (name, digest), each in self._failures.items() if name == site}
            return OfferList(
                offers=self._offers,
                failures=failures,
                node_silent_since_unix_s=since_unix_s,
                now_unix_s=int(self._now_unix_s() - self._clock_ahead_s),
            )

    def record_outcome(self, spec_digest: str, heartbeats: Iterable[SiteHeartbeat]) -> None:
        """Note which of the ready sites failed in a task's latest job, and which did not."""
        with self._changed:
            for each in heartbeats:
                key, own = (each.name, spec_digest), self._reports.get(each.name, {}).get(spec_digest)
                if (cause := _JOB_PROBLEMS.get(each.problem)) is None:
                    self._failures.pop(key, None)
                elif own is not None and own.decision == "ready" and own.obstacle is None:
                    failure = {"obstacle": cause, "since_unix_s": int(self._now_unix_s())}
                    self._failures.setdefault(key, own.model_copy(update=failure))

    def wait_for_unready(self, spec_digest: str, timeout_s: float) -> None:
        """Wait until each connected site that is not ready for a task has confirmed that, or has changed."""
        with self._changed:
            # The first report from now on may have been on its way already.
            needed = {site: count + 2 for site, count in self._report_counts.items()}
            self._changed.wait_for(
                lambda: all(
                    self._report_counts[site] >= needed.get(site, -math.inf)
                    for site in self._connections
                    if self._is_unready(site, spec_digest)
                ),
                timeout_s,
            )

    def read_reports(self) -> HospitalReports:
        """Return the sites' reports, with the failures of their latest jobs as obstacles."""
        with self._changed:
            return HospitalReports(
                sites={
                    site: {digest: self._failures.get((site, digest), own) for digest, own in tasks.items()}
                    for site, tasks in self._reports.items()
                },
                shares_status={
                    site: each for site, each in self._shares_status.items() if site in self._reports
                },
                connected=tuple(sorted(self._connections)),
                missing_files=tuple(
                    each for each in self._list_files() if not (self._folder / each).exists()
                ),
            )

    def expects_work(self, spec_digest: str, sites: Collection[str]) -> bool:
        """Return whether these sites may get another job of a task. Without an offer, they may."""
        with self._changed:
            offer = next((each for each in self._offers or () if each.spec_digest == spec_digest), None)
            if offer is None:
                return True
            return not offer.is_over and not any(self._is_unready(site, spec_digest) for site in sites)

    def _is_unready(self, site: str, spec_digest: str) -> bool:
        own = self._reports.get(site, {}).get(spec_digest)
        return own is not None and own.decision != "ready"

    def _list_files(self) -> list[str]:
        return list(dict.fromkeys(digest for offer in self._offers or () for digest in offer.files))


def get_board(workspace: Path) -> OfferBoard:
    """Return the one board of the server's main process. NVFlare constructs its users separately."""
    return _open_board(workspace.resolve() / _FOLDER)


_open_board = cache(OfferBoard)
