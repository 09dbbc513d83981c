"""Tests that garbage collector tuning applies to our programs, but not to programs that import us."""

import subprocess
import sys
from pathlib import Path

import pytest

_PROGRAM = """
import gc, weakref
import fractions
gc.collect()
is_spared = not any(each is fractions.Fraction for each in gc.get_objects())

class Cycle:
    def __init__(self):
        self.itself = self

garbage = weakref.ref(Cycle())
gc.collect()
print(is_spared, garbage() is None)
"""


@pytest.mark.parametrize(
    ("arguments", "is_spared"), [(["-m", "ours.program"], True), (["-c", "import ours.program"], False)]
)
def test_only_our_programs_freeze_imports_and_garbage_is_still_collected(
    tmp_path: Path, arguments: list[str], is_spared: bool
) -> None:
    (tmp_path / "ours").mkdir()
    (tmp_path / "ours" / "__init__.py").write_text("import tier_local")
    (tmp_path / "ours" / "program.py").write_text(_PROGRAM)
    output = subprocess.check_output([sys.executable, *arguments], cwd=tmp_path, text=True)
    assert output == f"{is_spared} True\n"
