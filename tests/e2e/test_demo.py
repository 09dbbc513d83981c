"""The whole of Collegium, by `collegium demo`, with a tiny random Llama and toy records."""

import json
import random
import re
import shlex
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import psutil
import pytest

from collegium.common.system.processes import MARK_VARIABLE
from contracts.digests import sha256_digest
from contracts.protocol.deployment import Deployment
from contracts.task import TaskSpec
from deploy.consortium.deployed.report import DeploymentReport
from deploy.consortium.layout import RunLayout
from deploy.demo import random_llama
from tests.hostile.attack import OVER_HTTP, attack
from tests.hostile.target import read_until, running_demo, wait_for_hub
from tests.support.processes import read_command_line

pytestmark = pytest.mark.slow

PROPOSERS = 2


@pytest.fixture
def launch(tmp_path: Path) -> Iterator[Callable[..., "subprocess.Popen[bytes]"]]:
    """Starts demos below a temporary folder; stops what a failed test left."""
    with ExitStack() as started:
        yield lambda *options: started.enter_context(running_demo(tmp_path, *options))


def wait_until(condition: Callable[[], bool], what: str, timeout_s: float = 450.0) -> None:
    deadline_s = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline_s, f"waited {timeout_s:.0f} s in vain: {what}"
        time.sleep(0.1)


def write_letters(file: Path) -> None:
    """Write a CSV file in which each label has an alphabet of its own.

    The demo partitions by label, so each network trains and votes mostly on one. Every draw ends Final
    only if ten steps learn the rare labels too, which is why every letter of a text gives its label.
    """
    draw = random.Random(1)
    alphabets = {"a": "efgh", "b": "ijkl", "c": "mnop", "d": "qrst"}
    rows = [f"{''.join(draw.choices(alphabets[label], k=24))},{label}" for label in "abcd" * 150]
    file.write_text("\n".join(["text,label", *rows]))


def processes_below(folder: Path) -> list[str]:
    """Command lines of all marked processes of this run, found by its folder."""
    found = []
    for process in psutil.process_iter():
        try:
            environment = process.environ()
        except (psutil.NoSuchProcess, psutil.AccessDenied):
            continue
        line = " ".join(read_command_line(process))
        if MARK_VARIABLE in environment and str(folder) in line + " ".join(environment.values()):
            found.append(line)
    return found


@pytest.mark.timeout(1800)
def test_a_round_without_money_is_final_and_verified(
    tmp_path: Path, launch: Callable[..., "subprocess.Popen[bytes]"]
) -> None:
    random_llama.write(tmp_path / "model")
    write_letters(tmp_path / "letters.csv")
    process = launch(
        *("--data", str(tmp_path / "letters.csv"), "--model", str(tmp_path / "model")),
        *("--one-row-per-person", "--baselines", "--keep"),
    )
    assert process.stdout is not None
    # Meanwhile others are after it: `pytest tests/hostile` in its short form.
    copy = wait_for_hub(RunLayout(tmp_path / "run"), process.stdout)
    attempts = attack(copy, OVER_HTTP, times=1)
    output = read_until(process.stdout, "Ctrl-C")
    assert processes_below(tmp_path / "run")
    process.send_signal(signal.SIGINT)
    assert process.wait(timeout=60) == 0, output
    assert attempts.succeeded == []
    assert "letters.csv" in copy.output

    report = json.loads((tmp_path / "run" / "report.json").read_text())
    rounds = report["rounds"]
    assert [entry["phase"] for entry in rounds] == ["final"]
    assert [len(entry["proposals"]) for entry in rounds] == [PROPOSERS]
    assert all(proposal["standing"] == "accepted" for entry in rounds for proposal in entry["proposals"])
    spec = TaskSpec.parse((tmp_path / "run" / "task" / "task.json").read_bytes())
    assert rounds[0]["parent_digest"] == spec.initial_adapter_digest
    assert spec.compression.method == "quantized_delta"
    assert report["verified"] is True
    audit = report["audit"]
    assert audit["epochs"] >= 1
    assert 1 <= audit["anchored_rows"] <= audit["rows"]
    assert report["test_set"]["samples"] == []
    # Final says that the voters' median improvement by the aggregate is not below 0; how much one tiny round
    # adds on the test set is nobody's promise.
    alone = [f"{name} alone" for name in sorted(report["networks"].values())]
    assert list(report["test_set"]["models"]) == ["base", "federated", *alone, "central"]

    assert report["validation"]["sites"] == 8
    assert report["money"] is None
    assert Deployment.parse(RunLayout(tmp_path / "run").deployment.read_bytes()).treasury is None
    assert rounds[0]["faults"] == []
    assert {key.name for key in RunLayout(tmp_path / "run").keys.iterdir()} == {"relayer"}

    # The processes that hold the nodes' keys signed what the nodes sent.
    logs = [log.read_text() for log in (tmp_path / "run" / "logs").glob("node-*.log")]
    assert sum("proposal signed" in log for log in logs) == PROPOSERS

    artifact = rounds[-1]["aggregate_digest"].removeprefix("0x")
    stored = RunLayout(tmp_path / "run").artifacts / artifact[:2] / artifact
    assert sha256_digest(stored.read_bytes()) == rounds[-1]["aggregate_digest"]
    assert (tmp_path / "run" / "adapter" / "adapter_config.json").is_file()
    assert (tmp_path / "run" / "learning-curve.png").is_file()
    assert not (tmp_path / "run" / "logs" / "proxy.log").exists()
    assert processes_below(tmp_path / "run") == []

    # The finished run can be reopened: its dashboard serves the round, and its chain still verifies.
    reopened = launch("--reopen")
    assert reopened.stdout is not None
    output = read_until(reopened.stdout, "Ctrl-C")
    (link,) = re.findall(r"Dashboard: (\S+)", output)
    with copy.admin() as admin:
        assert admin.get(link).status_code == 200
        assert admin.get("/v1/tasks/1/rounds/1").json()["aggregate_digest"] == rounds[0]["aggregate_digest"]
        actions = admin.get("/v1/governance-actions").json()["items"]
        assert {len(action["signed"]) for action in actions} == {2}
    (verify,) = re.findall(r"\S+/collegium verify .*", output)
    subprocess.run(shlex.split(verify), check=True, timeout=120)
    reopened.send_signal(signal.SIGINT)
    assert reopened.wait(timeout=60) == 0
    assert processes_below(tmp_path / "run") == []


