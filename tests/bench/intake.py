"""Measures how a hospital's registration by REST grows from 4,000 to 40,000 synthetic notes.

The notes have 4 KB, five per patient, in a quoted CSV file. The task is a default private draft for a tiny
Llama. The time runs from the upload until its job has ended. Memory is the peak of the proportional set
size, summed over the API's process and the job's. The approval covers no round, so no forecast is included.
"""

import csv
import random
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx
import psutil

import collegium
from collegium.common.machine.api.tokens import Scope
from collegium.common.system.api_settings import build_api_command
from contracts.task import TaskSpec
from deploy.consortium.deployed.ports import reserve_port
from deploy.demo import random_llama
from tests.bench._hub import process, wait_until_ready
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.support.node_settings import write_hospital_settings
from tests.support.operator_api import authorize
from tier_local.site.policy.approval import store_offered_task
from tier_local.site.policy.defaults import build_default_policy, write_policy

SMALL, LARGE = (500, 600) if TINY else (4_000, 40_000)
NOTE_WORDS = 20 if TINY else 600
NOTES_PER_PATIENT = 5
MAX_TIME_RATIO, MAX_MEMORY_RATIO = 11, 2
TIMEOUT_S, POLL_S = 3600, 0.25
APPROVAL = {"dataset": "notes", "use": "validate", "accept_weights": ["base-model", "initial-adapter"]}
NOTE = (
    "patient reports cough, fever and chest pain since 3 days.\n Examination shows crackles; saturation 94%. "
    'Started amoxicillin 500 mg, "feels better" today. History of diabetes, hypertension and œdème.'
)
WORDS = NOTE.split(" ")


def run() -> Iterator[Row]:
    """Yield the rows of ``intake``."""
    with tempfile.TemporaryDirectory(prefix="collegium-bench-") as name:
        folder = Path(name)
        random_llama.write(model := folder / "model")
        sample = _write_notes(folder / "sample.csv", 500)
        task = collegium.draft(sample, model, note="text", model_cache=folder / "models", warn=lambda _: None)
        spec, results = task.build(folder / "task").spec, []
        for notes in (SMALL, LARGE):
            results.append(found := _register(folder, spec, notes))
            yield Row.without_target(f"intake.time_{notes}", found[0], "s", f"{notes:,} notes")
            yield Row.without_target(f"intake.memory_{notes}", found[1] / 1e6, "MB", f"{notes:,} notes")
    (small_s, small_bytes), (large_s, large_bytes) = results
    how = f"{LARGE:,} notes ÷ {SMALL:,} notes"
    yield Row.at_most("intake.time_ratio", large_s / small_s, "x", MAX_TIME_RATIO, how)
    yield Row.at_most("intake.memory_ratio", large_bytes / small_bytes, "x", MAX_MEMORY_RATIO, how)


def _write_notes(path: Path, notes: int) -> Path:
    generator = random.Random(notes)
    with path.open("w", encoding="utf-8", newline="") as file:
        (table := csv.writer(file)).writerow(["mrn", "text"])
        for number in range(notes):
            text = " ".join(generator.choices(WORDS, k=NOTE_WORDS))
            table.writerow([100_000 + number // NOTES_PER_PATIENT, text])
    return path


def _register(folder: Path, spec: TaskSpec, notes: int) -> tuple[float, int]:
    """Return the seconds and the peak bytes of a registration at a new hospital."""
    (home := folder / f"site-{notes}").mkdir()
    port, file = reserve_port(), _write_notes(folder / "notes.csv", notes)
    settings = write_hospital_settings(home, model_cache=str(folder / "models"), api={"port": port})
    write_policy(home / "policy/policy.json", build_default_policy("north"))
    store_offered_task(home / "state", spec)
    url, headers = f"http://127.0.0.1:{port}", authorize(settings, Scope.POLICY)
    with (
        process(build_api_command("tier_local.hospital.api", settings), folder) as server,
        httpx.Client(base_url=url, headers=headers, timeout=TIMEOUT_S) as client,
        file.open("rb") as body,
    ):
        wait_until_ready(f"{url}/healthz", server)
        _follow(client, client.put(f"/v1/tasks/{spec.digest}/approval", params=APPROVAL), server.pid)
        start_s, options = time.perf_counter(), {"register": True, "column": "note=text"}
        response = client.post(f"/v1/tasks/{spec.digest}/dataset", params=options, content=body)
        report, peak_bytes = _follow(client, response, server.pid)
        duration_s = time.perf_counter() - start_s
    if (report["usable"], report["patients"]) != (notes, notes // NOTES_PER_PATIENT):
        raise RuntimeError(f"not all notes were registered: {report}")
    return duration_s, peak_bytes


def _follow(client: httpx.Client, response: httpx.Response, pid: int) -> tuple[Any, int]:
    """Return the result of the job that a request has started, and the server's peak memory meanwhile."""
    if response.is_error:
        raise RuntimeError(response.text)
    server, peak_bytes, deadline_s = psutil.Process(pid), 0, time.monotonic() + TIMEOUT_S
    while (job := client.get(response.headers["Location"]).json())["state"] == "running":
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"the job did not end within {TIMEOUT_S} s")
        with suppress(psutil.NoSuchProcess):
            processes = [server, *server.children(recursive=True)]
            peak_bytes = max(peak_bytes, sum(each.memory_full_info().pss for each in processes))
        time.sleep(POLL_S)
    if job["error"]:
        raise RuntimeError(job["error"])
    return job["result"], peak_bytes
