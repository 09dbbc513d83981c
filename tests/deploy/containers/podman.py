"""An isolated podman for the tests, which caches its images in ``var/containers``.

It contacts no image registry: the base image is built from Debian packages.
"""

import ast
import configparser
import hashlib
import os
import shlex
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import url2pathname

from tests.support.paths import REPOSITORY

TOOLS = REPOSITORY / "var" / "tools" / "bin"
STEP_S = 1800.0
_STORE = REPOSITORY / "var" / "containers"
_BASE = "docker.io/library/debian:bookworm-slim"
_CA_BUNDLE = "/run/pip-ca-bundle.pem"


@dataclass(frozen=True)
class Shell:
    """Runs bash commands in a folder, with ``variables`` in the environment."""

    folder: Path
    variables: Mapping[str, str] = field(default_factory=dict)
    defined: str = ""

    def after(self, definition: str) -> "Shell":
        """Return a copy in which a shell function is defined."""
        return replace(self, defined=definition)

    def at(self, folder: Path, **variables: str) -> "Shell":
        """Return a copy in another folder, with additional variables."""
        return replace(self, folder=folder, variables={**self.variables, **variables})

    def attempt(self, commands: str, *, typed: str = "", **variables: str) -> tuple[int, str]:
        """Run commands and return their exit code and combined output."""
        done = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", self.defined + commands],
            cwd=self.folder,
            env={**os.environ, **self.variables, **variables},
            input=typed,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=STEP_S,
            check=False,
        )
        return done.returncode, done.stdout

    def run(self, commands: str, *, typed: str = "", **variables: str) -> str:
        """Run commands that must succeed and return their output."""
        code, output = self.attempt(commands, typed=typed, **variables)
        assert code == 0, f"ended with {code}:\n{commands}\n{output}"
        return output


def podman_shell(folder: Path) -> Shell:
    """Return a shell in the repository that uses the isolated podman, configured in ``folder``."""
    # Podman limits this path to 50 characters.
    running = Path("/run") / f"collegium-{hashlib.sha256(bytes(REPOSITORY)).hexdigest()[:8]}"
    (folder / "storage.conf").write_text(
        f'[storage]\ndriver = "overlay"\ngraphroot = "{_STORE}"\nrunroot = "{running}"\n'
    )
    # runc, cgroupfs and low ulimits also work without systemd, and where root's limits are low.
    (folder / "containers.conf").write_text(f"""
        [containers]
        default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
        log_driver = "k8s-file"
        [engine]
        runtime = "runc"
        cgroup_manager = "cgroupfs"
        events_logger = "file"
        tmp_dir = "{running / "libpod"}"
        [network]
        network_backend = "netavark"
        network_config_dir = "{folder / "networks"}"
    """)
    variables = {
        "CONTAINERS_CONF": str(folder / "containers.conf"),
        "CONTAINERS_STORAGE_CONF": str(folder / "storage.conf"),
        # Podman runs probes as curl or nc inside the container, and would stop one that has neither.
        "DISABLE_HC_SYSTEMD": "true",
        "PATH": f"{os.environ['PATH']}:/usr/sbin:{TOOLS}",
    }
    return Shell(REPOSITORY, variables)


def make_base_image(shell: Shell, folder: Path) -> None:
    """Build a Debian image under the name that the Containerfile expects, unless it exists."""
    if shell.attempt(f"podman image exists {_BASE}")[0] != 0:
        shell.at(folder).run(
            "mmdebstrap --quiet --mode=root --variant=minbase bookworm base.tar\n"
            f"podman import --change ENV=PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin base.tar {_BASE}\n"
            "rm base.tar"
        )


def build_options(folder: Path) -> str:
    """Return build options that pass this machine's pip settings, and the files they name, to pip."""
    settings, mounts = _pip_settings(), {}
    if "cert" in settings:
        mounts[_CA_BUNDLE], settings["cert"] = settings["cert"], _CA_BUNDLE
    for name in ("constraint", "find-links", "index-url", "extra-index-url"):
        for place in map(urlsplit, settings.get(name, "").split()):
            if place.scheme in ("", "file") and (path := Path(url2pathname(place.path))).exists():
                # An index on the disk links to files beside it.
                path = path.parent if name.endswith("index-url") else path
                mounts[str(path)] = str(path)
    file = configparser.ConfigParser(interpolation=None)
    file["global"] = settings
    with (folder / "pip.conf").open("w") as opened:
        file.write(opened)
    options = ["--network=host", "--isolation=chroot", f"--secret=id=pip,src={folder / 'pip.conf'}"]
    return shlex.join([*options, *(f"--volume={here}:{there}:ro" for there, here in mounts.items())])


def _pip_settings() -> dict[str, str]:
    command = [sys.executable, "-m", "pip", "config", "list"]
    lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    pairs = [line.partition("=") for line in lines]
    return {
        name.removeprefix(section): ast.literal_eval(value)
        for section in ("global.", "install.", ":env:.")
        for name, _, value in pairs
        if name.startswith(section)
    }
