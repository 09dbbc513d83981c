"""The doctor's checks of the network's server and hospitals, in the message handler's sandbox.

They log in with the admin kit, which a compromised handler can change, and they parse the server's replies.
So they run in a new process, which has never held the node's key.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from pydantic import TypeAdapter

from collegium.system.checks import Check, failed
from collegium.system.processes import die_with_parent
from collegium.system.sandbox import SandboxError, enter_sandbox
from contracts.task import TaskSpec
from tier_global.errors import SetupError
from tier_global.node.config import NodeConfig
from tier_global.node.factory import build_inner_process
from tier_global.supernode.message_sandbox import build_node_sandbox

_CHECKS = TypeAdapter(list[Check])
_TIMEOUT_S = 3600
"""Longer than the timeout that the process applies to the checks themselves."""


def run_inner_checks(
    config: NodeConfig, spec: TaskSpec | None, *, must_run: bool, rounds: int
) -> list[Check]:
    """Run `InnerProcess.checks` in a sandboxed process. A failure to do so is returned as a failed check."""
    numbers = os.getpid(), int(must_run), rounds
    with tempfile.TemporaryDirectory() as scratch:
        try:
            output = subprocess.check_output(
                [sys.executable, "-P", "-m", __name__, config.file, *map(str, numbers)],
                input=spec.canonical_bytes() if spec else b"",
                env=os.environ | {"TMPDIR": scratch},
                timeout=_TIMEOUT_S,
            )
            return _CHECKS.validate_json(output)
        except (subprocess.SubprocessError, ValueError) as error:
            return [failed("hospitals", f"the process that checks them failed ({type(error).__name__})")]


def _check(settings_file: Path, spec: bytes, must_run: bool, rounds: int) -> list[Check]:
    try:
        config = NodeConfig.load(settings_file)
        inner = build_inner_process(config)
        config.state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        enter_sandbox(build_node_sandbox(config, Path(tempfile.gettempdir())))
    except (SetupError, SandboxError) as error:
        return [failed("hospitals", str(error))]
    return inner.checks(TaskSpec.parse(spec) if spec else None, must_run=must_run, rounds=rounds)


if __name__ == "__main__":
    _, file, parent, flag, rounds = sys.argv
    die_with_parent(int(parent))
    checks = _check(Path(file), sys.stdin.buffer.read(), flag == "1", int(rounds))
    sys.stdout.buffer.write(_CHECKS.dump_json(checks))
