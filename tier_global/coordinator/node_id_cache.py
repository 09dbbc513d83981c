"""Cache of which connection belongs to which node, so that later rounds can skip identification.

An entry is only a hint: a reply counts only if it carries the signature of the intended node. A restarted
node gets a new connection, which is not in the cache, and must identify itself again.
"""

import json
import logging
from collections.abc import Mapping
from pathlib import Path

from collegium.system.files import atomic_write

log = logging.getLogger("collegium.coordinator")


class NodeIdCache:
    """Node addresses by connection, in a JSON file that outlives a coordinator."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def read(self) -> dict[int, str]:
        """Read the cached node addresses by Flower node ID; empty if the file is missing or unreadable."""
        try:
            return {
                int(connection): str(node) for connection, node in json.loads(self._path.read_bytes()).items()
            }
        except FileNotFoundError:
            return {}
        except (OSError, ValueError, AttributeError) as error:
            log.warning("the node ID cache cannot be read: %s", error)
            return {}

    def write(self, nodes_by_connection: Mapping[int, str]) -> None:
        """Atomically replace the JSON file of node addresses by Flower node ID; only log I/O errors."""
        try:
            atomic_write(self._path, json.dumps(nodes_by_connection).encode(), is_private=True)
        except OSError as error:
            log.warning("the node ID cache cannot be written: %s", error)
