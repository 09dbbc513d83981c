"""Finding, reading and writing a machine's TOML settings file.

The comments in a generated file, and the settings reference, come from the docstrings of the model's fields.
A file names its format under the key `schema`. One without that key has the format's first version.
"""

import os
import signal
import sys
import textwrap
import threading
import time
import tomllib
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import replace
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Literal, TypeVar

import tomlkit
from pydantic import BaseModel, ValidationError
from pydantic.fields import FieldInfo
from tomlkit.items import Item

from collegium.common.system.files import atomic_write
from collegium.common.system.privileges import UnsafePathError, require_root_only
from collegium.common.system.text_file import read_text
from contracts.errors import ProtocolError
from contracts.sanitize import describe_validation_error
from contracts.versions import HUB_SETTINGS, SCHEMA_KEY, Format, FormatError

CONFIG_VARIABLE = "COLLEGIUM_CONFIG"
Machine = Literal["node", "hospital"]
MachineRole = Literal["hub", "node", "hospital"]

MIGRATIONS: dict[Format, Callable[[tomlkit.TOMLDocument], None]] = {
    replace(HUB_SETTINGS, version=2): lambda document: document.pop("webhook_key_file", None),
}
"""For a version of a settings format, the edit that turns the one before into it.

A version that only adds optional settings has none, and reads the files of the one before as they are.
"""

_Model = TypeVar("_Model", bound=BaseModel)
_COMMENT_CHARACTERS = 100
_WATCH_INTERVAL_S = 2.0


class InvalidSettingsError(ProtocolError):
    """A settings file is missing, is not valid TOML, or contains an invalid setting."""

    code = "bad_settings"


def default_folder(machine: Machine) -> Path:
    """Return the default folder of a node or hospital: in /var/lib for root, otherwise in the home folder."""
    return _system_folder(machine) if os.geteuid() == 0 else Path.home() / f"collegium-{machine}"


def find_settings(machine: Machine, given: Path | None) -> Path:
    """Locate ``node.toml`` or ``hospital.toml``.

    Args:
        machine: Which of the two to find.
        given: The file or its folder; None searches the default folders.

    Raises:
        InvalidSettingsError: Nothing was given, and no default folder has the file.
    """
    name = f"{machine}.toml"
    if given is not None:
        return (given / name if os.path.isdir(given) else given).absolute()
    candidates = dict.fromkeys(folder / name for folder in (default_folder(machine), _system_folder(machine)))
    if found := next(filter(os.path.exists, candidates), None):
        return found
    raise InvalidSettingsError(
        f"no settings file at {' or '.join(map(str, candidates))}: run `collegium {machine} init`, "
        f"or give its path in {CONFIG_VARIABLE}"
    )


def read_settings(
    model: type[_Model],
    path: Path,
    file_format: Format,
    table: str | None = None,
    *,
    delegated: Collection[str] = (),
) -> _Model:
    """Read and validate a settings file. Relative paths are resolved against the file's folder.

    Root reads it only if no other user controls the file or a path that it names.

    Args:
        model: The pydantic model of the settings.
        path: The TOML file.
        file_format: The format that it must have.
        table: The table to read; None reads the whole file.
        delegated: Path settings that are exempt from that check, because root switches to their owner before
            using them.

    Raises:
        InvalidSettingsError: The file is unusable; the message names the line or the setting.
    """
    document = _load_current(path, file_format)
    try:
        settings = model.model_validate(document if table is None else document.get(table, {}))
    except ValidationError as error:
        where = "" if table is None else f"[{table}] "
        raise InvalidSettingsError(
            f"{path}, {where}{describe_validation_error(error, 'the settings')}"
        ) from error
    settings = resolve_paths(path.resolve().parent, settings)
    require_safe_paths(path, {name: value for name, value in settings if name not in delegated})
    return settings


def require_safe_paths(file: Path, values: Mapping[str, object]) -> None:
    """If this process is root, refuse settings that name a path which another user could modify or redirect.

    Args:
        file: The settings file, for the error message.
        values: The settings by name. Each ``Path`` is checked, including a folder's contents.

    Raises:
        InvalidSettingsError: The message names the setting.
    """
    for name, value in values.items():
        if isinstance(value, Path):
            try:
                require_root_only(value, recursive=True)
            except UnsafePathError as error:
                raise InvalidSettingsError(f"{file}, {name}: {error}") from error


