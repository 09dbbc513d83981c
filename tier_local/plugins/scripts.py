"""Packaging a training script's folder as a plugin, without running any of its code."""

import ast
import io
import os
import re
import sys
import tempfile
import tomllib
import zipfile
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name
from packaging.version import Version

from contracts.task.plugin import LOCK_FILE, parse_requirements
from tier_local.errors import InvalidInputError, as_invalid_input, explain_os_error
from tier_local.plugins.authoring import add_lock
from tier_local.plugins.environment import list_collegium_packages

SCRIPT_TRAINER = "script"
_METADATA_FOLDER = "script-0.dist-info"
_SOURCE_FILE = re.compile(r".*\.(py|cfg|conf|ini|jinja|toml|ya?ml)|requirements.*\.txt|.*config\.json")
"""No other text or JSON file, because notes and FHIR resources come as one of those for each patient."""
_IGNORED = re.compile(rf"\..*|__pycache__|.*\.egg-info|build|dist|{re.escape(LOCK_FILE)}")
_DRAFT_HEADER = b"# A Collegium task."
_PROVIDED = ("collegium", "flock-sdk", "nvflare", "torch")
"""A script gets these from the hospital, whatever version it asks for."""
_BUILT_FOR_TORCH = ("torchaudio", "torchvision")


def package_script(
    script: Path,
    kinds: Mapping[str, str],
    added_files: Mapping[str, str],
    private_paths: Collection[Path],
    warn: Callable[[str], None],
) -> bytes:
    """Return a wheel with the source and the settings in a script's folder, and its locked dependencies.

    Every network can download the wheel, so whatever could hold records or weights is left out.

    Args:
        script: A Python file. It becomes the trainer `SCRIPT_TRAINER`.
        kinds: The plugin's kinds, as `module:class` by name.
        added_files: The text of further modules, by path.
        private_paths: Files and folders to leave out in any case.
        warn: Receives the names of the files, and the requirements that were changed.

    Raises:
        InvalidInputError: The script is unreadable, or its requirements are invalid.
        JobFailedError: The dependencies conflict, or one has no wheel.
    """
    if script.suffix != ".py" or not script.is_file():
        raise InvalidInputError(f"--script {script}: expected the Python file that trains, such as client.py")
    with explain_os_error(f"cannot read the folder of {script}"):
        root, left_out = _find_root(script := script.resolve()), list[Path]()
        paths = _select_files(root, {each.resolve() for each in private_paths}, left_out.append)
        files = {str(each.relative_to(root)): each.read_bytes() for each in paths}
    warn(f"every network can read these files of {root}: {', '.join(files)}")
    if left_out:
        names = ", ".join(str(each.relative_to(root)) for each in left_out)
        warn(f"left out, because they could hold records or weights: {names}")
    requirements = _adapt(_read_requirements(files), warn) or _infer_requirements(script, root)
    module = ".".join(script.relative_to(root).with_suffix("").parts)
    entry_points = [f"[collegium.scripts]\n{SCRIPT_TRAINER} = {module}\n[collegium.kinds]"]
    texts = {
        **added_files,
        f"{_METADATA_FOLDER}/METADATA": f"Metadata-Version: 2.1\nName: {SCRIPT_TRAINER}\nVersion: 0\n"
        + "".join(f"Requires-Dist: {each}\n" for each in requirements),
        f"{_METADATA_FOLDER}/entry_points.txt": "\n".join([*entry_points, *map(" = ".join, kinds.items())]),
        f"{_METADATA_FOLDER}/RECORD": "",
    }
    with zipfile.ZipFile(wheel := io.BytesIO(), "w") as archive:
        for name, contents in (files | {name: text.encode() for name, text in texts.items()}).items():
            archive.writestr(zipfile.ZipInfo(name), contents)
    with tempfile.TemporaryDirectory() as scratch:
        needs_lock = any(not each.startswith("collegium") for each in requirements)
        return add_lock(wheel.getvalue(), (root if needs_lock else Path(scratch)) / LOCK_FILE)


def _find_root(script: Path) -> Path:
    """Return the script's folder, or that of its project if it imports the package that it is in."""
    imports, root = set(_list_imports(script)), script.parent
    for folder in script.parents:
        is_package = (folder / "__init__.py").exists()
        is_imported = folder.name in imports and not any(script.parent.glob(f"{folder.name}*"))
        if is_imported or (is_package and "" in imports):
            root = folder.parent
        if not is_package:
            break
    return root


