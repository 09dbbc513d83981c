"""The report of `collegium gpu-check` can be shared."""

import pytest

from collegium.common.system.checks import failed
from tier_local.hospital.gpu_check import _format_report


def test_a_librarys_error_loses_its_host_and_paths(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("socket.gethostname", lambda: "ward-7")
    error = "OSError: ward-7:4711 cannot open '/home/smith/lib.so' or /srv/clinic/x for /dev/nvidia0"
    report = _format_report([failed("nf4", error)], "a local folder")
    assert [each for each in ("ward-7", "smith", "clinic", "/dev/nvidia0") if each in report] == [
        "/dev/nvidia0"
    ]
