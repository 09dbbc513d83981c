"""Installs Python packages with uv into the virtual environment whose Python runs this file.

    .venv/bin/python -I deploy/install_packages.py [--torch] [--python PYTHON] ARGUMENT...

The arguments are those of `pip install`. Packages come from the sources that pip is configured for. With
`--torch`, a machine without an NVIDIA driver first gets PyTorch's CPU build from PyTorch's own index, unless
`UV_TORCH_BACKEND` names a build. `--python` selects another environment, which then gets neither pip nor uv.
`make setup`, `install.sh` and the Containerfile run this, so it needs no package itself.
"""

import argparse
import ast
import os
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

_CONSTRAINTS = ("--constraint", str(Path(__file__).resolve().parents[1] / "constraints.txt"))
_PIP = (sys.executable, "-I", "-m", "pip")
_UV = Path(sys.executable).with_name("uv")
_UV_VARIABLES = {
    "index-url": "UV_DEFAULT_INDEX",
    "extra-index-url": "UV_INDEX",
    "find-links": "UV_FIND_LINKS",
    "trusted-host": "UV_INSECURE_HOST",
    "cert": "SSL_CERT_FILE",
    "client-cert": "SSL_CLIENT_CERT",
    "proxy": "ALL_PROXY",
}
"""uv's environment variable for each pip setting, because uv does not read pip's configuration."""
_SHARED_OPTIONS = ("constraint", "only-binary", "no-binary")
"""pip settings that uv takes as options of the same name."""


def parse_pip_settings(listing: str) -> dict[str, str]:
    """Return the settings that `pip install` uses, from the output of `pip config list`."""
    pairs = [line.split("=", 1) for line in listing.splitlines()]
    return {
        key.removeprefix(section): ast.literal_eval(value)
        for section in ("global.", "install.", ":env:.")
        for key, value in pairs
        if key.startswith(section)
    }


def build_uv_environment(pip_settings: Mapping[str, str]) -> dict[str, str]:
    """Return the variables with which uv finds the same packages as pip."""
    # Like pip, uv then trusts the system's CAs, and takes a pinned version from whichever index has it.
    environment = {"UV_SYSTEM_CERTS": "1", "UV_INDEX_STRATEGY": "unsafe-best-match"}
    for name, variable in _UV_VARIABLES.items():
        if value := pip_settings.get(name):
            environment[variable] = ("," if name == "find-links" else " ").join(value.split())
    if pip_settings.get("no-index", "").lower() in ("1", "true", "yes", "on"):
        environment["UV_OFFLINE"] = "1"
    return environment


def build_uv_options(pip_settings: Mapping[str, str]) -> list[str]:
    """Return the options with which uv accepts the same versions and builds as pip."""
    return [f"--{name}={value}" for name in _SHARED_OPTIONS for value in pip_settings.get(name, "").split()]


def has_nvidia_driver() -> bool:
    """Return whether this machine can use an NVIDIA GPU. Under WSL, it has no such device file."""
    return Path("/dev/nvidiactl").exists() or shutil.which("nvidia-smi") is not None


def install_packages(arguments: Sequence[str], *, needs_torch: bool, python: str = sys.executable) -> None:
    """Install with uv, or else with pip. Raises `CalledProcessError` if pip fails too."""
    install = ["install", "--quiet", *_CONSTRAINTS]
    if not _UV.exists():
        subprocess.run([*_PIP, *install, "--ignore-installed", "uv"], check=True)
    settings = parse_pip_settings(subprocess.check_output([*_PIP, "config", "list"], text=True))
    environment = build_uv_environment(settings) | os.environ
    uv_install = [str(_UV), "pip", *install, "--python", python, *build_uv_options(settings)]
    if needs_torch and os.environ.get("UV_TORCH_BACKEND"):
        # Any build satisfies the pinned version, so uv would keep the one that is there.
        uv_install += ["--reinstall-package", "torch"]
    elif needs_torch and not has_nvidia_driver():
        _report("found no NVIDIA driver, so PyTorch's CPU build will do; UV_TORCH_BACKEND chooses another")
        cpu_build = [*uv_install, "--torch-backend", "cpu", "--no-deps", "torch"]
        attempt = subprocess.run(
            cpu_build, env={"UV_HTTP_RETRIES": "1"} | environment, capture_output=True, check=False
        )
        if attempt.returncode:
            _report("cannot get it from PyTorch's index, so the build comes from pip's sources")
    if subprocess.run([*uv_install, *arguments], env=environment, check=False).returncode:
        _report("uv has failed; trying pip, which is slower, but knows all of its own settings")
        subprocess.run([*_PIP, "--python", python, *install, *arguments], check=True)


def _report(message: str) -> None:
    sys.stderr.write(f"{message}\n")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(allow_abbrev=False)
    parser.add_argument("--torch", action="store_true")
    parser.add_argument("--python", default=sys.executable)
    options, pip_arguments = parser.parse_known_args()
    try:
        install_packages(pip_arguments, needs_torch=options.torch, python=options.python)
    except subprocess.CalledProcessError as error:
        sys.exit(error.returncode)
