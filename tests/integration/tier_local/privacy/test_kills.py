"""Fifty SIGKILLs at random points cause no uncharged release and no reused noise."""

import itertools
import multiprocessing
import os
import random
import signal
import sys
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

from collegium.common.system import forking
from contracts.digests import sha256_digest
from tests.support.local_policies import PRIVACY_LIMITS, make_private
from tests.support.local_world import make_world
from tests.support.paths import REPOSITORY
from tests.support.training_site import TrainingSite
from tier_local.learning.training import dp_sgd
from tier_local.learning.training.training_state import CheckpointTimer
from tier_local.privacy.noise import sample_gaussian
from tier_local.site.policy.budgets import MAX_FREE_RETRIES
from tier_local.site.policy.egress import EgressEvent, PrivacyEvent, read_rows, verify_log

KILLS = 50
_SYSTEM_CALL_IDS = frozenset(map(id, (os.write, os.fsync, os.replace, os.urandom)))


def append_digest(file: Path, data: bytes) -> None:
    with file.open("a") as log:
        log.write(sha256_digest(data) + "\n")


def attempt(site: TrainingSite, round_number: int, fatal_call: int) -> None:
    """Train, but die just before or after one of the calls that write to disk or draw randomness."""
    calls = itertools.count()

    def count_call(_frame: FrameType, _event: str, function: Any) -> None:
        if id(function) in _SYSTEM_CALL_IDS and next(calls) == fatal_call:
            os.kill(os.getpid(), signal.SIGKILL)

    sys.setprofile(count_call)
    adapter, _ = site.train(round_number=round_number)
    sys.setprofile(None)
    append_digest(site.world.folder / "released", adapter)


def run_with_kills(folder: Path) -> None:
    def log_noise(count: int, std: float) -> Any:
        append_digest(folder / "noise", (noise := sample_gaussian(count, std)).tobytes())
        return noise

    dp_sgd.sample_gaussian = log_noise
    CheckpointTimer.save_if_due = lambda _, save: save()
    world = make_world(folder).with_steps(2)
    site = TrainingSite(world, make_private(world.spec, sample_rate=0.1, max_steps=200))
    site.permit(privacy=PRIVACY_LIMITS)
    # Every child inherits the state of this process, so any seeded generator would repeat itself.
    append_digest(folder / "released", site.train()[0])
    generator, round_number, kills = random.Random(1), 2, 0
    while kills < KILLS:
        child = multiprocessing.get_context("fork").Process(
            target=attempt, args=(site, round_number, generator.randrange(160))
        )
        child.start()
        child.join(120)
        assert child.exitcode in (0, -signal.SIGKILL)
        kills += child.exitcode != 0
        # Sometimes the reply is lost, and sometimes the checkpoint too.
        round_number += child.exitcode == 0 and generator.random() < 0.7
        if generator.random() < 0.2:
            for file in site.state.rglob("*.checkpoint"):
                file.unlink()


@pytest.mark.slow
@pytest.mark.usefixtures("forks")
def test_fifty_kills(tmp_path: Path) -> None:
    # A new process with one thread, from which forking is safe.
    command = [sys.executable, "-m", "tests.integration.tier_local.privacy.test_kills", str(tmp_path)]
    environment = os.environ | {"OMP_NUM_THREADS": "1", "PYTHONPATH": str(REPOSITORY)}
    forking.run(command, 800, env=environment).check_returncode()
    noise, released = ((tmp_path / name).read_text().split() for name in ("noise", "released"))
    assert len(noise) == len(set(noise)) > KILLS
    rows = read_rows(tmp_path / "state")
    assert verify_log(tmp_path / "state", rows) == ()
    charges, paid = 0, dict[int, str]()
    for entry in (row.entry for row in rows):
        charges += isinstance(entry, PrivacyEvent)
        if isinstance(entry, EgressEvent):
            assert entry.charge <= charges
            assert paid.setdefault(entry.charge, entry.payloads[0].digest) == entry.payloads[0].digest
    assert set(released) <= set(paid.values())
    assert 5 < charges <= len(paid) + 1 + KILLS // (1 + MAX_FREE_RETRIES), "a charge covers several kills"


if __name__ == "__main__":
    run_with_kills(Path(sys.argv[1]))
