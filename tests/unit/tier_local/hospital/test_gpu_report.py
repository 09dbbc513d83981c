"""The report of `collegium gpu-check` can be shared."""

import pytest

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
