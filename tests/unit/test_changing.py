"""``docs/changing.md`` lists the files that its examples pass through: all of them, and no others."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PACKAGES = ("contracts", "tier_local", "tier_global", "orchestrator", "deploy")
THE_CHAINS_OWN = ("contracts/evm/", "contracts/settlement.py", "contracts/views.py", "contracts/verify/")


def files_that_name(field: str) -> set[str]:
    folders = [file.parent for package in PACKAGES for file in (ROOT / package).rglob("__init__.py")]
    files = [
        file for folder in folders for kind in ("*.py", "templates/**/*.html") for file in folder.glob(kind)
    ]
    found = {file.relative_to(ROOT).as_posix() for file in files if field in file.read_text()}
    return {name for name in found if not name.startswith(THE_CHAINS_OWN)}


@pytest.mark.parametrize(("field", "most_files"), [("is_voided", 7), ("gradient_clip_norm", 3)])
def test_a_change_takes_the_files_that_are_listed(field: str, most_files: int) -> None:
    sections = (ROOT / "docs" / "changing.md").read_text().split("\n## ")
    (section,) = (each for each in sections if f"Example: `{field}`" in each)
    listed = re.findall(r"^\d+\. `([^`]+)`", section, re.MULTILINE)

    assert files_that_name(field) == set(listed)
    assert f"takes {len(listed)} files" in section
    assert len(listed) <= most_files
