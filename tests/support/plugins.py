"""Plugins for tests."""

import io
import tempfile
import zipfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from textwrap import dedent


def make_wheel(
    code: str = "def train(context): return context.parent",
    group: str = "collegium.trainers",
    target: str = "own_code:train",
    requires: Sequence[str] = (),
    files: Mapping[str, str] | None = None,
) -> bytes:
    """Return a wheel with the module `own_code`, and one entry point named `own`. Nothing is locked."""
    contents = {
        "own_code.py": dedent(code),
        "own-1.dist-info/METADATA": "Name: own\nVersion: 1\n"
        + "".join(f"Requires-Dist: {each}\n" for each in requires),
        "own-1.dist-info/RECORD": "",
        "own-1.dist-info/entry_points.txt": f"[{group}]\nown = {target}\n",
    }
    with zipfile.ZipFile(data := io.BytesIO(), "w") as archive:
        for name, text in {**contents, **(files or {})}.items():
            archive.writestr(zipfile.ZipInfo(name), text, zipfile.ZIP_DEFLATED)
    return data.getvalue()


def make_script_wheel(code: str, requires: Sequence[str] = ()) -> bytes:
    return lock_wheel(make_wheel(code, "collegium.scripts", "own_code", requires))


def make_kind_wheel(code: str) -> bytes:
    """Return a wheel whose kind `own` is the class `Kind` in this code."""
    return make_wheel(code, "collegium.kinds", "own_code:Kind")


def lock_wheel(wheel: bytes) -> bytes:
    """Lock a wheel's dependencies, from pip's index."""
    # The hub's tests use this module too, and need none of a hospital's packages.
    from tier_local.learning.plugins.authoring import add_lock

    with tempfile.TemporaryDirectory() as folder:
        return add_lock(wheel, Path(folder, "requirements.lock"))
