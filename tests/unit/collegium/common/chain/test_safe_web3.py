"""Importing the modules that send transactions leaves Python's recursion limit unchanged."""

import subprocess
import sys

import pytest

PROCESSES = (
    "collegium.common.chain.bindings",
    "orchestrator.app",
    "orchestrator.worker.loop",
    "orchestrator.chain.reader",
    "orchestrator.chain.rpc_health.service",
    "tier_global.flower.supernode.client_app",
    "tier_global.flower.superlink.server_app",
    "collegium.verify.cli",
)


@pytest.mark.parametrize("module", PROCESSES)
@pytest.mark.slow
def test_no_process_has_a_raised_recursion_limit(module: str) -> None:
    script = f"import {module}, sys; print(sys.getrecursionlimit())"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert int(done.stdout) == 1000
