"""Creating a plugin's project from the template, and building its wheel."""

import io
import os
import re
import shutil
import subprocess
import sys
import tempfile
import zipfile
from base64 import urlsafe_b64encode
from email import message_from_bytes
from hashlib import sha256
from importlib.util import find_spec
from keyword import iskeyword
from pathlib import Path
from string import Template

from collegium.common.system.files import atomic_write
from collegium.common.system.processes import ProcessTree, kill_group
from contracts.sanitize import sanitize_line
from contracts.task.data import is_builtin_kind
from contracts.task.plugin import LOCK_FILE, parse_requirements
from contracts.task.training import BUILTIN_TRAINER
from tier_local.common.errors import InvalidInputError, as_invalid_input
from tier_local.learning.plugins.environment import list_release_files, resolve_lock
from tier_local.learning.plugins.process import start_isolated
from tier_local.learning.plugins.store import parse_wheel, read_wheel

_TEMPLATE = Path(__file__).with_name("template")
_BUILD_TIMEOUT_S = 600
_ZIP_EPOCH = "315532800"


def create_project(folder: Path) -> None:
    """Write a working plugin with a kind, a trainer and a voter's metric, all named after the folder.

    Raises:
        InvalidInputError: The folder exists, or its name is unsuitable.
    """
    name, package = folder.name, folder.name.replace("-", "_")
    if not re.fullmatch(r"[a-z][a-z0-9\-]{0,38}[a-z0-9]", name):
        raise InvalidInputError(
            f'{name}: use up to 40 lowercase letters, digits and "-", as in readmission-risk'
        )
    if folder.exists():
        raise InvalidInputError(f"{folder} exists; choose a new folder")
    if iskeyword(name) or is_builtin_kind(name) or name == BUILTIN_TRAINER or find_spec(package):
        raise InvalidInputError(f"Python, Collegium or another package uses the name {name}; choose another")
    (folder / package).mkdir(parents=True)
    for file in _TEMPLATE.glob("*.template"):
        target = (folder / package if file.stem.endswith(".py") else folder) / file.stem
        target.write_text(Template(file.read_text()).substitute(name=name, package=package))


def build_wheel(project: Path, out_folder: Path) -> Path:
    """Build a project's wheel in a sandbox, with the build backend that is installed here; return its path.

    Its dependencies are locked in the project's `requirements.lock`, unless that file already locks the same
    ones. The same source, lock and backend give the same bytes, so a reviewer can reproduce
    the digest.

    Raises:
        InvalidInputError: The build fails, or its result is no valid plugin.
        JobFailedError: The dependencies conflict, or one has no wheel.
    """
    if not (project / "pyproject.toml").is_file():
        raise InvalidInputError(f"{project} has no pyproject.toml; `collegium plugin new` creates a project")
    with tempfile.TemporaryDirectory() as name:
        # A copy has no stale build files, and no file modes that depend on the author's umask.
        ignore = shutil.ignore_patterns(".*", "build", "dist", "venv", "*.egg-info", "__pycache__")
        # Following a link would carry any of the user's files into the sandbox, and so into the wheel.
        source = Path(name, "source").resolve()
        shutil.copytree(project, source, symlinks=True, ignore=ignore, copy_function=_copy)
        built = _run_build(source, source.parent)
        parse_wheel(data := add_lock(read_wheel(built), project / LOCK_FILE))
    out_folder.mkdir(parents=True, exist_ok=True)
    atomic_write(out_folder / built.name, data)
    return out_folder / built.name


def add_lock(data: bytes, lock_file: Path) -> bytes:
    """Return a wheel with the lock of its dependencies, if it has any. Rewrites an outdated `lock_file`."""
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        files = {each.filename: (each, archive.read(each)) for each in archive.infolist()}
    folder = next(name for name in files if name.endswith(".dist-info/METADATA")).removesuffix("METADATA")
    declared = message_from_bytes(files[f"{folder}METADATA"][1]).get_all("Requires-Dist", [])
    with as_invalid_input(ValueError):
        if not (requirements := list(parse_requirements(declared))):
            return data
    header = "# Written by `collegium plugin build`. Delete this file to get newer versions.\n"
    header += "".join(f"# requires {each}\n" for each in sorted(map(str, requirements))) + "\n"
    if not (lock_file.exists() and f"{lock_file.read_text()}\n".startswith(header)):
        atomic_write(
            lock_file, (header + "".join(f"{each}\n" for each in resolve_lock(requirements))).encode()
        )
    lock, name = lock_file.read_text().encode(), folder + LOCK_FILE
    entry, record = files.pop(f"{folder}RECORD")
    digest = urlsafe_b64encode(sha256(lock).digest()).rstrip(b"=").decode()
    added = [
        (zipfile.ZipInfo(name), lock),
        (entry, f"{name},sha256={digest},{len(lock)}\n".encode() + record),
    ]
    with zipfile.ZipFile(result := io.BytesIO(), "w") as archive:
        for entry, contents in (*files.values(), *added):
            archive.writestr(entry, contents)
    return result.getvalue()


def _run_build(source: Path, scratch: Path) -> Path:
    """Run a project's build backend, which is the project's own code, and return the wheel."""
    command = ["env", f"SOURCE_DATE_EPOCH={_ZIP_EPOCH}", f"PIP_CONFIG_FILE={os.devnull}", sys.executable]
    command += ["-I", "-m", "pip", "wheel", "--quiet", "--no-deps", "--no-build-isolation", "--no-index"]
    with ProcessTree(scratch_folder=scratch) as tree, tempfile.TemporaryFile() as log:
        process = start_isolated(
            tree,
            [*command, source],
            read=list_release_files(),
            model_folder=None,
            scratch_folder=scratch,
            gpu_index=None,
            threads=1,
            stdout=log,
            umask=0o022,
        )
        try:
            process.wait(_BUILD_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            raise InvalidInputError(f"the plugin's build took over {_BUILD_TIMEOUT_S} s") from None
        finally:
            kill_group(process)
        wheels = [each for each in scratch.glob("*.whl") if each.is_file() and not each.is_symlink()]
        if process.returncode or len(wheels) != 1:
            log.seek(max(0, log.tell() - 2000))
            output = "\n".join(map(sanitize_line, log.read().decode(errors="replace").splitlines()))
            raise InvalidInputError(
                f"cannot build the plugin, without a network or files outside its project:\n{output}"
            )
    return wheels[0]


def _copy(source: str, target: str) -> None:
    os.chmod(shutil.copyfile(source, target), 0o644)
