"""The nodes that are registered at the SuperLink, in files: so it knows them again after a restart.

The proxy looks there too, and lets nobody else through (``deploy/proxy/nginx.conf.template``).
"""

import base64
import json
import logging
from pathlib import Path

from flwr.server.superlink.linkstate import InMemoryLinkState
from flwr.supercore.object_store import ObjectStore
from flwr.superlink.federation import FederationManager

from collegium.system.files import PARTIAL_PREFIX, atomic_write

log = logging.getLogger("collegium.superlink")

_NAME_CHARACTERS = 200
"""Of a key as requests spell it: its end, because a name of a file has 255 at most."""
_FOLDER_MODE = 0o711
"""The proxy is another user: it asks whether a name is there, and reads nothing."""


class PersistentNodeState(InMemoryLinkState):
    """Flower's state, which begins with the nodes that were registered before."""

    folder: Path
    """Set before Flower makes the state."""

    def __init__(self, federation_manager: FederationManager, object_store: ObjectStore) -> None:
        super().__init__(federation_manager, object_store)
        self.folder.mkdir(parents=True, exist_ok=True)
        self.folder.chmod(_FOLDER_MODE)
        for file in self.folder.iterdir():
            try:
                if file.name.startswith(PARTIAL_PREFIX):
                    # Nobody was told that this node is in, and the proxy does not know it by that name.
                    file.unlink()
                    continue
                known = json.loads(file.read_bytes())
                super().create_node(**known | {"public_key": known["public_key"].encode()})
            except (OSError, ValueError, TypeError, LookupError) as error:
                log.error("a registered node cannot be read, and has to be registered again: %s", error)

    def create_node(
        self,
        owner_aid: str,
        owner_name: str,
        public_key: bytes,
        heartbeat_interval: float,
        *,
        location: str | None = None,
        name: str | None = None,
    ) -> int:
        """Register a node, for good; its id until the next restart. Raises OSError, ValueError."""
        known = {
            "owner_aid": owner_aid,
            "owner_name": owner_name,
            "public_key": public_key.decode(),
            "heartbeat_interval": heartbeat_interval,
            "location": location,
            "name": name,
        }
        with self.lock:
            if public_key not in self.node_public_key_to_node_id:
                atomic_write(self._file(public_key), json.dumps(known).encode(), is_private=True)
            return super().create_node(
                owner_aid, owner_name, public_key, heartbeat_interval, location=location, name=name
            )

    def delete_node(self, owner_aid: str, node_id: int) -> None:
        """Let a node in no more. Raises ValueError."""
        with self.lock:
            node = self.nodes.get(node_id)
            if node is not None and node.online_until is None:
                node.online_until = 0.0  # Flower compares it, also where the node never came
            super().delete_node(owner_aid, node_id)
            self._file(key := self.nodes[node_id].public_key).unlink(missing_ok=True)
            # As after a restart: Flower would refuse the key for good.
            del self.node_public_key_to_node_id[key]

    def _file(self, public_key: bytes) -> Path:
        return self.folder / base64.b64encode(public_key).decode()[-_NAME_CHARACTERS:]
