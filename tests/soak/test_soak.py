"""Two tasks finish and verify unaided, while machines are killed at random and data sets are refreshed.

NVFlare, Flower, the hub and its built-in chain are real. By default, each kind of event happens once, within
a few rounds. `DEEP=1` plays 50 rounds, with more and longer outages. `COLLEGIUM_SOAK_SEED` sets the order and
timing of the events. Run pytest with `-s` to follow them.
"""

import os
import random
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import httpx
import pytest

from contracts.api.lifecycle import Party, Wait
from contracts.protocol.phase import Phase
from deploy.consortium.deployed.services import BIN
from tests.soak.machines import HOSPITALS, Machines, Study, report, run_machines
from tests.soak.observer import HUB, LONG_WAIT_S, Observer

IS_DEEP = os.environ.get("COLLEGIUM_DEEP") == "1"
ROUNDS = 50 if IS_DEEP else 6
SEED = int(os.environ.get("COLLEGIUM_SOAK_SEED", "1"))
POLL_S = 2.0
MAX_GAP_S = 10 if IS_DEEP else 2
"""The time between two events."""
MAX_SHORT_OUTAGE_S = 15 if IS_DEEP else 3
MIN_LONG_OUTAGE_S = LONG_WAIT_S if IS_DEEP else 0
EVENTS_SHARE = 0.2 if IS_DEEP else 0.5
"""The share of the rounds over which `EVENTS` are spread."""
MAX_OUTAGE_S = 120.0
"""By then, every party must have noticed. Flower needs a minute to notice that a node is gone."""
MAX_RECOVERY_S = 300.0
HUB_DAEMONS = ("api", "worker", "superlink")


@dataclass(frozen=True)
class Outage:
    """Daemons that are killed together, for a few seconds unless there is a `culprit`.

    Then they stay off until every API that is up names that party as an obstacle. For a hospital, the APIs
    of other networks must name its `network` instead.
    """

    daemons: tuple[str, ...]
    culprit: tuple[Party, str | None] | None = None
    network: str | None = None

    def is_named(self, api: str, wait: Wait) -> bool:
        """Return whether a wait that an API shows is this outage."""
        assert self.culprit is not None
        party, name = self.culprit
        if self.network is not None and api != HUB and self.network not in api:
            party, name = "network", self.network
        # A hospital does not name its own network.
        is_own = wait.name is None and name is not None and api.startswith(name)
        return wait.party == party and (wait.name == name or is_own) and wait.cause != "working"


@dataclass(frozen=True)
class Refresh:
    """A hospital registers a newer export for a task."""

    hospital: tuple[str, str]
    study: int


def machine(name: str) -> tuple[str, ...]:
    return name, f"{name}-api"


SHORT_OUTAGES = (
    *(Outage(machine("-".join(each))) for each in (HOSPITALS if IS_DEEP else HOSPITALS[:1])),
    Outage(machine("node-south")),
    *(Outage((name,)) for name in (*HUB_DAEMONS, "chain")),
    Outage((*HUB_DAEMONS, "chain")),
)
EVENTS: tuple[Outage | Refresh, ...] = (
    *SHORT_OUTAGES,
    Outage(machine("south-hospital-1"), ("hospital", "hospital-1"), "south"),
    Outage(machine("node-north"), ("network", "north")),
    Outage(HUB_DAEMONS, ("hub", None)),
    Outage(("chain",), ("chain", None)),
    *(Refresh(HOSPITALS[1], 0), Refresh(HOSPITALS[2], 1)),
    *((Refresh(HOSPITALS[1], 1), Refresh(HOSPITALS[2], 0)) if IS_DEEP else ()),
)


