"""Times Collegium against flat FedAvg in Flower, on the demo's task: like with like, one after the other.

Both train with the same `Learner`, data, initial adapter and number of steps. Only Collegium also votes.
"""

import os
import time
from collections.abc import Iterator
from itertools import pairwise
from statistics import fmean

from deploy.consortium.deployed.services import BIN
from deploy.consortium.traffic import estimate_traffic
from tests.bench._engines import run_demo, run_flower, run_process
from tests.bench._rows import Row
from tests.bench._tasks import PROFILE, build_demo_task, make_scratch_folder
from tier_local.learning.run_file import RUN_FILE


def run() -> Iterator[Row]:
    """Yield the rows of all parts."""
    for part in PARTS.values():
        yield from part()


def _time_simulations() -> Iterator[Row]:
    task = build_demo_task(1)
    command = [str(BIN / "collegium"), "simulate", str(PROFILE.draft), str(task.data), "--no-validate"]
    command += [f"--model-cache={task.model_cache}", f"--out={make_scratch_folder() / 'run'}"]
    command += [f"--term={name}={value}" for name, value in PROFILE.terms.items()]
    start_s = time.monotonic()
    # Ray uses all cores whatever this variable says.
    run_process(command, {name: value for name, value in os.environ.items() if name != "OMP_NUM_THREADS"})
    ours_s, flower = time.monotonic() - start_s, run_flower("simulated", task)
    how = (
        f"`collegium simulate` with voting took {ours_s:.0f} s, and Flower's simulation engine "
        f"{flower.wall_s:.0f} s; each from the start of its process to the end, on prepared data"
    )
    yield Row.at_most("rivals.simulate_vs_flower", ours_s / flower.wall_s, "×", 1.3, how)


def _time_deployments() -> Iterator[Row]:
    folder, start_unix_s = make_scratch_folder() / "demo", time.time()
    report = run_demo(folder)
    # Without baselines, the end of the last round is the last change to this file.
    ours_s = (folder / RUN_FILE).stat().st_mtime - start_unix_s
    flower = run_flower("deployed", task := build_demo_task(1))
    how = (
        f"the demo took {ours_s:.0f} s from its process's start to its last round's end, with preparation, "
        f"voting and chain; a SuperLink and SuperNodes {flower.wall_s:.0f} s, on prepared data, without TLS"
    )
    yield Row.at_most("rivals.deployed_vs_flower", ours_s / flower.wall_s, "×", 1, how)
    total_bytes = [
        estimate_traffic(task.spec, len(PROFILE.networks), **{**PROFILE.terms, "rounds": each.round})
        for each in report.rounds
    ]
    ours_bytes = [later - earlier for earlier, later in pairwise([0, *total_bytes])]
    # The tiny form has only one round.
    ours_mb, flower_mb = (fmean(rounds[1:] or rounds) / 1e6 for rounds in (ours_bytes, flower.round_bytes))
    how = (
        f"{ours_mb:.2f} MB against {flower_mb:.1f} MB of model data per round to and from the hub or server, "
        "from round 2 on; Collegium's from the files' sizes, by `estimate_traffic`; not inside networks"
    )
    yield Row.at_most("rivals.outer_bytes_vs_flower", ours_mb / flower_mb, "×", 1 / 30, how)


PARTS = {"simulate": _time_simulations, "deployed": _time_deployments}
