"""Applying the edits of a settings file in a running service."""

import threading
from pathlib import Path
from unittest.mock import Mock

import pytest

from collegium.common.system import settings_file


def test_an_edit_is_tried_again_and_its_error_is_printed_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    stopped = threading.Event()
    monkeypatch.setattr(settings_file, "_WATCH_INTERVAL_S", 0)
    monkeypatch.setattr("os.kill", lambda *_: stopped.set())
    apply_edit = Mock(side_effect=[ValueError("locked"), ValueError("locked"), True])
    settings_file.stop_when_changed(tmp_path, apply_edit, ValueError)
    assert stopped.wait(60)
    assert capsys.readouterr().err.count("locked") == 1
