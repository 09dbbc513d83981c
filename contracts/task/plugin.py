"""The format of a plugin: a wheel (PEP 427) of reviewable source, whose entry points name what it adds.

Parsing a wheel runs none of its code.
"""

import codecs
import configparser
import io
import re
import tokenize
import zipfile
import zlib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from email import message_from_string
from pathlib import PurePosixPath
from typing import Literal, Self

from packaging.requirements import Requirement
from packaging.version import Version
from pydantic import TypeAdapter

from contracts.digests import sha256_digest
from contracts.errors import InvalidPluginError
from contracts.sanitize import sanitize_excerpt
from contracts.task.data import KindName, is_builtin_kind
from contracts.task.training import BUILTIN_TRAINER

MAX_PLUGIN_BYTES = 16 << 20
"""Limits the wheel, and also its unpacked files."""
LOCK_FILE = "requirements.lock"
"""In a plugin's project, and in its wheel's `.dist-info` folder."""
Interface = Literal["function", "script", "flock_model"]

_KINDS_GROUP = "collegium.kinds"
_TRAINER_GROUPS: Mapping[str, Interface] = {
    "collegium.trainers": "function",
    "collegium.scripts": "script",
    "collegium.flock_models": "flock_model",
}
_MAX_FILES = 1000
_PATH = re.compile(r"(\w[\w.+\-]{0,199}/){0,16}\w[\w.+\-]{0,199}", re.ASCII)
_TARGET = re.compile(r"\w[\w\-]*(\.\w[\w\-]*)*(:\w+(\.\w+)*)?", re.ASCII)
_NOT_FROM_AN_INDEX = re.compile(r"[@/\\]|===|\.(whl|zip|tar|t[bglx]z)\b", re.IGNORECASE)
"""Matches a requirement that pip would take for a URL or a path, and might build."""
_LOCK_LINE = re.compile(r"([a-z0-9][a-z0-9\-]*)==([\w.!+]+)((?: +--hash=sha256:[0-9a-f]{64})+)", re.ASCII)
_MISLEADING = re.compile("\r(?!\n)|[\x00-\x08\x1b\u202a-\u202e\u2066-\u2069]")
"""Matches characters with which code can look like a comment (CVE-2021-42574)."""
_NOT_SOURCE = (".pyc", ".pth", ".so", ".pyd")


@dataclass(frozen=True)
class TrainerEntry:
    """The interface of a plugin's trainer, and its `module` or `module:attribute`."""

    interface: Interface
    target: str


@dataclass(frozen=True)
class LockedPackage:
    """A dependency's normalized name and exact version, and the SHA-256 of each wheel that may provide it."""

    name: str
    version: str
    hashes: tuple[str, ...]

    def __str__(self) -> str:
        hashes = (f"--hash=sha256:{each}" for each in self.hashes)
        return " \\\n    ".join([f"{self.name}=={self.version}", *hashes])


def parse_lock(text: str) -> tuple[LockedPackage, ...]:
    """Parse a pip requirements file in which every line is a pinned version with hashes.

    Raises:
        ValueError: It has anything else, such as an option for pip, or names a package twice.
    """
    packages: dict[str, LockedPackage] = {}
    for line in text.replace("\\\n", " ").splitlines():
        if line.strip() and not line.startswith("#"):
            if not (found := _LOCK_LINE.fullmatch(line)) or found[1] in ("collegium", *packages):
                raise ValueError(f"{LOCK_FILE} needs one NAME==VERSION with hashes per package, not {line!r}")
            hashes = tuple(each.rpartition(":")[2] for each in found[3].split())
            packages[found[1]] = LockedPackage(found[1], str(Version(found[2])), hashes)
    return tuple(packages.values())


@dataclass(frozen=True)
class PluginWheel:
    """The contents of a plugin.

    Attributes:
        digest: The SHA-256 of the wheel, by which tasks and policies name it.
        name: The package's name and version, as its author states them.
        kinds: Each task kind's `module:class`, by name.
        trainers: The trainers by name.
        requirements: The packages that it needs.
        lock: All that they need, directly or not, except for the packages that Collegium itself depends on.
        files: Each file's contents, by relative path.
    """

    digest: str
    name: str
    kinds: Mapping[str, str]
    trainers: Mapping[str, TrainerEntry]
    requirements: tuple[Requirement, ...]
    lock: tuple[LockedPackage, ...]
    files: Mapping[str, bytes]

    @classmethod
    def parse(cls, data: bytes) -> Self:
        """Validate a wheel.

        Raises:
            InvalidPluginError: It is malformed, too large, holds compiled code, adds no kind or trainer, or
                has dependencies but no lock.
        """
        try:
            files = _unpack(data)
            metadata = message_from_string(_read_metadata(files, "METADATA"))
            kinds, trainers = _parse_entry_points(files)
            requirements = tuple(parse_requirements(metadata.get_all("Requires-Dist", [])))
            has_lock = any(name.endswith(f".dist-info/{LOCK_FILE}") for name in files)
            if requirements and not has_lock:
                raise ValueError("its dependencies are not locked; build it with `collegium plugin build`")
            lock = parse_lock(_read_metadata(files, LOCK_FILE)) if has_lock else ()
        except (
            ValueError,
            RuntimeError,
            KeyError,
            SyntaxError,
            EOFError,
            zipfile.BadZipFile,
            zlib.error,
            configparser.Error,
        ) as error:
            raise InvalidPluginError(sanitize_excerpt(f"not a valid plugin: {error}")) from error
        name = sanitize_excerpt(f"{metadata['Name']} {metadata['Version']}")
        return cls(sha256_digest(data), name, kinds, trainers, requirements, lock, files)

    def require(self, kind: str, trainer: str) -> None:
        """Raise `InvalidPluginError` unless a task's kind and trainer are built in or in this plugin."""
        if not (is_builtin_kind(kind) or kind in self.kinds):
            raise InvalidPluginError(f"{self.name} has no kind {kind}; its kinds: {list(self.kinds)}")
        if trainer not in (BUILTIN_TRAINER, *self.trainers):
            raise InvalidPluginError(
                f"{self.name} has no trainer {trainer}; its trainers: {list(self.trainers)}"
            )


