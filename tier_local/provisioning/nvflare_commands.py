"""NVFlare's own commands, without the second that each takes to import NVFlare.

``python -m tier_local.provisioning.nvflare_commands`` does one after the other: a JSON line comes in for each, and one
goes out. It ends with its input, so that whoever asks leaves nothing behind, however they end.
"""

import io
import json
import os
import selectors
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import redirect_stderr, redirect_stdout, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import IO

_turn = threading.Lock()
_worker: "subprocess.Popen[str] | None" = None


@dataclass(frozen=True)
class Done:
    """How a command ended, and what it wrote."""

    exit_code: int
    output: str
    errors: str


def run(home: Path, arguments: Sequence[str], deadline_s: float = 120.0) -> Done:
    """Run ``nvflare`` with these arguments; its home folder is ``home``. A command takes about a second."""
    global _worker
    with _turn:
        if _worker is None or _worker.poll() is not None:
            _worker = subprocess.Popen(
                [sys.executable, "-P", "-m", __name__],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
        assert _worker.stdin is not None
        assert _worker.stdout is not None
        said = ""
        try:
            with suppress(BrokenPipeError):
                _worker.stdin.write(json.dumps([str(home.resolve()), *arguments]) + "\n")
                _worker.stdin.flush()
            with selectors.DefaultSelector() as answer:
                answer.register(_worker.stdout, selectors.EVENT_READ)
                said = _worker.stdout.readline() if answer.select(deadline_s) else ""
        finally:
            if not said:
                # The next command gets a new one, and so not the late answer to this one.
                _worker.kill()
                _worker.wait()
    return Done(**json.loads(said)) if said else Done(1, "", "it was killed, or did not end; try again")


def _work(asked: IO[str], answers: IO[str]) -> None:
    from nvflare import cli

    for line in asked:
        os.environ["HOME"], *arguments = json.loads(line)
        sys.argv = ["nvflare", *arguments]
        output, errors, code = io.StringIO(), io.StringIO(), 0
        with redirect_stdout(output), redirect_stderr(errors):
            try:
                cli.main()
            except SystemExit as end:
                code = end.code if isinstance(end.code, int) else int(end.code is not None)
        answers.write(json.dumps(asdict(Done(code, output.getvalue(), errors.getvalue()))) + "\n")
        answers.flush()


if __name__ == "__main__":
    _work(sys.stdin, sys.stdout)
