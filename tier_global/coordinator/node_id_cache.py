"""Which connection was which node in earlier rounds: a hint, so that a round need not ask everybody again.

A hint is never trusted: whoever a request reaches, its answer counts only with the asked node's signature. A
node that starts anew gets a new connection, which no hint names, and is asked who it is.
"""

import json
import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Protocol

from collegium.system.files import atomic_write

log = logging.getLogger("collegium.coordinator")


class NodeIdCache(Protocol):
    """Node by connection, from one coordinator to the next."""

    def read(self) -> dict[int, str]:
        """What earlier coordinators have written."""

    def write(self, nodes_by_connection: Mapping[int, str]) -> None:
        """Replace what is written."""


class FileNodeIdCache:
    """A book in a JSON file; one that cannot be read or written is no book, and no harm."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def read(self) -> dict[int, str]:
        try:
            return {
                int(connection): str(node) for connection, node in json.loads(self._path.read_bytes()).items()
            }
        except FileNotFoundError:
            return {}
        except (OSError, ValueError, AttributeError) as error:
            log.warning("the list of known connections cannot be read: %s", error)
            return {}

    def write(self, nodes_by_connection: Mapping[int, str]) -> None:
        try:
            atomic_write(self._path, json.dumps(nodes_by_connection).encode(), is_private=True)
        except OSError as error:
            log.warning("the list of known connections cannot be written: %s", error)
