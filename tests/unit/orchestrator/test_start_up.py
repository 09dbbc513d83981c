"""What a starting hub does not do: import what it does not need."""

import subprocess
import sys

HEAVY = ("web3", "eth_account", "py_ecc", "alembic", "opentelemetry", "torch", "flwr", "nvflare")


def test_the_application_imports_nothing_heavy() -> None:
    code = f"import sys, orchestrator.app; print(sorted(set({HEAVY}) & set(sys.modules)))"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"
