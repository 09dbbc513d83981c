"""A plugin's virtual environment, with the packages of its lock and those that every trainer needs.

A package that Collegium itself depends on is linked instead of locked, so most plugins need no second copy of
PyTorch. Those that the plugin does not need stay invisible: libraries import what they find, and would fail
on one that does not fit the plugin's versions.
"""

import json
import os
import re
import shutil
import site
import subprocess
import sys
import sysconfig
import tempfile
import venv
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from glob import glob
from importlib.metadata import Distribution, distributions
from itertools import product
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

import collegium
from collegium.common.system.environment import inherit_environment
from collegium.common.system.sandbox import Sandbox
from contracts.task.plugin import LOCK_FILE, LockedPackage
from tier_local.common.errors import InvalidInputError, JobFailedError

_ALWAYS_PRESENT = ("collegium", "numpy", "nvflare", "torch")
_PYTHON_VERSIONS, _MACHINES = ("3.11", "3.12", "3.13"), ("x86_64", "aarch64")
"""The platforms that hospitals may use. A lock has the hashes of the wheels for each combination."""
_MANYLINUX_TAGS = (*(f"_2_{minor}" for minor in range(28, 16, -1)), "2014")
"""Those that run wherever PyTorch's wheels do."""
_PIP = (sys.executable, "-I", "-m", "pip")
_PIP_TIMEOUT_S = 3600
_PIP_SETTINGS = ("/etc/pip.conf", "/etc/xdg/pip/pip.conf")
_LOCAL_PATH = re.compile(r"(?:^|[\s=]|file://)(/[^/\s]\S*)")
# Building a source distribution would run its code.
_PIP_OPTIONS = ("--quiet", "--only-binary=:all:", "--no-input", "--disable-pip-version-check")
_FORBID_SUBPROCESSES = """
import sys

def forbid(event, _):
    if event == "subprocess.Popen":
        raise PermissionError("a dependency would have to be built; use only wheels from an index")

sys.addaudithook(forbid)
"""
"""Despite `--only-binary`, pip would build a source that a dependency names by URL, even in a dry run."""

_Packages = Mapping[str, Distribution]
"""Installed packages by normalized name."""


@dataclass(frozen=True)
class Environment:
    """A virtual environment in a folder."""

    folder: Path

    @property
    def python(self) -> Path:
        """Its interpreter, which runs the `.pth` files of the locked packages. Start it only in a sandbox."""
        return self.folder / "bin" / "python"

    @property
    def site_packages(self) -> Path:
        """The packages that it does not share with Collegium."""
        return Path(sysconfig.get_path("purelib", "venv", {"base": self.folder}))

    def create(
        self,
        requirements: Sequence[Requirement],
        lock: Sequence[LockedPackage],
        progress: Callable[[str], None],
    ) -> None:
        """Create the environment from exactly the locked wheels. Nothing is resolved, and no wheel is run.

        Raises:
            InvalidInputError: A needed package is neither locked nor, in a suitable version, Collegium's.
            JobFailedError: pip cannot get a wheel with a locked hash.
        """
        venv.create(self.folder, symlinks=True)
        if lock:
            progress(f"installing {', '.join(f'{each.name}=={each.version}' for each in lock)}")
            self._install(lock)
        self.share(requirements)

    def share(self, requirements: Sequence[Requirement]) -> None:
        """Link those of this Collegium's packages that the plugin needs, in place of any earlier links.

        Raises:
            InvalidInputError: A needed package is neither locked nor, in a suitable version, Collegium's.
        """
        own, shared = _list_packages([str(self.site_packages)]), list_collegium_packages()
        needed = list(_select_applicable(requirements, extra=""))
        for package in own.values():
            needed += _select_applicable(map(Requirement, package.requires or ()), extra="")
        for each in needed:
            _require_installed(each, {**shared, **own})
        closure = _find_closure([*needed, *map(Requirement, _ALWAYS_PRESENT)], {**shared, **own})
        self.link(package for name, package in closure.items() if name not in own)

    def link(self, packages: Iterable[Distribution]) -> None:
        """Make some of Collegium's packages visible, after the environment's own."""
        shutil.rmtree(shared := self.folder / "shared", ignore_errors=True)
        shared.mkdir()
        for package in packages:
            for name in {file.parts[0] for file in package.files or ()} - {"..", "__pycache__"}:
                if not (shared / name).is_symlink():
                    (shared / name).symlink_to(str(package.locate_file(name)))
        path_file = self.site_packages / "collegium.pth"
        path_file.write_text("import site, sys; site.addsitedir(sys.prefix + '/shared')\n")

    def _install(self, lock: Sequence[LockedPackage]) -> None:
        with tempfile.TemporaryDirectory(dir=self.folder) as name:
            (lock_file := (scratch := Path(name)) / LOCK_FILE).write_text("\n".join(map(str, lock)))
            options = [*_PIP_OPTIONS, "--no-deps", "--require-hashes", f"--requirement={lock_file}"]
            _run_pip([*_PIP, "download", *options, f"--dest={scratch}"], scratch)
            # The archives are a third party's, so even unpacking them happens in a sandbox.
            sandbox = Sandbox(
                read=tuple(list_pip_paths()), write=(scratch, self.site_packages), isolated=True
            )
            options += ["--isolated", "--no-index", f"--find-links={scratch}", "--no-warn-conflicts"]
            _run_pip(
                sandbox.command([*_PIP, "install", *options, f"--target={self.site_packages}"]),
                scratch,
                inherit_environment() | {"HOME": name, "TMPDIR": name, "PIP_CONFIG_FILE": os.devnull},
            )


