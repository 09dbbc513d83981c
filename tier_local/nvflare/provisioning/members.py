"""The member list: who may connect to a network's server, and with which key.

A certificate is valid for 360 days and NVFlare checks no revocation list, so it does not prove membership.
Signing one records its key here. The server can read the list, which is next to its kit, but not change it.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from pydantic import TypeAdapter, ValidationError

from collegium.common.system.files import atomic_writer, sync_folder, wait_for_lock
from tier_local.common.errors import InvalidInputError

MEMBERS_VARIABLE = "COLLEGIUM_MEMBERS_FOLDER"
"""Environment variable that tells a server's main process where the list is."""
_FILE = "members.json"
_KEYS = TypeAdapter(dict[str, str])


def find_members_folder(sibling: Path) -> Path:
    """Return the folder of the member list, given the server's kit or another folder next to it."""
    return sibling.with_name("members")


def read_members(folder: Path) -> dict[str, str]:
    """Return the SHA-256 of each member's public key in hex, by the name in its certificate.

    Raises:
        InvalidInputError: The list is missing or damaged.
    """
    try:
        return _KEYS.validate_json((folder / _FILE).read_bytes())
    except (OSError, ValidationError) as error:
        raise InvalidInputError(
            f"the member list {folder / _FILE} is missing, unreadable or damaged: restore it, or else "
            "delete it, run `collegium node renew` and invite each hospital again"
        ) from error


@contextmanager
def edit_members(folder: Path) -> Iterator[dict[str, str]]:
    """Yield the member list under a lock, and store it durably if the block succeeds.

    Raises:
        InvalidInputError: The list is damaged.
        OSError: It cannot be written.
    """
    folder.mkdir(parents=True, exist_ok=True)
    # The server runs as another user.
    folder.chmod(0o755)
    # Not the folder itself: whoever can read it could lock it, and so prevent a removal.
    with os.fdopen(os.open(folder.with_suffix(".lock"), os.O_RDONLY | os.O_CREAT, 0o600)) as lock:
        wait_for_lock(lock)
        members = read_members(folder) if (folder / _FILE).exists() else {}
        yield members
        write_shared(folder / _FILE, _KEYS.dump_json(members, indent=2) + b"\n")


def write_shared(path: Path, data: bytes) -> None:
    """Durably write a file in the member list's folder, so that the server's user can read it."""
    with atomic_writer(path) as file:
        os.fchmod(file.fileno(), 0o644)
        file.write(data)
    sync_folder(path.parent)
