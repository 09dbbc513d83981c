"""Follows the tasks through every party's REST API, and notes the waits that they fail to explain."""

import time
from dataclasses import dataclass, field
from typing import Any

import httpx

from contracts.api.lifecycle import EXPECTED_CAUSES, Wait
from tests.soak.machines import Machines, Study, report

HUB = "hub"
LONG_WAIT_S = 60.0
MAX_WORK_S = 60.0
"""No phase of these small tasks needs more, so "working" does not explain a wait beyond that."""


@dataclass
class Progress:
    """A task's position at the hub, since when it has been there, and what each API has shown meanwhile."""

    position: object = None
    since_s: float = field(default_factory=time.monotonic)
    shown: dict[str, set[Wait]] = field(default_factory=dict)
    """By the APIs that have responded since the wait became long."""

    @property
    def waited_s(self) -> float:
        return time.monotonic() - self.since_s


class Observer:
    """Polls the hub for the tasks' progress, and all APIs for the causes of a long wait."""

    def __init__(self, machines: Machines, http: httpx.Client) -> None:
        self._http, self._studies = http, machines.studies
        token = (machines.hub.layout.tokens / "admin").read_text().strip()
        self.apis = {
            HUB: (machines.hub.addresses.hub_url, {"Authorization": f"Bearer {token}"})
        } | machines.apis
        self.open = {study.number: Progress() for study in machines.studies}
        self.played = dict.fromkeys(self.open, 0)
        self.problems: list[str] = []

    def note_problem(self, text: str) -> None:
        """Fail the test at its end, so that one run can find several problems."""
        if text not in self.problems:
            report(f"PROBLEM: {text}")
            self.problems.append(text)

    def poll(self) -> None:
        """Update the progress of the tasks that have not ended."""
        for study in (each for each in self._studies if each.number in self.open):
            progress = self.open[study.number]
            if (task := self._get(HUB, f"tasks/{study.number}")) is not None:
                if task["rounds_played"] > self.played[study.number]:
                    report(f"task {study.number} has played {task['rounds_played']} rounds")
                self.played[study.number] = task["rounds_played"]
                number = task["open_round"]
                state = self._get(HUB, f"tasks/{study.number}/rounds/{number}") if number else {"phase": None}
                position = state and (task["rounds_closed"], state["phase"], task["ended_unix_s"])
                if position and position != progress.position:
                    self._judge(study, progress)
                    progress = self.open[study.number] = Progress(position)
                    if task["ended_unix_s"] is not None:
                        del self.open[study.number]
            if progress.waited_s > LONG_WAIT_S:
                for api in self.apis:
                    if (waits := self.read_waits(api, study)) is not None:
                        progress.shown.setdefault(api, set()).update(waits)

    def read_task(self, api: str, study: Study) -> Any:
        """Return a task's life cycle as one party shows it, or None if its API is down."""
        if api == HUB or api.startswith("node-"):
            return self._get(api, f"tasks/{study.number}/lifecycle")
        page = self._get(api, "tasks")
        return page and next(each for each in page["items"] if each["spec_digest"] == study.built.spec.digest)

    def read_waits(self, api: str, study: Study) -> list[Wait] | None:
        """Return what a task waits for according to one party, or None if its API is down."""
        if (task := self.read_task(api, study)) is None:
            return None
        parts = (task, *(task["parts"] if api == HUB else ()))
        return [Wait.model_validate(each) for part in parts for each in part.get("waits", ())]

    def _judge(self, study: Study, progress: Progress) -> None:
        if progress.waited_s > LONG_WAIT_S:
            wait = f"task {study.number} waited {progress.waited_s:.0f} s at {progress.position}"
            report(wait)
            ignored = EXPECTED_CAUSES if progress.waited_s > MAX_WORK_S + LONG_WAIT_S else ()
            for api, waits in progress.shown.items():
                report(f"    {api}: {sorted({each.describe() for each in waits})}")
                if all(each.cause in ignored for each in waits):
                    self.note_problem(f"{wait}; {api} showed no cause")

    def _get(self, api: str, path: str) -> Any:
        url, headers = self.apis[api]
        try:
            response = self._http.get(f"{url}/v1/{path}", headers=headers)
        except httpx.TransportError:
            return None
        if response.is_success:
            return response.json()
        self.note_problem(f"{api} responded to {path} with {response.status_code}")
        return None
