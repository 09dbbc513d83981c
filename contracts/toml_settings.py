"""A settings file that people edit: TOML, with whatever an editor of another system leaves in it."""

import tomllib
from collections.abc import Collection
from difflib import get_close_matches
from pathlib import Path
from typing import Any

from contracts.errors import ContractViolation
from contracts.text_file import read_text


class InvalidSettingsFile(ContractViolation):
    """A settings file cannot be read, is no TOML, or names a setting that does not exist."""

    code = "bad_settings"


def read_settings(file: Path, names: Collection[str]) -> dict[str, Any]:
    """What a file sets; a byte order mark and Windows' line ends are fine. Raises InvalidSettingsFile."""
    try:
        values = tomllib.loads(read_text(file))
    except OSError as error:
        raise InvalidSettingsFile(f"the settings in {file} cannot be read: {error.strerror}") from error
    except tomllib.TOMLDecodeError as error:
        raise InvalidSettingsFile(f'{file}: {error}; a line is name = "text" or name = 12') from error
    for name in values:
        require_known(name, names, str(file))
    return values


def require_known(name: str, names: Collection[str], where: str) -> None:
    """Refuse a name that is no setting, and say the nearest that is. Raises InvalidSettingsFile."""
    if name not in names:
        (nearest,) = get_close_matches(name.lower().removeprefix("collegium_"), names, n=1, cutoff=0)
        raise InvalidSettingsFile(f"{where}: there is no setting {name!r}; the nearest is {nearest}")
