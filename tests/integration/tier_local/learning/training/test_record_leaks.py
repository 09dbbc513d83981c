"""No copy of a record is left outside the hospital's folders, including in library caches."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.local_world import REPOSITORY
from tests.support.one_hospital import RECORDS, WORD
from tier_local.learning.plugins.authoring import build_wheel

pytestmark = pytest.mark.slow

CACHES = ("HOME", "TMPDIR", "XDG_CACHE_HOME", "HF_HOME", "HF_DATASETS_CACHE", "TORCH_HOME", "MPLCONFIGDIR")


@pytest.mark.parametrize("trainer", ["builtin", "trl"])
def test_no_copy_of_a_record_is_left(tmp_path: Path, trainer: str) -> None:
    watched, hospital = tmp_path / "watched", tmp_path / "hospital"
    folders = {name: str(watched / name.lower()) for name in CACHES}
    for folder in folders.values():
        Path(folder).mkdir(parents=True)
    hospital.mkdir(mode=0o700)
    wheels = [build_wheel(REPOSITORY / "examples/trl-trainer", tmp_path)] if trainer == "trl" else []
    done = subprocess.run(
        [sys.executable, "-m", "tests.support.one_hospital", str(hospital), trainer, *wheels],
        # pip runs `rustc --version` for its user agent, and rustup then writes its settings.
        env=os.environ | folders | {"PYTHONPATH": str(REPOSITORY), "RUSTUP_HOME": str(tmp_path / "rustup")},
        cwd=watched,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    trained, evaluated = map(json.loads, done.stdout.splitlines())
    assert (trained["records"], trained["adapter"] is None) == (RECORDS, False)
    assert evaluated["sums"]["parent"]["records"] == [RECORDS]

    # A copy could be compressed or tokenised, so the library caches must contain no new file at all.
    assert [file for file in watched.rglob("*") if not file.is_dir()] == []
    others = [file for file in hospital.rglob("*") if file.is_file() and file.parent.name != "records"]
    assert [file for file in others if WORD.encode() in file.read_bytes()] == []
    assert f"trained by {trainer}" in (hospital / "state" / "site.log").read_text()
