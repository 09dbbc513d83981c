"""The watcher's persistent status, the alerts that its changes cause, and its Prometheus metrics."""

from typing import Literal

from pydantic import BaseModel, ConfigDict

from collegium.verify.verdict import Checkpoint, Suspect, WrongFact
from contracts.sanitize import sanitize_line, truncate_middle

AlertKind = Literal["wrong", "outage", "reorganisation", "ok"]


class WatchAlert(BaseModel):
    """A notification for the validator's operator."""

    kind: AlertKind
    time_unix_s: int
    text: str


class WatchStatus(BaseModel):
    """The watcher's state between checks.

    ``wrong`` and ``outage`` are separate, so that a liar cannot clear the alarm by going offline.
    """

    model_config = ConfigDict(extra="forbid")

    chain: int
    contract: str
    task: int
    checked_unix_s: int = 0
    block_time_unix_s: int = 0
    verified: list[Checkpoint] = []
    """The closed rounds that were found correct, in order. Losing one is a reorganisation."""
    reorganisations: int = 0
    wrong: WrongFact | None = None
    outage: str | None = None
    unsent: list[WatchAlert] = []

    @property
    def ok(self) -> bool:
        """Whether the watcher's last verification completed, and no mismatch is recorded."""
        return self.wrong is None and self.outage is None

    def change_to(self, wrong: WrongFact | None, outage: str | None) -> list[WatchAlert]:
        """Record the outcome of verifying the task, and return alerts for what changed.

        A new mismatch, a new outage and a recovery each create an alert, which is also added to ``unsent``.

        Args:
            wrong: The mismatch that verification found, or None.
            outage: Why the check could not be completed, or None.
        """
        alerts = []
        if wrong is not None and wrong != self.wrong:
            alerts.append(self.alert("wrong", f"{wrong.message}; suspect {wrong.suspect.advice}"))
        if outage is not None and self.outage is None:
            alerts.append(self.alert("outage", f"no verdict, nobody is accused: {outage}"))
        if wrong is None and outage is None and not self.ok:
            alerts.append(self.alert("ok", "all facts agree again"))
        self.wrong, self.outage = wrong, outage
        return alerts

    def alert(self, kind: AlertKind, text: str) -> WatchAlert:
        """Create an alert, add it to ``unsent``, and return it.

        It replaces any unsent alert of the same kind, so a flood cannot displace other kinds.
        """
        # Chat programs turn text between < and > into links and mentions, and an endpoint may supply text.
        text = sanitize_line(truncate_middle(text)).replace("<", "‹")
        alert = WatchAlert(
            kind=kind, time_unix_s=self.checked_unix_s, text=f"task {self.task}, {kind}: {text}"
        )
        self.unsent = [*(each for each in self.unsent if each.kind != kind), alert]
        return alert

    def metrics(self) -> str:
        """Return the status in the Prometheus text format."""
        labels = f'chain="{self.chain}",contract="{self.contract}",task="{self.task}"'
        lines = ["# TYPE collegium_verify_wrong gauge"]
        for suspect in Suspect:
            is_suspected = self.wrong is not None and self.wrong.suspect is suspect
            lines.append(f'collegium_verify_wrong{{{labels},suspect="{suspect}"}} {is_suspected:d}')
        for name, kind, value in (
            ("outage", "gauge", self.outage is not None),
            ("rounds", "gauge", len(self.verified)),
            ("reorganisations_total", "counter", self.reorganisations),
            ("unsent_alerts", "gauge", len(self.unsent)),
            ("check_timestamp_seconds", "gauge", self.checked_unix_s),
            ("block_timestamp_seconds", "gauge", self.block_time_unix_s),
        ):
            lines.append(f"# TYPE collegium_verify_{name} {kind}")
            lines.append(f"collegium_verify_{name}{{{labels}}} {value:d}")
        return "\n".join(lines) + "\n"
