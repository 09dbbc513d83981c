"""The shared interpreter survives Ctrl-C while it is being closed."""

import os
import subprocess
from contextlib import closing
from pathlib import Path
from unittest import mock

import pytest

from collegium.system.warm_process import WarmProcess


def test_interrupted_close_leaves_no_dead_interpreter_behind(tmp_path: Path) -> None:
    communicate = subprocess.Popen.communicate

    def interrupt(process: "subprocess.Popen[bytes]") -> None:
        communicate(process)
        raise KeyboardInterrupt

    with closing(WarmProcess()) as process:
        process.run("os:getpid", [], os.environ, tmp_path / "log", timeout_s=60)
        with mock.patch.object(subprocess.Popen, "communicate", interrupt), pytest.raises(KeyboardInterrupt):
            process.close()
        assert process.run("builtins:print", [], os.environ, tmp_path / "log", timeout_s=60) == (0, "\n")
