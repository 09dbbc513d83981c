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
from importlib.machinery import PathFinder
from pathlib import Path

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name
from packaging.version import Version

from contracts.task.plugin import LOCK_FILE, parse_requirements
from tier_local.common.errors import InvalidInputError, as_invalid_input, explain_os_error
from tier_local.learning.plugins.authoring import add_lock
from tier_local.learning.plugins.environment import list_collegium_packages

SCRIPT_TRAINER = "script"
_METADATA_FOLDER = "script-0.dist-info"
_SOURCE_FILE = re.compile(r".*\.(py|cfg|conf|ini|jinja|toml|ya?ml)|requirements.*\.txt|.*config\.json")
"""No other text or JSON file, because notes and FHIR resources come as one of those for each patient."""
_IGNORED = re.compile(rf"\..*|__pycache__|.*\.egg-info|build|dist|{re.escape(LOCK_FILE)}")
_GENERATED = ("__pycache__", LOCK_FILE)
_PROJECT_FILES = ("pyproject.toml", "requirements.txt")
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
        package, left_out = _find_package(script := script.resolve()), list[Path]()
        root, private = (package or script).parent, {each.resolve() for each in private_paths}
        if package and not any((root / each).is_file() for each in _PROJECT_FILES):
            # The folder above the package is no project. It could be a home folder.
            private |= set(root.iterdir()) - {package}
        paths = _select_files(root, private, left_out.append)
        files = {str(each.relative_to(root)): each.read_bytes() for each in paths}
    warn(f"every network can read these files of {root}: {', '.join(files)}")
    if names := [str(each.relative_to(root)) for each in left_out if each.name not in _GENERATED]:
        warn(
            f"left out, because they could hold records, secrets or weights: {', '.join(names)}. If the "
            "script needs a public text, such as a prompt, put it into a .jinja or .yaml file beside it"
        )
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


def _find_package(script: Path) -> Path | None:
    """Return the outermost folder around a script that it imports as a package, if there is one."""
    imports, package = set(_list_imports(script)), None
    for folder in script.parents:
        is_package = (folder / "__init__.py").exists()
        if (is_package and "" in imports) or _is_imported(folder, script, imports):
            package = folder
        if not is_package:
            break
    return package


def _is_imported(folder: Path, script: Path, imports: Collection[str]) -> bool:
    """Return whether imports mean this folder, and not a library or a module that has the same name."""
    names = [each for each in imports if each.partition(".")[0] == folder.name]

    def has_module(start: Path) -> bool:
        paths = (start.joinpath(*each.split(".")) for each in names)
        files = (file for path in paths for file in (path.with_suffix(".py"), path / "__init__.py"))
        # An empty `__init__.py` has nothing to import.
        found = {each for each in files if each.is_file() and (each.stem != "__init__" or each.read_bytes())}
        return bool(found - {script, folder.with_suffix(".py")})

    if not has_module(folder.parent) or has_module(script.parent):
        return False
    # Python prefers an installed package to a folder without `__init__.py`.
    installed = PathFinder.find_spec(folder.name)
    return (folder / "__init__.py").exists() or not (installed and installed.origin)


def _list_imports(file: Path) -> Iterator[str]:
    """Yield the dotted name of all that a file imports, or an empty one for a relative import."""
    try:
        tree = ast.parse(file.read_bytes(), file)
    except (SyntaxError, ValueError) as error:
        raise InvalidInputError(f"{file} is not valid Python: {error}") from None
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (each.name for each in node.names)
        elif isinstance(node, ast.ImportFrom) and node.level:
            yield ""
        elif isinstance(node, ast.ImportFrom) and node.module:
            yield from (node.module, *(f"{node.module}.{each.name}" for each in node.names))


def _select_files(folder: Path, private: set[Path], leave_out: Callable[[Path], None]) -> Iterator[Path]:
    for path in sorted(folder.iterdir()):
        is_excluded = path in private or path.is_symlink() or _IGNORED.fullmatch(path.name)
        if is_excluded or not (_is_source_folder(path) or _is_source_file(path)):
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
    is_settings = all(map(_SOURCE_FILE.fullmatch, names)) and "config.json" not in names
    return is_settings or any(each.endswith(".py") for each in names)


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
        file = pending.pop()
        for name in {each.partition(".")[0] for each in _list_imports(file)} - {*sys.stdlib_module_names}:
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
