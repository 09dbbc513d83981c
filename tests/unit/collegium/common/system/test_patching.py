"""Every patch of NVFlare and Flower goes through `patch`, and records the installed source's digest."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from collegium.common.system.patching import patch
from tests.patch_digests import find_bypasses, find_changes, list_product_files

LIBRARY = """
LIMIT = 1

class Base:
    def _send(self):
        return "sent"

class Cell(Base):
    def read(self):
        return LIMIT
"""


def test_every_digest_matches_the_installed_source() -> None:
    assert {"filtered_cell.py", "superlink.py"} <= {file.name for file in list_product_files()}
    assert [change for file in list_product_files() for change in find_changes(file)] == []


def test_nothing_bypasses_the_mechanism() -> None:
    assert [bypass for file in list_product_files() for bypass in find_bypasses(file)] == []


@pytest.mark.parametrize(
    ("old", "new", "listed"),
    [
        ("def read", "def receive", []),
        ('"sent"', '"lost"', ["nvflare.Cell._send"]),
        ("class Cell", "class Endpoint", ["nvflare.Cell._send"]),
        ("LIMIT = 1", "LIMIT = 2", ["nvflare.LIMIT"]),
        ("return LIMIT", "return 1", ["nvflare.LIMIT"]),
    ],
)
def test_an_upgrade_lists_exactly_what_changed(
    old: str, new: str, listed: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def check(release: Path, source: str, digests: list[str]) -> list[list[str]]:
        (release / "nvflare").mkdir(parents=True)
        (release / "nvflare/__init__.py").write_text(source)
        monkeypatch.syspath_prepend(release)
        code = "import nvflare\npatch(nvflare, 'LIMIT', {!r})\npatch(nvflare.Cell, '_send', {!r})"
        (file := release / "ours.py").write_text(code.format(*digests))
        return [change.partition(": ")[2].split() for change in find_changes(file)]

    digests = [words[-1] for words in check(tmp_path / "old", LIBRARY, ["", ""])]
    assert [words[0] for words in check(tmp_path / "new", LIBRARY.replace(old, new), digests)] == listed


@pytest.mark.parametrize(
    "code",
    [
        "cell.Cell.stop = None",
        "_, cell.CoreCell = 1, 2",
        "cell.TABLE['key'] = None",
        "setattr(cell, 'CoreCell', None)",
        "vars(cell).update(CoreCell=None)",
        "class Ours(cell.CoreCell):\n    def _try_find_ep(self): ...",
    ],
)
def test_a_bypass_is_found(code: str, tmp_path: Path) -> None:
    (file := tmp_path / "ours.py").write_text(f"from nvflare.fuel.f3.cellnet import cell\n{code}")
    assert len(list(find_bypasses(file))) == 1


def test_a_patch_of_a_missing_attribute_fails() -> None:
    missing = patch(SimpleNamespace(), "gone", "")
    for use in (missing.replace, missing.override):
        with pytest.raises(AttributeError):
            use(print)


@pytest.mark.parametrize(
    ("module", "finding"), [("flwr.cli.ls", "has changed"), ("flwr.cli.none", "is gone")]
)
def test_a_changed_command_is_listed(module: str, finding: str, tmp_path: Path) -> None:
    (file := tmp_path / "ours.py").write_text(f"@stands_in_for({module!r}, '0123456789ab')\ndef run(): ...")
    (change,) = find_changes(file)
    assert f"{module} {finding}" in change
