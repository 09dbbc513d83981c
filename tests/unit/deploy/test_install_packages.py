"""The installer's choice of sources and of PyTorch's build. A script in the place of uv records its calls."""

from pathlib import Path

import pytest

from deploy import install_packages as installer

_UV = """#!/bin/sh
echo "$UV_DEFAULT_INDEX $*" >> "$0.log"
case "$*" in *"$FAILS_WITH"*) exit 2 ;; esac
"""


@pytest.fixture
def calls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (uv := tmp_path / "uv").write_text(_UV)
    uv.chmod(0o700)
    monkeypatch.setattr(installer, "_UV", uv)
    monkeypatch.setattr(installer, "has_nvidia_driver", lambda: False)
    monkeypatch.setenv("PIP_INDEX_URL", "https://mirror.example.org/simple")
    monkeypatch.setenv("FAILS_WITH", "nothing")
    for name in ("UV_TORCH_BACKEND", "UV_DEFAULT_INDEX"):
        monkeypatch.delenv(name, raising=False)
    return tmp_path / "uv.log"


@pytest.mark.parametrize("fails_with", ["nothing", "--torch-backend"])
def test_without_a_gpu_the_cpu_build_is_tried_first_and_the_rest_comes_from_pips_index(
    calls: Path, monkeypatch: pytest.MonkeyPatch, fails_with: str
) -> None:
    monkeypatch.setenv("FAILS_WITH", fails_with)
    installer.install_packages([".[hospital]"], needs_torch=True)
    torch, rest = calls.read_text().splitlines()
    assert torch.endswith("--torch-backend cpu --no-deps torch")
    assert rest.startswith("https://mirror.example.org/simple pip install")
    assert "torch" not in rest.rpartition("constraints.txt")[2]


def test_a_machine_with_a_gpu_does_not_get_the_cpu_build(
    calls: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(installer, "has_nvidia_driver", lambda: True)
    installer.install_packages([".[hospital]"], needs_torch=True)
    assert "--torch-backend" not in calls.read_text()


def test_uv_gets_the_settings_that_pip_would_use() -> None:
    listing = (
        ":env:.find-links='first second'\n"
        "download.index-url='https://download.example.org'\n"
        "global.extra-index-url='\\nhttps://a.example.org\\nhttps://b.example.org/?key=1'\n"
        "global.find-links='overridden'\n"
    )
    environment = installer.build_uv_environment(installer.parse_pip_settings(listing))
    assert environment["UV_FIND_LINKS"] == "first,second"
    assert environment["UV_INDEX"] == "https://a.example.org https://b.example.org/?key=1"
    assert "UV_DEFAULT_INDEX" not in environment


def test_a_sites_constraints_apply_beside_the_projects(calls: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PIP_CONSTRAINT", "first.txt second.txt")
    monkeypatch.setenv("PIP_ONLY_BINARY", ":all:")
    installer.install_packages(["."], needs_torch=False)
    expected = {"--constraint", "--constraint=first.txt", "--constraint=second.txt", "--only-binary=:all:"}
    assert expected <= set(calls.read_text().split())
