"""The named test suites, and the command behind `make test SUITE=…`.

A test belongs to the first suite that claims it. `conftest.py` fails the collection if none does.
"""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Sequence, Set
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import PurePath

from tests.support.paths import REPOSITORY


@dataclass(frozen=True)
class Suite:
    """Tests that run together.

    Attributes:
        paths: Files and folders below `tests`, slowest first.
        marker: If set, only tests with this marker belong to the suite.
        excluded_markers: Tests with one of these markers do not.
        processes: The number of pytest processes.
        shares_fixtures: Whether a file's tests must stay in one process.
        prerequisites: Make targets that install what only this suite needs.
    """

    paths: tuple[str, ...]
    marker: str | None = None
    excluded_markers: tuple[str, ...] = ()
    processes: int = 2
    shares_fixtures: bool = True
    prerequisites: tuple[str, ...] = ()

    def claims(self, file: PurePath, markers: Set[str]) -> bool:
        """Return whether a test with these markers, in this file below `tests`, fits the suite."""
        return (
            (self.marker is None or self.marker in markers)
            and markers.isdisjoint(self.excluded_markers)
            and f"{file}/".startswith(tuple(f"{path}/" for path in self.paths))
        )


_CORE_PATHS = (
    "e2e/test_tabular_task.py",
    "integration/tier_local/privacy/test_secure_aggregation.py",
    "integration/tier_local/privacy/test_guarantee.py",
    "integration/tier_local/server/test_strategies.py",
    "integration/tier_local/test_combinations.py",
    "integration/orchestrator/test_api.py",
    "integration/collegium/common/system/test_sandbox.py",
    "unit",
)
SUITES = {
    "core": Suite(_CORE_PATHS, excluded_markers=("slow", "fault", "system")),
    "contracts": Suite(("chain/test_forge.py", "chain/test_evm_artifacts.py")),
    "hostile": Suite(("hostile",), processes=1),
    # Deadlines pass in real time here, so nothing may run beside these.
    "deadlines": Suite(("e2e/test_misbehaving_networks.py", "faults/test_busy_machine.py"), processes=1),
    "tier-faults": Suite(("e2e", "integration"), marker="fault"),
    # These mostly wait for timeouts, so they all run at once.
    "flower-faults": Suite(("faults/test_killed_flower.py",), processes=4, shares_fixtures=False),
    "hub-faults": Suite(("faults",), processes=3),
    "privacy": Suite(
        (
            "e2e/test_private_task.py",
            "integration/tier_local/privacy",
            "unit/tier_local/privacy",
            "integration/collegium/common/machine/test_api.py",
            "integration/collegium/common/machine/test_api_process.py",
            "integration/collegium/common/machine/test_operations.py",
            "integration/collegium/common/system/test_loopback_sandbox.py",
        )
    ),
    "guides": Suite(
        (
            "e2e/test_operator_guide.py",
            "integration/tier_local/test_train_document.py",
            "integration/examples",
        )
    ),
    "hub": Suite(
        ("integration/orchestrator", "integration/collegium", "integration/deploy/hub"), processes=3
    ),
    "federation": Suite(
        (
            "e2e",
            "integration/tier_local/runners",
            "integration/tier_local/nvflare/runners",
            "integration/tier_global",
            "integration/deploy",
        )
    ),
    "plugins": Suite(
        (
            "integration/tier_local/learning/plugins",
            "integration/tier_local/extras/test_flock.py",
            "unit/tier_local/learning/plugins",
        )
    ),
    "training": Suite(("integration/tier_local", "unit/tier_local")),
    "protocol": Suite(("chain", "formats", "property", "unit")),
    "dashboard": Suite(("browser",)),
    "examples": Suite(("examples",), shares_fixtures=False),
    "bench": Suite(("bench",), shares_fixtures=False),
    "compatibility": Suite(
        ("compatibility",), processes=1, prerequisites=("tests/compatibility/hardhat/node_modules/.ready",)
    ),
    "soak": Suite(("soak",), processes=1),
    "network": Suite(("network",), processes=1),
    "release": Suite(("deploy/containers/test_release.py",), processes=1),
    "kubernetes": Suite(
        ("deploy/containers/test_kubernetes.py",), processes=1, prerequisites=("var/tools/.containers",)
    ),
    "containers": Suite(("deploy/containers",), processes=1, prerequisites=("var/tools/.containers",)),
    "deploy-hub": Suite(("deploy/test_hub.py",), processes=1),
    "pilot": Suite(("deploy/test_pilot.py",), processes=1),
    "deploy-network": Suite(("deploy",), processes=1),
    "real-gpu": Suite(("gpu",), marker="real_gpu", processes=1),
    "gpu": Suite(("gpu",), shares_fixtures=False),
}

