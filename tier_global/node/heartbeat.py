"""The latest heartbeat of each hospital, stored as one file per site in the node's state folder.

The files are written by processes that handle the hub's messages, and read by the process that holds the
signing key. They are therefore untrusted: they are validated against their schema, and validation errors are
not quoted.
"""

import logging
from pathlib import Path

from pydantic import ValidationError

from collegium.common.system.files import atomic_write, locked_folder, read_untrusted_file
from contracts.api.status import HEARTBEATS, HEARTBEATS_FILE, SiteHeartbeat

HEARTBEAT_FOLDER = "sites"

log = logging.getLogger("collegium.node")


def save_heartbeats(out: Path, folder: Path) -> None:
    """Merge the sites' status reports (heartbeats) from a job's output into one stored JSON file per site.

    Does nothing if the job wrote none. Errors are logged and not raised, because no round depends on
    heartbeats.

    Args:
        out: The job's output folder.
        folder: Where heartbeats are stored.
    """
    try:
        for heartbeat in HEARTBEATS.validate_json(read_untrusted_file(out / HEARTBEATS_FILE)):
            folder.mkdir(mode=0o700, exist_ok=True)
            # The jobs of several tasks can end at once.
            with locked_folder(folder):
                merged = heartbeat.merge(load_heartbeat(folder, heartbeat.name))
                atomic_write(folder / f"{heartbeat.name}.json", merged.model_dump_json().encode())
    except FileNotFoundError:
        pass
    except (OSError, ValidationError) as error:
        log.warning("cannot store the hospitals' heartbeats: %s", type(error).__name__)


def load_heartbeat(folder: Path, site: str) -> SiteHeartbeat | None:
    """Return a site's latest heartbeat, or None if it is missing or unreadable."""
    try:
        stored = read_untrusted_file(folder / f"{site}.json")
        # A site that was paused under 0.2.0 sends no new heartbeat before its next job.
        return SiteHeartbeat.model_validate_json(
            stored.replace(b'"problem":"stopped"', b'"problem":"paused"')
        )
    except (OSError, ValidationError):
        return None