class Disturber:
    """Causes all `EVENTS` in random order and quick succession, and with `DEEP=1` more short outages.

    Its generators yield whenever the observer should poll.
    """

    def __init__(self, machines: Machines, observer: Observer) -> None:
        self._machines, self._observer, self._random = machines, observer, random.Random(SEED)
        shuffled = self._random.sample(EVENTS, len(EVENTS))
        self.remaining = [(EVENTS_SHARE * at / len(EVENTS), event) for at, event in enumerate(shuffled)]
        """Each event, after the share of the rounds that must have been played."""
        if IS_DEEP:
            self.remaining += zip((0.4, 0.55, 0.7, 0.85), self._random.sample(SHORT_OUTAGES, 4), strict=True)
        self.all_up_since_s = time.monotonic()

    def run(self) -> Iterator[None]:
        """Cause the events until the tasks end. One can hit a consortium that has not yet recovered."""
        while self.remaining:
            share, event = self.remaining.pop(0)
            while sum(self._observer.played.values()) < int(share * ROUNDS):
                yield
            yield from pass_time(self._random.uniform(0, MAX_GAP_S))
            report(str(event))
            yield from self._refresh(event) if isinstance(event, Refresh) else self._interrupt(event)
            if not self._observer.open:
                return

    def _refresh(self, event: Refresh) -> Iterator[None]:
        with ThreadPoolExecutor(1) as staff:
            done = staff.submit(
                self._machines.register, event.hospital, self._machines.studies[event.study], 1
            )
            while not done.done():
                yield
            done.result()

    def _interrupt(self, outage: Outage) -> Iterator[None]:
        services, killed_s = self._machines.hub.supervisor, time.monotonic()
        services.kill(outage.daemons)
        self.all_up_since_s = float("inf")
        min_s = MIN_LONG_OUTAGE_S if outage.culprit else self._random.uniform(1, MAX_SHORT_OUTAGE_S)
        yield from pass_time(min_s)
        while outage.culprit and (unaware := self._list_unaware(outage)):
            if time.monotonic() > killed_s + MAX_OUTAGE_S:
                self._observer.note_problem("\n    ".join([f"{outage} was not shown by", *unaware]))
                break
            yield
        services.restart(outage.daemons)
        self.all_up_since_s = time.monotonic()
        report("restarted")

    def _list_unaware(self, outage: Outage) -> list[str]:
        observer = self._observer
        return [
            f"{api} for task {study.number}: {[each.describe() for each in waits]}"
            for study in self._machines.studies
            for api in observer.apis
            if study.number in observer.open and (waits := observer.read_waits(api, study)) is not None
            if not any(outage.is_named(api, each) for each in waits)
        ]


def pass_time(seconds: float) -> Iterator[None]:
    end_s = time.monotonic() + seconds
    while time.monotonic() < end_s:
        yield


@pytest.mark.timeout(7200 if IS_DEEP else 1800)
def test_two_tasks_finish_unaided(tmp_path: Path) -> None:
    with run_machines(tmp_path, ROUNDS) as machines, httpx.Client(trust_env=False, timeout=30) as http:
        observer = Observer(machines, http)
        disturber = Disturber(machines, observer)
        events = disturber.run()
        while next(events, "over") is None or observer.open:
            time.sleep(POLL_S)
            machines.hub.supervisor.check()
            observer.poll()
            for number, progress in observer.open.items():
                stalled_s = min(progress.waited_s, time.monotonic() - disturber.all_up_since_s)
                assert stalled_s < MAX_RECOVERY_S, f"task {number} is stuck at {progress}"

        for study in machines.studies:
            check_result(machines, observer, study)
        assert observer.problems == []
        assert disturber.remaining == []


def check_result(machines: Machines, observer: Observer, study: Study) -> None:
    hub, apis = machines.hub, list(machines.apis)

    def has_finished(api: str) -> bool:
        return (observer.read_task(api, study) or {}).get("state") == "finished"

    hub.supervisor.wait_for(
        lambda: observer.read_task(HUB, study) and all(map(has_finished, apis)),
        "all parties to show the task's end",
        MAX_RECOVERY_S,
        poll_s=POLL_S,
    )
    rounds = list(hub.client.rounds(study.number))
    assert len(rounds) == hub.client.task(study.number).rounds_played == study.built.terms.rounds
    assert [each.round for each in rounds if each.faults or len(each.proposals) != 2] == []
    assert any(each.phase is Phase.FINAL for each in rounds)
    command: list[str | Path] = [BIN / "collegium", *hub.verify_arguments(study.number)]
    hub.supervisor.run("verify", command, timeout_s=600)