ROTATION = (
    "protocol",
    "bench",
    "pilot",
    "flower-faults",
    "plugins",
    "hub",
    "network",
    "kubernetes",
    "dashboard",
    "release",
    "federation",
    "training",
    "guides",
    "tier-faults",
    "examples",
    "hub-faults",
    "deploy-network",
    "containers",
    "deploy-hub",
    "deadlines",
    "compatibility",
)
"""`rotation` stands for one of these each day (UTC), in turn. Split a suite that takes over 23 minutes."""


def find_suite(file: PurePath, markers: Set[str]) -> str | None:
    """Return the name of the suite of a test with these markers, in this file below `tests`."""
    return next((name for name, suite in SUITES.items() if suite.claims(file, markers)), None)


def parse_suites(text: str) -> list[str]:
    """Expand a comma-separated list of suites, `all` (every suite but `real-gpu`) and `rotation`."""
    choices: dict[str, Sequence[str]] = {name: [name] for name in SUITES}
    choices["all"] = [name for name in SUITES if name != "real-gpu"]
    choices["rotation"] = [ROTATION[datetime.now(UTC).toordinal() % len(ROTATION)]]
    try:
        return list(dict.fromkeys(name for choice in text.split(",") for name in choices[choice]))
    except KeyError as error:
        raise argparse.ArgumentTypeError(f"{error} is not one of: {', '.join(choices)}") from None


def run_suite(name: str, pytest_arguments: Sequence[str]) -> bool:
    """Install a suite's prerequisites, run it, and return whether it passed."""
    suite = SUITES[name]
    if suite.prerequisites and subprocess.call(["make", *suite.prerequisites], cwd=REPOSITORY):
        return False
    command = [sys.executable, "-m", "pytest", f"--suite={name}", *(f"tests/{path}" for path in suite.paths)]
    if suite.processes > 1:
        by_file = ["--dist=loadfile", "--no-loadscope-reorder"]
        command += [
            f"--numprocesses={suite.processes}",
            *(by_file if suite.shares_fixtures else ["--maxschedchunk=1"]),
        ]
    # Some tests call make, which must not inherit this run's options and job server.
    environment = {key: value for key, value in os.environ.items() if key != "MAKEFLAGS"}
    return subprocess.call([*command, *pytest_arguments], cwd=REPOSITORY, env=environment) == 0


def main() -> int:
    """Run suites one after the other, and print how each ended."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("suites", type=parse_suites, help=parse_suites.__doc__)
    parser.add_argument("pytest_arguments", nargs=argparse.REMAINDER)
    options, results = parser.parse_args(), []
    for name in options.suites:
        start = time.monotonic()
        results.append((name, run_suite(name, options.pytest_arguments), time.monotonic() - start))
    for name, has_passed, duration_s in results:
        sys.stdout.write(f"{name:14} {'passed' if has_passed else 'FAILED'} in {duration_s / 60:.1f} min\n")
    return 0 if all(has_passed for _, has_passed, _ in results) else 1


if __name__ == "__main__":
    sys.exit(main())
