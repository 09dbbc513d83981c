"""The test suites, and the command behind `make test SUITE=…`.

A test belongs to the first batch that claims it. `conftest.py` fails the collection if none does.
"""

import argparse
import calendar
import math
import os
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import count
from pathlib import Path, PurePath

from tests.support.paths import REPOSITORY


@dataclass(frozen=True)
class Batch:
    """The tests of one pytest run.

    Attributes:
        paths: Files and folders below `tests`, slowest first.
        minutes: Its duration on two cores, by which CI plans.
        subjects: The product's files and folders that mainly this batch tests.
        marker: If set, only tests with this marker belong to it.
        excluded_markers: Tests with one of these markers do not.
        processes: The number of pytest processes.
        shares_fixtures: Whether a file's tests must stay in one process.
        prerequisites: Make targets that install what only this batch needs.
    """

    paths: tuple[str, ...]
    minutes: int
    subjects: tuple[str, ...] = ()
    marker: str | None = None
    excluded_markers: tuple[str, ...] = ()
    processes: int = 2
    shares_fixtures: bool = True
    prerequisites: tuple[str, ...] = ()

    def claims(self, file: PurePath, markers: Set[str]) -> bool:
        """Return whether a test with these markers, in this file below `tests`, fits the batch."""
        return (
            (self.marker is None or self.marker in markers)
            and markers.isdisjoint(self.excluded_markers)
            and f"{file}/".startswith(tuple(f"{path}/" for path in self.paths))
        )

    def covers(self, file: str) -> bool:
        """Return whether a file of the repository is among the batch's subjects or tests."""
        paths = (*self.subjects, *(f"tests/{path}" for path in self.paths))
        return any(PurePath(file).is_relative_to(path) for path in paths)


_LOCAL = "integration/tier_local"
_CORE = Batch(
    (
        "e2e/test_tabular_task.py",
        f"{_LOCAL}/privacy/test_secure_aggregation.py",
        f"{_LOCAL}/privacy/test_guarantee.py",
        f"{_LOCAL}/server/test_strategies.py",
        f"{_LOCAL}/test_combinations.py",
        "integration/orchestrator/test_api.py",
        "integration/collegium/common/system/test_sandbox.py",
        "unit",
    ),
    7,
    excluded_markers=("slow", "fault", "system"),
)
_SERVICES = Batch(
    (
        "hostile",
        f"{_LOCAL}/privacy",
        f"{_LOCAL}/site/policy",
        f"{_LOCAL}/hospital/test_api.py",
        f"{_LOCAL}/hospital/test_patients.py",
        f"{_LOCAL}/hospital/test_sign_in.py",
        f"{_LOCAL}/learning/training/test_record_leaks.py",
        f"{_LOCAL}/nvflare/provisioning",
        f"{_LOCAL}/nvflare/test_file_transfer.py",
        "integration/deploy/node/test_api.py",
        "integration/deploy/node/test_commands.py",
        "integration/deploy/node/test_inner_backend.py",
        "chain",
        "integration/collegium",
        "integration/orchestrator",
        "integration/deploy/hub",
        "formats",
        "property",
        "unit",
    ),
    23,
    processes=3,
)

