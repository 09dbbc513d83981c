"""`collegium.simulate` with several worker processes."""

import os
import random
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import psutil
import pytest

import collegium
from deploy.consortium import simulation
from tests.support.flower_rig import until
from tests.support.kind_data import make_table
from tests.support.local_world import draft, make_world, write_records
from tier_local.runners import site_pool

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_memory_limit")]

_SCRIPT_WITHOUT_MAIN_GUARD = """
import collegium
from deploy.consortium import simulation
from tests.support.kind_data import make_table

simulation.plan_workers = lambda *_: [{}, {}]
rows = make_table(600)
task = collegium.draft(rows, kind="tabular-classification", private=False)
collegium.simulate(task.update(training={"steps": 10_000, "epochs": None}), rows)
"""


def simulate(workers: int, *arguments: Any, **options: Any) -> collegium.Run:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(simulation, "plan_workers", lambda *_: [{}] * workers)
        return collegium.simulate(*arguments, **options)


def list_workers(parent: psutil.Process) -> list[psutil.Process]:
    return [each for each in parent.children() if site_pool.__name__ in each.cmdline()]


def test_a_language_model_is_the_same_with_any_number_of_workers(tmp_path: Path) -> None:
    world = make_world(tmp_path)
    write_records(records := tmp_path / "all.jsonl", 600, random.Random(1))
    settings = draft(
        training={"steps": 20, "inner_rounds": 2, "batch_size": 8, "learning_rate": 0.01, "seed": 7}
    )
    task = collegium.Task(settings, world.model_cache).update(
        rounds=2, compression={"method": "quantized_delta"}
    )
    one, three = (
        simulate(
            each, task, records, networks=4, hospitals=2, malicious=["network-2"], out=tmp_path / str(each)
        )
        for each in (1, 3)
    )
    assert one.rounds[-1].outcome == "final"
    assert (one.rounds, one.validation) == (three.rounds, three.validation)
    assert not list_workers(psutil.Process())
    assert not list(tmp_path.rglob("*.optimizer"))


def test_networks_with_equally_named_hospitals_mask_their_sums_on_shared_workers(tmp_path: Path) -> None:
    rows = make_table(1200)
    task = collegium.draft(rows, kind="tabular-classification", rounds=1, private=False).update(
        training={"secure_aggregation": True, "steps": 20, "inner_rounds": 2}
    )
    one, two = (simulate(each, task, rows, validate=False, out=tmp_path / str(each)) for each in (1, 2))
    assert one.rounds == two.rounds


@pytest.mark.parametrize("victim", ["worker", "parent", "ctrl-c"])
def test_no_process_outlives_an_interrupted_script(tmp_path: Path, victim: str) -> None:
    (script := tmp_path / "script.py").write_text(_SCRIPT_WITHOUT_MAIN_GUARD)
    # With a spare core, the workers are forks of a server that imports their libraries.
    environment = os.environ | {
        "PYTHONPATH": str(Path(collegium.__file__).parents[1]),
        "OMP_NUM_THREADS": "2",
        "TMPDIR": str(tmp_path),
    }
    with psutil.Popen(
        [sys.executable, script], cwd=tmp_path, env=environment, stderr=subprocess.PIPE, text=True
    ) as parent:
        try:
            until(lambda: any(tmp_path.glob("*/networks/*/*/state/checkpoints")), 300, "training")
            workers = list_workers(parent)
            if victim == "worker":
                for each in workers:
                    each.kill()
            else:
                parent.send_signal(signal.SIGKILL if victim == "parent" else signal.SIGINT)
            # The workers share this pipe, so it closes only when all have ended.
            _, output = parent.communicate(timeout=60)
        finally:
            if parent.poll() is None:
                parent.kill()
    assert len(workers) == 2
    assert {"worker": "JobFailedError", "parent": "", "ctrl-c": "KeyboardInterrupt"}[victim] in output
