"""What a node last heard of each of its hospitals in an inner job: a file for each, in its state folder.

The process that reads them holds the signing key, and those that write them answer the hub. So a file is
believed no further than its schema, and what is wrong with it is not quoted.
"""

import logging
import os
from pathlib import Path

from pydantic import ValidationError

from collegium.system.files import atomic_write
from contracts.api.status import HEARTBEATS, HEARTBEATS_FILE, SiteHeartbeat

HEARTBEAT_FOLDER = "sites"
_MAX_BYTES = 1 << 23

log = logging.getLogger("collegium.node")


def save_heartbeats(out: Path, folder: Path) -> None:
    """Keep the news among a job's results, if there are any. Never raises: no round depends on them."""
    try:
        for heartbeat in HEARTBEATS.validate_json(read_untrusted_file(out / HEARTBEATS_FILE)):
            folder.mkdir(mode=0o700, exist_ok=True)
            merged = heartbeat.merge(load_heartbeat(folder, heartbeat.name))
            atomic_write(folder / f"{heartbeat.name}.json", merged.model_dump_json().encode())
    except FileNotFoundError:
        pass
    except (OSError, ValidationError) as error:
        log.warning("what the hospitals said of themselves is not kept: %s", type(error).__name__)


def load_heartbeat(folder: Path, site: str) -> SiteHeartbeat | None:
    """What was last heard of a site; None where nothing was, or it cannot be read."""
    try:
        return SiteHeartbeat.model_validate_json(read_untrusted_file(folder / f"{site}.json"))
    except (OSError, ValidationError):
        return None


def read_untrusted_file(path: Path) -> bytes:
    """The first bytes of a file; follows no link, and waits for no pipe. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        return os.read(descriptor, min(_MAX_BYTES, os.fstat(descriptor).st_size))
    finally:
        os.close(descriptor)