SUITES: Mapping[str, Sequence[Batch]] = {
    "core": [_CORE],
    "services": [_SERVICES],
    # The simulated GPU changes PyTorch for the whole process.
    "gpu": [
        Batch(
            ("gpu",),
            5,
            (
                "tier_local/common/devices.py",
                "tier_local/hospital/gpu_check.py",
                "tier_local/learning/kinds/language",
                "tier_local/learning/models",
                "tier_local/learning/training",
                "tier_local/site/gpu_trial.py",
            ),
            shares_fixtures=False,
        )
    ],
    "faults": [
        # Deadlines pass in real time here, so nothing may run beside these.
        Batch(("faults/test_busy_machine.py",), 5, ("tier_global/coordinator",), processes=1),
        Batch(
            ("e2e/test_demo.py", "e2e/test_misbehaving_networks.py", "integration/tier_global"),
            6,
            ("deploy/consortium", "tier_global/rounds", "tier_global/node"),
            marker="fault",
        ),
        Batch(
            (f"{_LOCAL}/nvflare", f"{_LOCAL}/site/workers"),
            8,
            ("tier_local/nvflare", "tier_local/server"),
            marker="fault",
            processes=4,
        ),
        # These mostly wait for timeouts, so they all run at once.
        Batch(
            ("faults/test_killed_flower.py",),
            6,
            ("tier_global/flower", "orchestrator/rounds"),
            processes=4,
            shares_fixtures=False,
        ),
        Batch(
            ("faults",),
            8,
            (
                "orchestrator/worker",
                "orchestrator/chain",
                "collegium/common/chain",
                "collegium/common/database",
            ),
            processes=4,
        ),
        Batch(("network",), 3, ("collegium/common/http",), processes=1),
    ],
    "system": [
        Batch(
            ("e2e/test_operator_guide.py", f"{_LOCAL}/test_train_document.py", "integration/examples"),
            10,
            (
                "docs/tutorials",
                "docs/how-to/operator-api.md",
                "docs/reference/task-kinds.md",
                "examples/risk-model",
                "examples/csv-to-adapter",
            ),
        ),
        Batch(("e2e",), 10, ("deploy/demo", "deploy/consortium/deployed", "tier_global/daemon")),
        Batch(
            (f"{_LOCAL}/nvflare/runners", f"{_LOCAL}/runners"),
            3,
            ("tier_local/nvflare", "tier_local/runners"),
        ),
        Batch(
            ("integration/tier_global", "integration/deploy"), 5, ("tier_global/flower", "deploy/consortium")
        ),
        Batch(("browser",), 6, ("orchestrator/dashboard", "tier_local/hospital/static")),
        Batch(("examples",), 14, ("examples",), shares_fixtures=False),
        # The tests on EthereumJS mostly wait for its blocks, beside the others.
        Batch(
            ("compatibility/test_ethereumjs.py", "compatibility"),
            5,
            ("contracts/evm/src", "collegium/common/chain", "orchestrator/chain"),
            processes=3,
            prerequisites=tuple(
                f"tests/compatibility/{client}/node_modules/.ready" for client in ("ethereumjs", "hardhat")
            ),
        ),
    ],
    "training": [
        Batch(
            (f"{_LOCAL}/learning/plugins", f"{_LOCAL}/extras"),
            6,
            ("tier_local/learning/plugins", "tier_local/extras"),
        ),
        Batch((f"{_LOCAL}/learning",), 6, ("tier_local/learning",)),
        Batch(
            (_LOCAL,), 5, ("tier_local/cli", "tier_local/hospital", "tier_local/server", "tier_local/site")
        ),
        Batch(
            ("serving",),
            2,
            ("tier_local/learning/kinds/language", "tier_local/learning/models/portable_files.py"),
            processes=1,
            prerequisites=("var/servers/.ready",),
        ),
    ],
    "packaging": [
        Batch(("deploy/containers/test_release.py",), 3, ("pyproject.toml", "constraints.txt"), processes=1),
        Batch(
            ("deploy/test_install.py",),
            4,
            ("setup.py", "deploy/hub/builtin_chain/anvil.py"),
            shares_fixtures=False,
        ),
        Batch(
            ("deploy/containers",),
            19,
            ("deploy/containers", "deploy/kubernetes"),
            processes=1,
            prerequisites=("var/tools/.containers",),
        ),
        Batch(
            ("deploy/test_networks.py", "deploy/test_pilot.py", "deploy"),
            20,
            ("deploy/hub", "deploy/node", "deploy/proxy", "deploy/install.sh", "collegium/common/machine"),
        ),
    ],
    "release": [
        Batch(("bench",), 12, ("contracts/aggregation", "contracts/adapter"), shares_fixtures=False),
        Batch(("soak",), 10, ("tier_global/daemon", "orchestrator/worker")),
        Batch(("upgrade",), 13, processes=1),
    ],
}
BATCHES = {f"{name}/{number}": batch for name, own in SUITES.items() for number, batch in enumerate(own, 1)}

ALWAYS = ("core", "services")
"""The suites of every CI run."""
BEFORE_RELEASE = "release/3"
"""The batch for which CI's week has no room."""


