"""Long work shows its progress in a log file too."""

from types import SimpleNamespace

import pytest

from collegium.common.cli import output


def test_without_a_terminal_progress_is_one_line_a_minute(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s = 0
    monkeypatch.setattr(output, "time", SimpleNamespace(monotonic=lambda: now_s))
    with output.progress_bars() as update:
        for now_s in range(150):
            update("scoring", now_s, 150)
    assert capsys.readouterr() == ("", "scoring: 60 of 150\nscoring: 120 of 150\n")