def resolve_lock(requirements: Sequence[Requirement]) -> list[LockedPackage]:
    """Ask pip's index for the wheels that a plugin needs in addition to Collegium's packages.

    Raises:
        InvalidInputError: A dependency does not come from the index, or the index gives no hash for it.
        JobFailedError: The requirements conflict, or one has no wheel.
    """
    # pip must never look for Collegium in a package index.
    applicable = _select_applicable(requirements, extra="")
    if not (wanted := [str(each) for each in applicable if canonicalize_name(each.name) != "collegium"]):
        return []
    with tempfile.TemporaryDirectory() as name:
        environment = Environment(scratch := Path(name))
        venv.create(scratch, symlinks=True)
        environment.link(list_collegium_packages().values())
        # Not `sitecustomize`, which Debian's own would hide.
        (environment.site_packages / "no_builds.py").write_text(_FORBID_SUBPROCESSES)
        (environment.site_packages / "no_builds.pth").write_text("import no_builds\n")
        wheels = _plan_install(wanted, scratch, f"--python={environment.python}")
        compiled = ["==".join(pin) for pin, (url, _) in wheels.items() if not url.endswith("-none-any.whl")]
        hashes = {pin: {digest} for pin, (_, digest) in wheels.items()}
        for version, machine in product(_PYTHON_VERSIONS, _MACHINES) if compiled else ():
            options = [f"--platform=manylinux{tag}_{machine}" for tag in _MANYLINUX_TAGS]
            options += [
                f"--python-version={version}",
                "--no-deps",
                "--ignore-installed",
                f"--target={scratch}",
            ]
            # Such a hospital learns when it approves the plugin that a package has no wheel for it.
            with suppress(JobFailedError):
                for pin, (_, digest) in _plan_install([*options, *compiled], scratch).items():
                    hashes.setdefault(pin, set()).add(digest)
    return [LockedPackage(*pin, tuple(sorted(hashes[pin]))) for pin in sorted(hashes)]


