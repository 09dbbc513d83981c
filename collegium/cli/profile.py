"""Profiles: folders with everything that commands on another machine need to reach the hub."""

import os
from pathlib import Path

from collegium.common.system.files import atomic_write
from collegium.common.system.privileges import require_root_only
from collegium.common.system.text_file import read_text

PROFILE_VARIABLE = "COLLEGIUM_PROFILE"
TOKEN_FILE = "token"
_URL_FILE, _DEPLOYMENT_FILE, _CA_FILE = "url", "deployment.json", "ca.pem"


def write_profile(folder: Path, hub_url: str, deployment: bytes, ca_certificate: bytes | None) -> None:
    """Write all files of a profile but the token. `ca_certificate` is None if the hub's CA is public."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    require_root_only(folder)
    atomic_write(folder / _URL_FILE, f"{hub_url}\n".encode())
    atomic_write(folder / _DEPLOYMENT_FILE, deployment)
    if ca_certificate is None:
        (folder / _CA_FILE).unlink(missing_ok=True)
    else:
        atomic_write(folder / _CA_FILE, ca_certificate)


def apply_profile(folder: Path) -> None:
    """Select a profile, and use its deployment file and CA unless the environment names the user's own.

    Raises:
        OSError: The folder is not a profile.
        UnsafePathError: This process is root, and another user can change the folder.
    """
    folder = folder.absolute()
    require_root_only(folder, recursive=True)
    (folder / _URL_FILE).stat()
    os.environ[PROFILE_VARIABLE] = str(folder)
    os.environ.setdefault("COLLEGIUM_DEPLOYMENT_FILE", str(folder / _DEPLOYMENT_FILE))
    if (folder / _CA_FILE).exists():
        os.environ.setdefault("COLLEGIUM_CA_FILE", str(folder / _CA_FILE))


def read_selected_hub() -> tuple[str, Path] | None:
    """Return the hub's URL and the token file of the selected profile, or None if there is none."""
    if not (folder := os.environ.get(PROFILE_VARIABLE)):
        return None
    return read_text(Path(folder, _URL_FILE)).strip(), Path(folder, TOKEN_FILE)
