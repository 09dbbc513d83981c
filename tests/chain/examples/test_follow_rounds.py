"""Runs `examples/follow-rounds` against a served hub that indexes real contracts."""

import re
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.chain.consortium import ChainConsortium
from tests.chain.hub_on_anvil import Hub, hub_on
from tests.chain.scripted_nodes import RoundScript
from tests.support.orchestrator_server import serving
from tests.support.paths import REPOSITORY

SCRIPT = REPOSITORY / "examples" / "follow-rounds" / "follow_rounds.py"
TIMEOUT_S = 120


@pytest.fixture
def hub(make_consortium: Callable[..., ChainConsortium], tmp_path: Path) -> Iterator[Hub]:
    with hub_on(make_consortium(), tmp_path) as hub:
        yield hub


@contextmanager
def running_example(hub: Hub, task: int, folder: Path) -> Iterator[subprocess.Popen[str]]:
    """Serve the hub and start the script, which is killed at the timeout so that no read can hang."""
    (folder / "token").write_text(hub.tokens["auditor"] + "\n")
    with serving(hub) as url:  # type: ignore[arg-type]
        options = ["--url", url, "--token-file", str(folder / "token"), "--task", str(task)]
        with subprocess.Popen(
            [sys.executable, "-u", SCRIPT, *options],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as process:
            watchdog = threading.Timer(TIMEOUT_S, process.kill)
            watchdog.start()
            try:
                yield process
            finally:
                watchdog.cancel()
                process.kill()


def test_prints_past_and_live_rounds_until_the_task_ends(hub: Hub, tmp_path: Path) -> None:
    consortium = hub.consortium
    task, other_task = consortium.create_task(rounds=2), consortium.create_task(rounds=1)
    consortium.play_round(task, RoundScript(objecting=consortium.nodes))
    hub.worker.indexer.run_once()

    with running_example(hub, task, tmp_path) as process:
        assert process.stdout is not None
        assert process.stdout.readline().startswith("round 1: rejected")
        assert re.fullmatch("waiting .*round 2\n", process.stdout.readline())
        consortium.play_round(other_task)
        consortium.play_round(task)
        hub.worker.indexer.run_once()
        output, errors = process.communicate()

    assert process.returncode == 0, errors
    view = consortium.views.round(task, 2)
    assert output.splitlines() == [
        *(f"round 2: {phase}" for phase in ("training", "opening", "committing", "revealing", "attesting")),
        f"round 2: final, {len(view.proposers)} of {len(view.proposers)} proposals accepted",
        f"  new model: {view.aggregate_digest}",
        f"task {task} has ended",
    ]


def test_fails_for_an_unknown_task(hub: Hub, tmp_path: Path) -> None:
    with running_example(hub, 7, tmp_path) as process:
        output, errors = process.communicate()

    assert (process.returncode, output) == (1, "")
    assert errors.startswith("not_found: ")