def read_values(path: Path, names: Collection[str], text: str | None = None) -> dict[str, Any]:
    """Read the hub's settings into a dict without validating the values; every key must be in ``names``.

    Args:
        path: The file.
        names: The known settings.
        text: The file's content, if the caller has read it already.

    Raises:
        InvalidSettingsError: The file is unreadable, is not TOML, has another format or an unknown key, or
            this process is root and another user could modify the file.
    """
    values = _load_current(path, HUB_SETTINGS, text)
    for name in values:
        require_known(name, names, str(path))
    return values


def require_known(name: str, names: Collection[str], where: str) -> None:
    """Reject an unknown setting name, and suggest the closest known one.

    Args:
        name: The name to check.
        names: The known names.
        where: The file or option that it came from, for the message.

    Raises:
        InvalidSettingsError: The name is unknown.
    """
    if name not in names:
        (nearest,) = get_close_matches(name.lower().removeprefix("collegium_"), names, n=1, cutoff=0)
        raise InvalidSettingsError(f"{where}: there is no setting {name!r}; did you mean {nearest}?")


def resolve_paths(folder: Path, settings: _Model) -> _Model:
    """Return a copy of the settings with relative paths resolved against ``folder``."""
    paths = {name: folder / value for name, value in settings if isinstance(value, Path)}
    return settings.model_copy(update=paths)


def render_toml(model: type[BaseModel], values: Mapping[str, Any], file_format: Format | None = None) -> str:
    """Render settings as TOML, each below its description. Unset ones are commented out, with an example.

    Pass `file_format` for the top of a file, and omit it for a table.
    """
    parts = []
    if file_format is not None:
        parts.append(
            f'# The format of this file, which only `upgrade` changes.\n{SCHEMA_KEY} = "{file_format.tag}"'
        )
    for name, field in _documented_fields(model):
        lines = textwrap.wrap(_description(field), _COMMENT_CHARACTERS, break_on_hyphens=False)
        lines = [f"# {line}" for line in lines]
        if values.get(name) is not None:
            lines.append(f"{name} = {_toml(values[name])}")
        else:
            lines.append(f"#{name} = {_toml(field.examples[0] if field.examples else field.default)}")
        parts.append("\n".join(lines))
    return "\n\n".join(parts) + "\n"


def update_setting(path: Path, name: str, value: object, table: str | None = None) -> None:
    """Replace one setting in a TOML file, keeping its comments. The previous version is saved as ``.bak``.

    The file is overwritten in place, because sandbox rules and read-only mounts do not survive a rename.

    Args:
        path: The file. The caller must keep other writers out.
        name: The setting.
        value: Its new value, which the caller has validated. None deletes it.
        table: The table that holds it; None for the top level.
    """
    document: Any = tomlkit.parse(read_text(path))
    settings = document if table is None else document[table]
    if value is None:
        del settings[name]
    else:
        settings[name] = _toml_item(value)
    _overwrite(path, tomlkit.dumps(document).encode(), ".bak")


def migrate_settings(path: Path, text: str, file_format: Format) -> str:
    """Return the text of the settings file at `path` in the current format, with its comments.

    Raises:
        InvalidSettingsError: It is not TOML, or its format is newer or unknown.
    """
    tag = _load_toml(path, text).get(SCHEMA_KEY, replace(file_format, version=1).tag)
    try:
        version = file_format.parse_version(tag)
    except FormatError as error:
        raise InvalidSettingsError(f"{path}, {error}", error.code) from error
    if version == file_format.version:
        return text
    document = tomlkit.parse(text)
    for migrate in _list_migrations(file_format, version):
        migrate(document)
    document[SCHEMA_KEY] = file_format.tag
    return tomlkit.dumps(document)


def upgrade_settings(path: Path, file_format: Format) -> None:
    """Apply `migrate_settings` to a file in place. If it changes, the old one is kept as ``.old``."""
    _load_toml(path)  # Explains an unreadable or unsafe file.
    if (migrated := migrate_settings(path, text := read_text(path), file_format)) != text:
        _overwrite(path, migrated.encode(), ".old")