def _plan_install(
    arguments: Sequence[str], scratch: Path, *general_options: str
) -> dict[tuple[str, str], tuple[str, str]]:
    """Return the URL and the SHA-256 of each wheel that pip would install, by name and version."""
    options = [*_PIP_OPTIONS, "--dry-run", f"--report={(report := scratch / 'report.json')}"]
    _run_pip([*_PIP, *general_options, "install", *options, *arguments], scratch)
    wheels = {}
    for each in json.loads(report.read_bytes())["install"]:
        name, source = canonicalize_name(each["metadata"]["name"]), each["download_info"]
        digest = source.get("archive_info", {}).get("hashes", {}).get("sha256")
        if each["is_direct"] or digest is None:
            raise InvalidInputError(f"cannot lock {name}: use only wheels from an index with SHA-256 hashes")
        wheels[str(name), each["metadata"]["version"]] = source["url"], digest
    return wheels


def _run_pip(command: Sequence[str], folder: Path, environment: Mapping[str, str] | None = None) -> None:
    try:
        subprocess.run(
            command, cwd=folder, env=environment, capture_output=True, timeout=_PIP_TIMEOUT_S, check=True
        )
    except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
        cause = " ".join((error.stderr or b"timed out").decode(errors="replace").split())[-600:]
        raise JobFailedError(f"pip cannot get the plugin's dependencies: {cause}") from error


def _require_installed(wanted: Requirement, packages: _Packages) -> None:
    if (name := canonicalize_name(wanted.name)) == "collegium":
        if collegium.__version__ not in wanted.specifier:
            raise InvalidInputError(f"the plugin needs {wanted}, but this is {collegium.__version__}")
    elif name not in packages or not wanted.specifier.contains(packages[name].version, prereleases=True):
        raise InvalidInputError(
            f"the plugin needs {wanted}, which is neither in its lock nor among Collegium's packages; its "
            f"author must delete {LOCK_FILE}, and run `collegium plugin build` with the hospitals' Collegium"
        )


def list_pip_paths() -> list[Path]:
    """Return what pip must be able to read in a sandbox: its settings, and the files that those name."""
    files = [
        each for each in (*_PIP_SETTINGS, os.environ.get("PIP_CONFIG_FILE", "")) if os.access(each, os.R_OK)
    ]
    settings = [value for name, value in os.environ.items() if name.startswith("PIP_")]
    settings += [re.sub("[#;].*", "", Path(each).read_text()) for each in files]
    paths = [*files, *_LOCAL_PATH.findall("\n".join(settings))]
    return [Path(each) for each in paths if os.path.exists(each)] + list_release_files()


def list_release_files() -> list[Path]:
    """Return the files that name the Linux distribution, which pip reads for its user agent."""
    # In a sandbox, /etc cannot be listed.
    paths = [*glob("/etc/*[-_]release"), *glob("/etc/*_version"), "/etc/debian_version"]
    return [Path(each) for each in paths if os.path.exists(each)]


def _list_packages(path: list[str]) -> dict[str, Distribution]:
    return {canonicalize_name(each.name): each for each in reversed(list(distributions(path=path)))}


@cache
def list_collegium_packages() -> _Packages:
    """Return what every hospital has installed. Whatever else this machine has must be locked."""
    return _find_closure([Requirement("collegium[hospital]")], _list_packages(site.getsitepackages()))


def _find_closure(requirements: Sequence[Requirement], installed: _Packages) -> dict[str, Distribution]:
    """Return the installed packages that the requirements need, directly or through others."""
    pending, seen, found = list(requirements), set(), dict[str, Distribution]()
    while pending:
        wanted = pending.pop()
        name = canonicalize_name(wanted.name)
        for extra in ("", *wanted.extras):
            if (name, extra) not in seen and name in installed:
                seen.add((name, extra))
                package = found[name] = installed[name]
                pending += _select_applicable(map(Requirement, package.requires or ()), extra)
    return found


def _select_applicable(requirements: Iterable[Requirement], extra: str) -> Iterator[Requirement]:
    return (each for each in requirements if each.marker is None or each.marker.evaluate({"extra": extra}))
