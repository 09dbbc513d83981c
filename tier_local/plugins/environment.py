"""A plugin's virtual environment, with the packages that it declares and those that every trainer needs.

A package of which Collegium has a suitable version is linked instead of installed, so most plugins need no
second copy of PyTorch. Collegium's other packages stay invisible: libraries import what they find, and would
fail on one that does not fit the plugin's versions.
"""

import os
import re
import site
import subprocess
import sysconfig
import venv
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from glob import glob
from importlib.metadata import Distribution, distributions
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

import collegium
from tier_local.errors import InvalidInputError, JobFailedError

_ALWAYS_PRESENT = ("collegium", "numpy", "nvflare", "torch")
_INSTALL_TIMEOUT_S = 3600
_PIP_SETTINGS = ("/etc/pip.conf", "/etc/xdg/pip/pip.conf")
_LOCAL_PATH = re.compile(r"(?:^|[\s=]|file://)(/[^/\s]\S*)")


@dataclass(frozen=True)
class Environment:
    """A virtual environment in a folder."""

    folder: Path

    @property
    def python(self) -> Path:
        """Its interpreter."""
        return self.folder / "bin" / "python"

    @property
    def site_packages(self) -> Path:
        """The packages that it does not share with Collegium."""
        return Path(sysconfig.get_path("purelib", "venv", {"base": self.folder}))

    def create(self, requirements: Sequence[Requirement], progress: Callable[[str], None]) -> None:
        """Create the environment. No code of a requirement is run.

        Raises:
            InvalidInputError: Another version of Collegium is required.
            JobFailedError: pip cannot install the requirements.
        """
        requirements, others = list(_select_applicable(requirements, extra="")), []
        for each in requirements:
            # pip must never look for Collegium in a package index.
            if canonicalize_name(each.name) != "collegium":
                others.append(str(each))
            elif collegium.__version__ not in each.specifier:
                raise InvalidInputError(f"the plugin needs {each}, but this is {collegium.__version__}")
        venv.create(self.folder, symlinks=True)
        path_file = self.site_packages / "collegium.pth"
        if others:
            progress(f"installing {', '.join(others)}")
            # While pip sees all of Collegium's packages, it downloads only those that differ.
            path_file.write_text("\n".join(site.getsitepackages()))
            self._run_pip(others)
        self._link_shared([*requirements, *map(Requirement, _ALWAYS_PRESENT)])
        path_file.write_text("import site, sys; site.addsitedir(sys.prefix + '/shared')\n")

    def _run_pip(self, requirements: Sequence[str]) -> None:
        # Building a source distribution would run its code, outside any sandbox.
        options = ["--quiet", "--only-binary=:all:", "--no-input", "--no-warn-conflicts"]
        try:
            subprocess.run(
                [self.python, "-I", "-m", "pip", "install", *options, "--", *requirements],
                cwd=self.folder,
                capture_output=True,
                timeout=_INSTALL_TIMEOUT_S,
                check=True,
            )
        except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
            cause = " ".join((error.stderr or b"timed out").decode(errors="replace").splitlines()[-3:])
            raise JobFailedError(f"pip cannot install the plugin's dependencies: {cause}") from error

    def _link_shared(self, requirements: Sequence[Requirement]) -> None:
        (shared := self.folder / "shared").mkdir()
        for package in _find_closure(requirements, [str(self.site_packages), *site.getsitepackages()]):
            if (root := Path(str(package.locate_file("")))) != self.site_packages:
                for name in {file.parts[0] for file in package.files or ()} - {"..", "__pycache__"}:
                    if not (shared / name).is_symlink():
                        (shared / name).symlink_to(root / name)


def list_pip_paths() -> list[Path]:
    """Return what pip must be able to read in a sandbox: its settings, and the files that those name."""
    files = [
        each for each in (*_PIP_SETTINGS, os.environ.get("PIP_CONFIG_FILE", "")) if os.access(each, os.R_OK)
    ]
    settings = [value for name, value in os.environ.items() if name.startswith("PIP_")]
    settings += [re.sub("[#;].*", "", Path(each).read_text()) for each in files]
    # pip reads the name of the Linux distribution for its user agent.
    paths = [
        *files,
        *_LOCAL_PATH.findall("\n".join(settings)),
        *glob("/etc/*[-_]release"),
        *glob("/etc/*_version"),
    ]
    return [Path(each) for each in paths if os.path.exists(each)]


def _find_closure(requirements: Sequence[Requirement], path: list[str]) -> Iterator[Distribution]:
    """Yield the installed packages that the requirements need, directly or through others."""
    pending, seen = list(requirements), set()
    while pending:
        wanted = pending.pop()
        for extra in ("", *wanted.extras):
            if (key := (canonicalize_name(wanted.name), extra)) not in seen:
                seen.add(key)
                if package := next(iter(distributions(name=wanted.name, path=path)), None):
                    yield package
                    pending += _select_applicable(map(Requirement, package.requires or ()), extra)


def _select_applicable(requirements: Iterable[Requirement], extra: str) -> Iterator[Requirement]:
    return (each for each in requirements if each.marker is None or each.marker.evaluate({"extra": extra}))