@pytest.mark.timeout(1800)
def test_a_private_demo_behind_the_proxy_reports_what_its_hospitals_spent(
    tmp_path: Path, launch: Callable[..., "subprocess.Popen[bytes]"]
) -> None:
    process, layout = launch("--private", "--proxy"), RunLayout(tmp_path / "run")
    output = process.communicate()[0].decode()
    assert process.returncode == 0, output
    (spent,) = re.findall(rf"{3 * PROPOSERS} hospitals .* ε = ([0-9.]+) of 8 ", output)
    assert 7 < float(spent) <= 8
    assert TaskSpec.parse((layout.task / "task.json").read_bytes()).training.secure_aggregation
    (closed,) = DeploymentReport.load(layout.report).rounds
    assert (len(closed.proposals), closed.faults) == (PROPOSERS, ())
    assert (layout.logs / "proxy.log").exists()


@pytest.mark.fault
@pytest.mark.timeout(1800)
def test_nothing_is_left_when_the_demo_is_killed(
    tmp_path: Path, launch: Callable[..., "subprocess.Popen[bytes]"]
) -> None:
    process = launch("--proxy")
    proxy_log = tmp_path / "run" / "logs" / "proxy.log"
    wait_until(lambda: proxy_log.exists() or process.poll() is not None, "the hub to be started")
    assert process.poll() is None
    assert processes_below(tmp_path / "run")

    process.kill()
    process.wait(timeout=60)
    wait_until(lambda: processes_below(tmp_path / "run") == [], "every process of the run to be gone")


@pytest.mark.fault
@pytest.mark.timeout(1800)
def test_a_daemon_that_dies_is_named_with_the_end_of_its_log(
    tmp_path: Path, launch: Callable[..., "subprocess.Popen[bytes]"]
) -> None:
    process = launch()
    worker_log = tmp_path / "run" / "logs" / "worker.log"
    wait_until(
        lambda: (worker_log.exists() and worker_log.stat().st_size > 0) or process.poll() is not None,
        "the worker to be started",
    )
    workers = [
        child
        for child in psutil.Process(process.pid).children()
        if read_command_line(child)[-1:] == ["worker"]
    ]
    assert len(workers) == 1
    workers[0].kill()

    output = process.communicate(timeout=60)[0].decode()
    assert process.returncode == 1
    assert re.search(r"worker .* code -9; .*worker\.log", output)
    wait_until(lambda: processes_below(tmp_path / "run") == [], "every process of the run to be gone")


def test_a_second_demo_in_the_same_folder_is_refused(
    tmp_path: Path, launch: Callable[..., "subprocess.Popen[bytes]"]
) -> None:
    first = launch()
    wait_until(lambda: (tmp_path / "run" / "logs").is_dir(), "the first run to begin")
    second = launch()
    output = second.communicate(timeout=60)[0].decode()
    assert second.returncode == 1
    assert "another run" in output
    assert first.poll() is None


def test_a_folder_with_something_else_is_not_emptied(
    tmp_path: Path, launch: Callable[..., "subprocess.Popen[bytes]"]
) -> None:
    precious = tmp_path / "run" / "thesis.txt"
    precious.parent.mkdir()
    precious.write_text("ten years of work")
    process = launch()
    output = process.communicate(timeout=60)[0].decode()
    assert process.returncode == 2
    assert str(precious.parent) in output
    assert precious.read_text() == "ten years of work"
