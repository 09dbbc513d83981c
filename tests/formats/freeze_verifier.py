"""Packs a release's verifier from git, for tasks of contracts that a later release has replaced.

Run `python -m tests.formats.freeze_verifier` in a checkout with its history.
"""

import io
import subprocess
import tempfile
import zipfile
from modulefinder import ModuleFinder
from pathlib import Path

from collegium.verify.earlier_contracts import CRASH_EXIT_CODE, FROZEN_FOLDER

LAST_RELEASES = {4: "21896e5b"}
"""By contract version, the commit of the last release that had it."""
ROOT = Path(__file__).parents[2]
_MAIN = f"""\
import sys
import traceback

try:
    from collegium.verify.cli import app

    app(prog_name="collegium verify")
except Exception:
    traceback.print_exc()
    sys.exit({CRASH_EXIT_CODE})
"""


def collect_files(commit):
    """Return the modules that a commit's verifier can import, and its compiled contracts, by path."""
    command = ["git", "archive", "--format=zip", commit, "collegium", "contracts"]
    packed = subprocess.run(command, cwd=ROOT, capture_output=True, check=True).stdout
    with tempfile.TemporaryDirectory() as scratch, zipfile.ZipFile(io.BytesIO(packed)) as archive:
        archive.extractall(scratch)
        finder = ModuleFinder([scratch])
        finder.import_hook("collegium.verify.cli")
        files = [Path(each.__file__) for each in finder.modules.values() if each.__file__]
        files += Path(scratch).glob("contracts/evm/artifacts/*.json")
        found = {str(file.relative_to(scratch)): file.read_bytes() for file in files}
    return found | {"__main__.py": _MAIN.encode()}


def get_archive(version):
    return FROZEN_FOLDER / f"contracts-{version}.pyz"


if __name__ == "__main__":
    FROZEN_FOLDER.mkdir(exist_ok=True)
    for version, commit in LAST_RELEASES.items():
        with zipfile.ZipFile(get_archive(version), "w") as out:
            for name, data in sorted(collect_files(commit).items()):
                out.writestr(zipfile.ZipInfo(name), data, zipfile.ZIP_DEFLATED)