def _unpack(data: bytes) -> dict[str, bytes]:
    if len(data) > MAX_PLUGIN_BYTES:
        raise ValueError(f"it is larger than {MAX_PLUGIN_BYTES >> 20} MiB")
    files: dict[str, bytes] = {}
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        entries = [each for each in archive.infolist() if not each.filename.endswith("/")]
        if len(entries) > _MAX_FILES or sum(each.file_size for each in entries) > MAX_PLUGIN_BYTES:
            raise ValueError(f"it unpacks to more than {_MAX_FILES} files or {MAX_PLUGIN_BYTES >> 20} MiB")
        folders = {
            str(folder)
            for name in filter(_PATH.fullmatch, archive.namelist())
            for folder in PurePosixPath(name).parents
        }
        for entry in entries:
            name = entry.filename
            if not _PATH.fullmatch(name) or name in files or name in folders:
                raise ValueError(f"the path {name!r} is unsafe, or occurs twice")
            if (
                name.endswith(_NOT_SOURCE)
                or "__pycache__" in name
                or entry.compress_type > zipfile.ZIP_DEFLATED
            ):
                raise ValueError(f"{name} cannot be reviewed; depend on a package for compiled code")
            with archive.open(entry) as file:
                files[name] = file.read(entry.file_size)
            if name.endswith(".py"):
                _check_source(name, files[name])
    return files


def _check_source(name: str, data: bytes) -> None:
    encoding, _ = tokenize.detect_encoding(io.BytesIO(data).readline)
    if not codecs.lookup(encoding).name.startswith("utf-8") or _MISLEADING.search(data.decode()):
        raise ValueError(f"{name} must be UTF-8 without control characters, which could hide code")


def parse_requirements(lines: Iterable[str]) -> Iterator[Requirement]:
    """Yield all requirements, also those for other machines, for a reviewer to see. Raises `ValueError`."""
    for requirement in map(Requirement, lines):
        if _NOT_FROM_AN_INDEX.search(str(requirement)):
            raise ValueError(
                f"{requirement} names a URL or a path, but each hospital chooses its package index"
            )
        if requirement.marker is not None:
            # Raises if the marker has no meaning.
            requirement.marker.evaluate({"extra": ""})
        yield requirement


def _read_metadata(files: Mapping[str, bytes], name: str) -> str:
    found = [data for path, data in files.items() if re.fullmatch(rf"[^/]+\.dist-info/{name}", path)]
    if len(found) != 1:
        raise ValueError(f"it needs exactly one {name} in its .dist-info folder")
    return found[0].decode()


def _parse_entry_points(files: Mapping[str, bytes]) -> tuple[dict[str, str], dict[str, TrainerEntry]]:
    groups = configparser.ConfigParser(delimiters="=", interpolation=None)
    groups.read_string(_read_metadata(files, "entry_points.txt"))
    kinds: dict[str, str] = {}
    trainers: dict[str, TrainerEntry] = {}
    for group in (each for each in groups.sections() if each.startswith("collegium.")):
        if group not in (_KINDS_GROUP, *_TRAINER_GROUPS):
            raise ValueError(f"{group} is not one of {_KINDS_GROUP}, {', '.join(_TRAINER_GROUPS)}")
        for name, target in groups.items(group):
            TypeAdapter(KindName).validate_python(name)
            _check_target(target, files, is_script=_TRAINER_GROUPS.get(group) == "script")
            if is_builtin_kind(name) if group == _KINDS_GROUP else name in (BUILTIN_TRAINER, *trainers):
                raise ValueError(f"the name {name} is taken")
            if group == _KINDS_GROUP:
                kinds[name] = target
            else:
                trainers[name] = TrainerEntry(_TRAINER_GROUPS[group], target)
    if not (kinds or trainers):
        raise ValueError("its entry points name no kind and no trainer")
    return kinds, trainers


def _check_target(target: str, files: Mapping[str, bytes], *, is_script: bool) -> None:
    module, _, attribute = target.partition(":")
    if not _TARGET.fullmatch(target) or bool(attribute) == is_script:
        raise ValueError(
            f"the entry point {target} must have the form {'module' if is_script else 'module:name'}"
        )
    path = module.replace(".", "/")
    if not files.keys() & {f"{path}.py", f"{path}/__init__.py"}:
        raise ValueError(f"it does not contain the module {module}")
