"""Processes load no library that they do not need: it would be most of their time."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tier_local.provisioning import nvflare_commands
from tier_local.training.peft_alone import peft, without_bitsandbytes

READS_RECORDS = """
from tier_local.imports import do_without_torch
do_without_torch()
from transformers import PreTrainedTokenizerFast
from transformers.utils import is_torch_available
assert not is_torch_available()
"""


def test_tokenizers_do_without_torch_and_nobody_is_told() -> None:
    done = subprocess.run([sys.executable, "-c", READS_RECORDS], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


def test_peft_finds_bitsandbytes_again_for_a_model_in_4_bits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "bitsandbytes", raising=False)
    with without_bitsandbytes():
        assert not peft.import_utils.is_bnb_available()
    assert peft.import_utils.is_bnb_available()


def test_a_command_of_nvflares_says_how_it_ended(tmp_path: Path) -> None:
    done = nvflare_commands.run(tmp_path, ["--format", "json", "cert", "approve", "nothing"])
    assert done.exit_code != 0
    assert done.output + done.errors


def test_after_nvflares_process_was_killed_the_next_command_has_a_new_one(tmp_path: Path) -> None:
    nvflare_commands.run(tmp_path, ["--version"])
    assert nvflare_commands._worker is not None
    nvflare_commands._worker.kill()
    answers = [nvflare_commands.run(tmp_path, ["--version"]) for _ in range(2)]
    assert "NVFlare version" in answers[-1].output


def test_a_command_that_hangs_ends_and_holds_up_no_other(tmp_path: Path) -> None:
    nvflare_commands.run(tmp_path, ["--version"])
    assert nvflare_commands._worker is not None
    nvflare_commands._worker.send_signal(signal.SIGSTOP)
    assert "did not end" in nvflare_commands.run(tmp_path, ["--help"], deadline_s=0.1).errors
    assert nvflare_commands.run(tmp_path, ["--version"]).output.startswith("NVFlare version")
