"""The watcher: verifies a task when it has changed, signs what is certain, and sends alerts.

The watcher sees a task only through its ``Verdict`` and its number of closed rounds. It knows nothing of how
a round is settled.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from collegium.common.chain.errors import ChainError
from collegium.common.cli.exit_codes import ExitCode
from collegium.common.system.retry import backoff_delay_s
from collegium.verify.artifact_source import ArtifactSource
from collegium.verify.checks import verify_at
from collegium.verify.command import time_limit
from collegium.verify.comparison import Comparison, MismatchError, build_mismatch
from collegium.verify.endpoints import CrossCheckedChain
from collegium.verify.errors import NO_VERDICT_ERRORS, ArtifactSourceError
from collegium.verify.signed_verdict import SignedVerdict
from collegium.verify.signers import PinnedSigners
from collegium.verify.verdict import MISSING, Suspect, Verdict, WrongFact
from collegium.verify.watch.folder import WatchFolder
from collegium.verify.watch.webhook import Webhook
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
        folder: Holds verdicts, status and cache.
        webhook: Where alerts are sent, if anywhere.
        log: Receives one line per notable event.
    """

    def __init__(
        self, config: WatchConfig, folder: WatchFolder, webhook: Webhook | None, log: Callable[[str], None]
    ) -> None:
        self._config = config
        self._folder = folder
        self._webhook = webhook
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
        self._log(f"watching task {status.task} as {status.validator}")
        failures = 0
        while True:
            self.check(int(time.time()))
            if status.wrong is not None and (once or exit_on_wrong):
                self._log(f"WRONG: {status.wrong.message}")
                return ExitCode.WRONG_FACT
            if once:
                self._log(
                    f"ok: {status.verified_rounds} closed rounds"
                    if status.ok
                    else f"no verdict: {status.outage}"
                )
                return ExitCode.OK if status.ok else ExitCode.NO_VERDICT
            # Back off: a failing check reads all events, and may download a bad artifact again.
            failures = 0 if status.ok else failures + 1
            wait(backoff_delay_s(failures + 1, interval_s, _MAX_INTERVALS * interval_s))

    def check(self, now_unix_s: int) -> None:
        """Verify the task if it changed or is due, sign verdicts on newly closed rounds, and send alerts.

        Writes verdicts, status and metrics to the state folder, and withdraws verdicts that a chain
        reorganisation made obsolete. Mismatches and outages are recorded in ``status``, not raised. Must run
        in the main thread.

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
                wrong = verdict.wrong or wrong
                # Any other mismatch concerns this validator's own sources and says nothing about a round.
                if verdict.wrong is None or verdict.wrong.suspect is Suspect.NODE:
                    self._publish(self._to_sign(verdict))
                wrong, self._verified_unix_s = verdict.wrong, now_unix_s
                if wrong is None and (doubted := self._doubted(verdict)):
                    outage = (
                        f"round {doubted[0]} is right only if {verdict.condition}: it is signed when most "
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
        last = max(self._folder.verdicts, key=lambda each: each.round, default=None)
        if last is not None and endpoints.block < last.block:
            raise ChainError(
                f"an endpoint is behind: block {endpoints.block} is the newest that is confirmed, "
                f"and the verdict on round {last.round} is of block {last.block}"
            )
        since = self._verified_unix_s
        is_recent = since is not None and 0 <= now_unix_s - since < REVERIFY_INTERVAL_S
        # Always query first, so that unconfirmed contracts cause an outage here rather than a wrong fact.
        if endpoints.is_last_closed(config.task, last) and is_recent and self.status.ok:
            return None
        if self._last_agreed is not None:
            endpoints.reuse_history(self._last_agreed)
        cache = self._folder.cache
        verdict = verify_at(endpoints, config.source, config.task, config.signers, Comparison(), cache)
        # An endpoint may have left out a log, so any doubt makes the next check read all.
        self._last_agreed = endpoints if verdict.ok else None
        if verdict.wrong and (verdict.wrong.suspect, verdict.wrong.found) == (Suspect.STORE, MISSING):
            # A store may be late, or not mounted.
            raise ArtifactSourceError(verdict.wrong.message)
        for note in sorted(set(verdict.notes) - self._notes):
            self._log(f"not checked: {note}")
        self._notes = set(verdict.notes)
        return verdict

    def _to_sign(self, verdict: Verdict) -> list[SignedVerdict]:
        """Return verdicts for the verified closed rounds, and for one that nodes signed wrongly."""
        agreed, doubted = range(1, len(verdict.rounds) + 1), self._doubted(verdict)
        closed_rounds = [
            SignedVerdict(
                **closed.model_dump(),
                validator=self.status.validator,
                chain=self.status.chain,
                contract=self.status.contract,
                task=verdict.task,
                result="ok" if closed.round in agreed else "wrong",
            )
            for closed in verdict.checkpoints
            if closed.round in agreed or (verdict.wrong and verdict.wrong.round == closed.round)
        ]
        # A voided model passes unchecked, so it gets no new verdict, and keeps the one that it has.
        blocks = {
            (each.round, each.block_hash)
            for each in verdict.checkpoints
            if each.round in verdict.discarded_rounds
        }
        kept = [each for each in self._folder.verdicts if (each.round, each.block_hash) in blocks]
        # Doubt is not a reorganisation, so verdicts signed earlier remain valid.
        return kept + [
            each
            for each in closed_rounds
            if each.round not in verdict.discarded_rounds
            and (each.round not in doubted or each in self._folder.verdicts)
        ]

    def _doubted(self, verdict: Verdict) -> range:
        """Return the rounds whose model is right only if the single endpoint hides no attestation."""
        if not verdict.unconfirmed_rounds or len(set(self._config.rpc_urls)) > 1:
            return range(0)
        return range(verdict.unconfirmed_rounds[0], len(verdict.rounds) + 1)

    def _publish(self, verdicts: list[SignedVerdict]) -> None:
        """Sign those of ``verdicts`` that are new, and withdraw stored verdicts that are not in the list.

        Raises:
            MismatchError: A different verdict was signed for the same block before.
            InvalidInputError: The folder is full or damaged.
        """
        folder = self._folder
        new = [each for each in verdicts if each not in folder.verdicts]
        for verdict in new:
            before = folder.signed_before(verdict)
            if before is not None and before != verdict:
                raise build_mismatch(
                    f"the verdict for block {verdict.block_hash}",
                    expected=f"{_summary(before)}, as was signed before",
                    found=_summary(verdict),
                    round_number=verdict.round,
                )
        if gone := folder.verdicts.keys() - set(verdicts):
            folder.require_room()
            self.status.reorganisations += 1
            rounds = ", ".join(map(str, sorted(each.round for each in gone)))
            text = f"the endpoint shows another history; withdrew the verdicts on round {rounds}"
            self._log(self.status.alert("reorganisation", text).text)
            # Save the alert first: after the files have moved, a restart could not detect the reorganisation.
            folder.save_status()
            for verdict in gone:
                folder.withdraw(verdict)
        for verdict in new:
            folder.sign(verdict)
            self._log(f"signed round {verdict.round}: {_summary(verdict)}")
        self.status.verified_rounds = sum(each.result == "ok" for each in verdicts)

    def _report(self, wrong: WrongFact | None, outage: str | None) -> None:
        for alert in self.status.change_to(wrong, outage):
            self._log(alert.text)
        if self._webhook is None:
            self.status.unsent.clear()
        elif self.status.unsent:
            self._folder.save_status()
            if failure := self._webhook.send(self.status):
                self._log(f"the webhook failed ({failure}); the next check tries again")
        self._folder.save_status()


def _summary(verdict: SignedVerdict) -> str:
    return f"{verdict.result} at block {verdict.block} with model {verdict.model_digest}"