def plan_week(batches: Mapping[str, Batch]) -> list[list[str]]:
    """Return the names of each weekday's batches, Monday first, so that the days take about equally long.

    Each batch goes to the first day with room, longest first, under the lowest limit at which all fit
    (MULTIFIT). The longest fall on the weekend.
    """
    for limit in count(sum(each.minutes for each in batches.values()) // len(calendar.day_name)):
        days: list[list[str]] = [[] for _ in calendar.day_name]
        for name in sorted(batches, key=lambda name: -batches[name].minutes):
            free = (day for day in days if sum(batches[each].minutes for each in (*day, name)) <= limit)
            next(free, []).append(name)
        if sum(map(len, days)) == len(batches):
            break
    return days[::-1]


WEEKLY = {name: batch for name, batch in BATCHES.items() if not name.startswith((*ALWAYS, BEFORE_RELEASE))}


def find_batch(file: PurePath, markers: Set[str]) -> str | None:
    """Return the name of the batch of a test with these markers, in this file below `tests`."""
    return next((name for name, batch in BATCHES.items() if batch.claims(file, markers)), None)


def list_changed_files(repository: Path = REPOSITORY) -> list[str]:
    """Return the files that differ from the latest commit that is a day old; without one, all subjects."""
    find_base = ["git", "rev-list", "--max-count=1", "--before=1 day ago", "HEAD"]
    if not (base := subprocess.run(find_base, cwd=repository, stdout=subprocess.PIPE, check=False).stdout):
        sys.stderr.write("git knows no commit that is a day old, so everything counts as changed\n")
        return [path for batch in WEEKLY.values() for path in batch.subjects]
    compare = ["git", "diff", "--name-only", base.decode().strip()]
    return subprocess.check_output(compare, cwd=repository, text=True).splitlines()


def find_affected_batches(files: Sequence[str]) -> list[str]:
    """Return the names of the weekly batches that cover any of these files, those with the most first.

    Today's precede the others, so that changes too wide for one run still reach every batch in turn.
    """
    counts, today = {name: sum(map(batch.covers, files)) for name, batch in WEEKLY.items()}, _list_today()
    return sorted(filter(counts.get, counts), key=lambda name: (name not in today, -counts[name]))


def _list_today() -> list[str]:
    return plan_week(WEEKLY)[datetime.now(UTC).weekday()]


def parse_suites(text: str) -> list[str]:
    """Expand a comma-separated list of suites, batches, `today`, `changed` and `all` to names of batches."""
    names: list[str] = []
    for choice in text.split(","):
        if choice == "today":
            names += _list_today()
        elif choice == "changed":
            names += find_affected_batches(list_changed_files())
        elif found := [name for name in BATCHES if choice in ("all", name, name.partition("/")[0])]:
            names += found
        else:
            known = ", ".join([*SUITES, "today", "changed", "all"])
            raise argparse.ArgumentTypeError(f"{choice!r} is not one of: {known}")
    return list(dict.fromkeys(names))


def run_batch(name: str, pytest_arguments: Sequence[str]) -> bool:
    """Install a batch's prerequisites, run it, and return whether it passed."""
    batch = BATCHES[name]
    if batch.prerequisites and subprocess.call(["make", *batch.prerequisites], cwd=REPOSITORY):
        return False
    command = [sys.executable, "-m", "pytest", f"--batch={name}", *(f"tests/{path}" for path in batch.paths)]
    if batch.processes > 1:
        by_file = ["--dist=loadfile", "--no-loadscope-reorder"]
        command += [
            f"--numprocesses={batch.processes}",
            *(by_file if batch.shares_fixtures else ["--maxschedchunk=1"]),
        ]
    # Some tests call make, which must not inherit this run's options and job server.
    environment = {key: value for key, value in os.environ.items() if key != "MAKEFLAGS"}
    return subprocess.call([*command, *pytest_arguments], cwd=REPOSITORY, env=environment) == 0


def main() -> int:
    """Run suites one after the other, and print how each of their batches ended."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=math.inf, help="the time for `--also`, from now")
    parser.add_argument("--also", type=parse_suites, default=[], help="suites to add as far as time allows")
    parser.add_argument("suites", type=parse_suites, help=parse_suites.__doc__)
    parser.add_argument("pytest_arguments", nargs=argparse.REMAINDER)
    # A shell's background job ignores Ctrl-C, and so would the processes that tests interrupt.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    options, lines, has_failed = parser.parse_args(), [], False
    deadline_s, slowness = time.monotonic() + 60 * options.minutes, 1.0
    for name in dict.fromkeys([*options.suites, *options.also]):
        start_s = time.monotonic()
        if name not in options.suites and start_s + 60 * slowness * BATCHES[name].minutes > deadline_s:
            lines.append(f"{name:14} NOT RUN for lack of time; run `make test SUITE={name}`")
            continue
        has_passed = run_batch(name, options.pytest_arguments)
        has_failed |= not has_passed
        outcome, minutes = "passed" if has_passed else "FAILED", (time.monotonic() - start_s) / 60
        # A machine that was slower than planned will be so again.
        slowness = max(slowness, minutes / BATCHES[name].minutes)
        lines.append(f"{name:14} {outcome} in {minutes:.1f} min (planned: {BATCHES[name].minutes})")
    sys.stdout.writelines(f"{line}\n" for line in lines)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