def _list_imports(file: Path) -> Iterator[str]:
    """Yield the top-level name of each import, which is empty for a relative one."""
    try:
        tree = ast.parse(file.read_bytes(), file)
    except (SyntaxError, ValueError) as error:
        raise InvalidInputError(f"{file} is not valid Python: {error}") from None
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (each.name.partition(".")[0] for each in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield "" if node.level else (node.module or "").partition(".")[0]


def _select_files(folder: Path, private: set[Path], leave_out: Callable[[Path], None]) -> Iterator[Path]:
    for path in sorted(each for each in folder.iterdir() if not _IGNORED.fullmatch(each.name)):
        if path.is_symlink() or path in private or not (_is_source_folder(path) or _is_source_file(path)):
            leave_out(path)
        elif path.is_dir():
            yield from _select_files(path, private, leave_out)
        else:
            yield path


def _is_source_folder(path: Path) -> bool:
    """Return whether a folder has code, or only settings: no data set, model, run or environment."""
    if not path.is_dir() or (path / "pyvenv.cfg").exists():
        return False
    names = [name for _, _, names in os.walk(path) for name in names if not _IGNORED.fullmatch(name)]
    return any(each.endswith(".py") for each in names) or all(
        _SOURCE_FILE.fullmatch(each) and not each.endswith(".json") for each in names
    )


def _is_source_file(path: Path) -> bool:
    is_source = path.is_file() and _SOURCE_FILE.fullmatch(path.name) is not None
    return is_source and not path.read_bytes().startswith(_DRAFT_HEADER)


def _read_requirements(files: Mapping[str, bytes]) -> list[Requirement]:
    with as_invalid_input(ValueError):
        if "requirements.txt" not in files:
            project = tomllib.loads(files.get("pyproject.toml", b"").decode()).get("project", {})
            return list(parse_requirements(project.get("dependencies", [])))
        lines = (line.partition("#")[0].strip() for line in files["requirements.txt"].decode().splitlines())
        # Each hospital chooses its own index.
        index_option = re.compile(r"-f|-i|--(find-links|(extra-)?index-url)")
        return list(parse_requirements(line for line in lines if line and not index_option.match(line)))


def _adapt(requirements: Sequence[Requirement], warn: Callable[[str], None]) -> list[str]:
    """Return requirements that fit the hospitals' PyTorch and NVFlare; nothing if there are none."""
    # Without this pin, another package could pull in a second PyTorch, which takes gigabytes.
    adapted = [f"torch=={Version(metadata.version('torch')).public}"]
    for each in requirements:
        name = canonicalize_name(each.name)
        if name in (*_PROVIDED, *_BUILT_FOR_TORCH) and each.specifier:
            warn(f"the script asks for {each}, but gets the version that fits Collegium")
            each.specifier = SpecifierSet()
        if name == "flwr":
            each.extras.discard("simulation")
        if name not in _PROVIDED:
            adapted.append(str(each))
    return adapted if len(adapted) > 1 else []


def _infer_requirements(script: Path, root: Path) -> list[str]:
    """Return Collegium's packages, and the installed ones that the script and its modules import.

    An index is never searched for an import's name, because anybody could have published that.
    """
    pending, seen, names = [script], {script}, set[str]()
    while pending:
        for name in set(_list_imports(file := pending.pop())) - {*sys.stdlib_module_names}:
            patterns = (f"{name}.py", f"{name}/**/*.py") if name else ("*.py",)
            own = {
                each
                for folder in (root, file.parent)
                for pattern in patterns
                for each in folder.glob(pattern)
            }
            pending += own - seen
            seen |= own
            names.update(() if own else [name])
    installed, shared = (metadata.packages_distributions(), list_collegium_packages()) if names else ({}, {})
    packages = {canonicalize_name(each) for name in names for each in installed.get(name, ())}
    pins = [f"{each}=={metadata.version(each)}" for each in sorted(packages - {*shared, *_PROVIDED})]
    return ["collegium[hospital]", *_adapt(list(map(Requirement, pins)), lambda _: None)]
