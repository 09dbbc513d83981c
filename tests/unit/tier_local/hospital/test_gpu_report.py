"""The report of `collegium gpu-check` can be shared."""

from pathlib import Path

import pytest
from typer.testing import CliRunner

from collegium.cli.main import app
from collegium.common.system.checks import failed
from tier_local.hospital.gpu_check import _format_report


@pytest.mark.parametrize("host", ["ward-7", "WARD-7.clinic.example"])
def test_a_librarys_error_loses_its_host_and_paths(monkeypatch: pytest.MonkeyPatch, host: str) -> None:
    monkeypatch.setattr("socket.gethostname", lambda: host)
    error = "ward-7.clinic.example:4711 cannot open '/home/smith/lib.so' or /srv/clinic/x for /dev/nvidia0"
    report = _format_report([failed("nf4", error)], "a local folder")
    assert [each for each in ("ward-7", "smith", "clinic", "/dev/nvidia0") if each in report] == [
        "/dev/nvidia0"
    ]


def test_a_gpu_that_does_not_start_is_reported_before_any_download(tmp_path: Path) -> None:
    options = ["--device=cuda:99", f"--model-cache={tmp_path / 'cache'}", f"--out={tmp_path / 'report.md'}"]
    assert CliRunner().invoke(app, ["gpu-check", *options]).exit_code != 0
    assert "| device | failed |" in (tmp_path / "report.md").read_text()
    assert not (tmp_path / "cache").exists()
