"""The watcher: verifies a task when it has changed, and sends alerts.

The watcher sees a task only through its ``Verdict`` and its number of closed rounds. It knows nothing of how
a round is settled.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from collegium.common.chain.errors import ChainError
from collegium.common.cli.exit_codes import ExitCode
from collegium.common.notifications.destinations import Destination, NotifyError
from collegium.common.system.retry import backoff_delay_s
from collegium.verify.artifact_source import ArtifactSource
from collegium.verify.checks import verify_at
from collegium.verify.command import time_limit
from collegium.verify.comparison import MismatchError
from collegium.verify.endpoints import CrossCheckedChain
from collegium.verify.errors import NO_VERDICT_ERRORS, ArtifactSourceError
from collegium.verify.signers import PinnedSigners
from collegium.verify.verdict import MISSING, Checkpoint, Suspect, Verdict, WrongFact
from collegium.verify.watch.folder import WatchFolder
from contracts.protocol.deployment import Deployment
from contracts.sanitize import sanitize_line, truncate_middle

REVERIFY_INTERVAL_S = 3600
"""Verify again even if no round has closed: payments happen between rounds, and the count may be a lie."""
_MAX_INTERVALS = 8


@dataclass(frozen=True)
class WatchConfig:
    """What a watcher verifies, and its time limits.

    Attributes:
        confirmations: How many of the latest blocks are ignored.
        stale_s: The age of the latest confirmed block that counts as an outage.
        timeout_s: The time limit of one check.
    """

    rpc_urls: Sequence[str]
    source: ArtifactSource
    deployment: Deployment
    task: int
    signers: PinnedSigners
    confirmations: int
    stale_s: float
    timeout_s: float


class Watcher:
    """Verifies one task repeatedly.

    Args:
        config: What to verify.
        folder: Holds status and cache.
        destination: Where alerts are sent, if anywhere.
        log: Receives one line per notable event.
    """

    def __init__(
        self,
        config: WatchConfig,
        folder: WatchFolder,
        destination: Destination | None,
        log: Callable[[str], None],
    ) -> None:
        self._config = config
        self._folder = folder
        self._destination = destination
        self._log = log
        self._verified_unix_s: int | None = None
        self._last_agreed: CrossCheckedChain | None = None
        self._notes: set[str] = set()
        self.status = folder.status

    def run(
        self,
        interval_s: float,
        *,
        once: bool,
        exit_on_wrong: bool,
        wait: Callable[[float], None] = time.sleep,
    ) -> ExitCode:
        """Check the task repeatedly, sleeping in between. Runs forever unless a flag ends the loop.

        Args:
            interval_s: The time between checks. It backs off to eight times this while checks fail.
            once: Stop after one check.
            exit_on_wrong: Stop when verification finds a mismatch.
            wait: The function that sleeps.

        Returns:
            ``WRONG_FACT`` after a mismatch, ``NO_VERDICT`` if the single check was incomplete, or ``OK``.

        Raises:
            OSError: The state folder cannot be written.
        """
        status = self.status
        self._log(f"watching task {status.task}")
        failures = 0
        while True:
            self.check(int(time.time()))
            if status.wrong is not None and (once or exit_on_wrong):
                self._log(f"WRONG: {status.wrong.message}")
                return ExitCode.WRONG_FACT
            if once:
                self._log(
                    f"ok: {len(status.verified)} closed rounds"
                    if status.ok
                    else f"no verdict: {status.outage}"
                )
                return ExitCode.OK if status.ok else ExitCode.NO_VERDICT
            # Back off: a failing check reads all events, and may download a bad artifact again.
            failures = 0 if status.ok else failures + 1
            wait(backoff_delay_s(failures + 1, interval_s, _MAX_INTERVALS * interval_s))

    def check(self, now_unix_s: int) -> None:
        """Verify the task if it changed or is due, and send alerts.

        Writes status and metrics to the state folder. Mismatches and outages are recorded in ``status``, not
        raised. Must run in the main thread.

        Raises:
            OSError: The state folder cannot be written.
        """
        status = self.status
        status.checked_unix_s = now_unix_s
        wrong, outage = status.wrong, None
        try:
            with time_limit(self._config.timeout_s):
                verdict = self._verify_if_changed(now_unix_s)
            if verdict is not None:
                # Any other mismatch concerns this validator's own sources and says nothing about a round.
                if verdict.wrong is None or verdict.wrong.suspect is Suspect.NODE:
                    self._record(self._list_verified(verdict))
                wrong, self._verified_unix_s = verdict.wrong, now_unix_s
                if wrong is None and (doubted := self._doubted(verdict)):
                    outage = (
                        f"round {doubted[0]} is right only if {verdict.condition}: it counts when most "
                        "voters have built on it, or when a second --rpc-url confirms it"
                    )
            age_s = now_unix_s - status.block_time_unix_s
            if age_s > self._config.stale_s and not self._config.deployment.has_builtin_chain:
                outage = (
                    f"the newest confirmed block is {age_s} s old: the chain or the endpoint has stalled, "
                    "or this machine's clock is ahead"
                )
        except MismatchError as found:
            wrong = found.wrong
        except NO_VERDICT_ERRORS as error:
            outage = sanitize_line(truncate_middle(str(error)))
        self._report(wrong, outage)

    def _verify_if_changed(self, now_unix_s: int) -> Verdict | None:
        """Return a new verdict, or None if nothing changed since the last one."""
        config = self._config
        endpoints = CrossCheckedChain(config.rpc_urls, config.deployment, config.confirmations)
        self.status.block_time_unix_s = endpoints.block_time_unix_s
        last = self.status.verified[-1] if self.status.verified else None
        if last is not None and endpoints.block < last.block:
            raise ChainError(
                f"an endpoint is behind: block {endpoints.block} is the newest that is confirmed, "
                f"and round {last.round} was verified in block {last.block}"
            )
        since = self._verified_unix_s
        is_recent = since is not None and 0 <= now_unix_s - since < REVERIFY_INTERVAL_S
        # Always query first, so that unconfirmed contracts cause an outage here rather than a wrong fact.
        if endpoints.is_last_closed(config.task, last) and is_recent and self.status.ok:
            return None
        if self._last_agreed is not None:
            endpoints.reuse_history(self._last_agreed)
        cache = self._folder.cache
        verdict = verify_at(endpoints, config.source, config.task, config.signers, cache)
        # An endpoint may have left out a log, so any doubt makes the next check read all.
        self._last_agreed = endpoints if verdict.ok else None
        if verdict.wrong and (verdict.wrong.suspect, verdict.wrong.found) == (Suspect.STORE, MISSING):
            # A store may be late, or not mounted.
            raise ArtifactSourceError(verdict.wrong.message)
        for note in sorted(set(verdict.notes) - self._notes):
            self._log(f"not checked: {note}")
        self._notes = set(verdict.notes)
        return verdict

    def _list_verified(self, verdict: Verdict) -> list[Checkpoint]:
        """Return the closed rounds that are known to be correct."""
        agreed, doubted = range(1, len(verdict.rounds) + 1), self._doubted(verdict)
        # A voided model passes unchecked, and a doubted one unproven. Neither is a reorganisation.
        unproven, before = {*verdict.discarded_rounds, *doubted}, set(self.status.verified)
        return [
            each
            for each in verdict.checkpoints
            if each.round in agreed and (each.round not in unproven or each in before)
        ]

    def _doubted(self, verdict: Verdict) -> range:
        """Return the rounds whose model is right only if the single endpoint hides no attestation."""
        if not verdict.unconfirmed_rounds or len(set(self._config.rpc_urls)) > 1:
            return range(0)
        return range(verdict.unconfirmed_rounds[0], len(verdict.rounds) + 1)

    def _record(self, verified: list[Checkpoint]) -> None:
        """Replace the verified rounds, and raise an alert if earlier ones are not among them."""
        status, before = self.status, set(self.status.verified)
        if gone := before.difference(verified):
            status.reorganisations += 1
            rounds = ", ".join(map(str, sorted(each.round for each in gone)))
            text = f"the endpoint shows another history; round {rounds} is no longer as it was verified"
            self._log(status.alert("reorganisation", text).text)
        for each in verified:
            if each not in before:
                self._log(f"verified round {each.round} at block {each.block} with model {each.model_digest}")
        status.verified = verified

    def _report(self, wrong: WrongFact | None, outage: str | None) -> None:
        status = self.status
        for alert in status.change_to(wrong, outage):
            self._log(alert.text)
        if self._destination is None:
            status.unsent.clear()
        elif status.unsent:
            self._folder.save_status()
            title = f"Collegium, validator: task {status.task} of {status.contract} on chain {status.chain}"
            try:
                self._destination.send(title, "\n".join(each.text for each in status.unsent))
                status.unsent.clear()
            except NotifyError as error:
                self._log(f"the notification failed ({error}); the next check tries again")
        self._folder.save_status()