def _list_migrations(file_format: Format, version: int) -> list[Callable[[tomlkit.TOMLDocument], None]]:
    later = (replace(file_format, version=each) for each in range(version + 1, file_format.version + 1))
    return [MIGRATIONS[each] for each in later if each in MIGRATIONS]


def _overwrite(path: Path, new: bytes, backup_suffix: str) -> None:
    if new == (old := path.read_bytes()):
        return
    atomic_write(path.with_name(path.name + backup_suffix), old, is_private=True)
    with path.open("r+b") as file:
        # One padded write leaves valid TOML even if this process is killed before it truncates the file.
        file.write(new.ljust(len(old), b"\n"))
        file.truncate(len(new))
        os.fsync(file.fileno())


def stop_when_changed(path: Path, needs_restart: Callable[[], bool], error_type: type[Exception]) -> None:
    """Watch a settings file in a thread, and terminate this process if an edit requires a restart.

    Args:
        path: The file.
        needs_restart: Called once at first, and then after each edit.
        error_type: What it raises for invalid settings. The error is printed once, and the process keeps
            running and tries again, because the cause may pass, as a locked audit log does.
    """

    def watch() -> None:
        checked_ns, modified_ns, must_stop = 0, 0, False
        reported = None
        while not must_stop:
            time.sleep(_WATCH_INTERVAL_S)
            try:
                if (modified_ns := path.stat().st_mtime_ns) != checked_ns:
                    must_stop, checked_ns = needs_restart(), modified_ns
            except (OSError, error_type) as error:
                if reported != (failure := (modified_ns, str(error))):
                    sys.stderr.write(f"the edited settings were not applied: {error}\n")
                reported = failure
        os.kill(os.getpid(), signal.SIGTERM)

    threading.Thread(target=watch, daemon=True).start()


def _load_current(path: Path, file_format: Format, text: str | None = None) -> dict[str, Any]:
    document = _load_toml(path, text)
    tag, role = (
        document.pop(SCHEMA_KEY, replace(file_format, version=1).tag),
        file_format.name.partition("-")[0],
    )
    try:
        if _list_migrations(file_format, file_format.parse_version(tag)):
            file_format.require_current(tag, f"convert it with `collegium {role} upgrade`")
    except FormatError as error:
        raise InvalidSettingsError(f"{path}, {error}", error.code) from error
    return document


def _load_toml(path: Path, text: str | None = None) -> dict[str, Any]:
    try:
        require_root_only(path, may_be_new=False)
        return tomllib.loads(read_text(path) if text is None else text)
    except UnsafePathError as error:
        raise InvalidSettingsError(str(error)) from error
    except OSError as error:
        raise InvalidSettingsError(f"the settings in {path} cannot be read: {error.strerror}") from error
    except tomllib.TOMLDecodeError as error:
        raise InvalidSettingsError(
            f'{path} is not TOML: {error}; a line is name = "text" or name = 12'
        ) from error


def _system_folder(machine: Machine) -> Path:
    return Path("/var/lib") / f"collegium-{machine}"


def _documented_fields(model: type[BaseModel]) -> Iterator[tuple[str, FieldInfo]]:
    """Yield the fields that have a description, which leaves out nested tables."""
    return ((name, field) for name, field in model.model_fields.items() if field.description)


def _description(field: FieldInfo) -> str:
    return " ".join((field.description or "").replace("``", "`").split())


def _toml(value: object) -> str:
    return _toml_item(value).as_string()


def _toml_item(value: Any) -> Item:
    """Convert a value to an inline TOML item. TOML has no null, so None becomes the empty string."""
    if isinstance(value, Mapping):
        table = tomlkit.inline_table()
        table.update({name: _toml_item(inner) for name, inner in value.items()})
        return table
    if isinstance(value, list | tuple):
        array = tomlkit.array()
        array.extend(map(_toml_item, value))
        return array.multiline(any(isinstance(inner, Mapping) for inner in value))
    if value is None or isinstance(value, Path):
        return tomlkit.string(str(value or ""))
    item: Item = tomlkit.item(value)
    return item
