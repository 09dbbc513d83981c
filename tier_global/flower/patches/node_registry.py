"""Persists the SuperLink's node registrations, one file per node.

Replaces: ``create_node`` and ``delete_node`` of ``flwr.server.superlink.linkstate.InMemoryLinkState``.

Why: Flower's in-memory state loses all registrations on a restart, fails to delete a node that never
connected, and never accepts a deleted node's key again. The reverse proxy also uses the files, to reject
unregistered keys (``deploy/proxy/nginx.conf.template``). It recognizes members' calls to the built-in chain
by a second folder, with a file per IP address from which a node has authenticated.

Tests: ``tests/unit/tier_global/flower/patches/test_node_registry.py``.
"""

import base64
import json
import logging
import re
import shutil
from pathlib import Path

from flwr.server.superlink.linkstate import InMemoryLinkState
from flwr.supercore.object_store import ObjectStore
from flwr.superlink.federation import FederationManager

from collegium.common.system.files import PARTIAL_PREFIX, atomic_write
from collegium.common.system.patching import patch

log = logging.getLogger("collegium.superlink")

_NAME_CHARACTERS = 200
"""A file is named after the end of the base64-encoded key, since names are limited to 255 bytes."""
_FOLDER_MODE = 0o711
"""The proxy runs as another user: it may test whether a file exists, but not list or read any."""
_ADDRESSES_FOLDER = ".addresses"
_MAX_ADDRESSES = 4
"""Per node, which may reach the hub through several proxies."""
_IP_ADDRESS = re.compile(r"[0-9a-f:][0-9a-f:.]{1,44}")


class PersistentNodeState(InMemoryLinkState):
    """Link state that restores the registered nodes from disk when it is created."""

    folder: Path
    """The folder of the registrations. Must be set before Flower creates the state."""

    def __init__(self, federation_manager: FederationManager, object_store: ObjectStore) -> None:
        super().__init__(federation_manager, object_store)
        self.folder.mkdir(parents=True, exist_ok=True)
        self.folder.chmod(_FOLDER_MODE)
        # After a restart, every node authenticates again.
        self._addresses: dict[int, list[str]] = {}
        shutil.rmtree(self.folder / _ADDRESSES_FOLDER, ignore_errors=True)
        for file in self.folder.iterdir():
            try:
                if file.name.startswith(PARTIAL_PREFIX):
                    # An interrupted registration: it was never confirmed, and the proxy ignores this file
                    # name.
                    file.unlink()
                    continue
                known = json.loads(file.read_bytes())
                super().create_node(**known | {"public_key": known["public_key"].encode()})
            except (OSError, ValueError, TypeError, LookupError) as error:
                log.error("cannot read a node's registration; register the node again: %s", error)

    @patch(InMemoryLinkState, "create_node", "5f816679f2b1").override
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
        """Register a node's public key with Flower, save it to a file, and return Flower's node ID.

        The registration survives a restart, but the ID does not.

        Args:
            owner_aid: Flower account ID of the owner.
            owner_name: Flower account name of the owner.
            public_key: The node's Flower key, in PEM.
            heartbeat_interval: Expected seconds between heartbeats.
            location: Passed on to Flower.
            name: The node's address on chain.

        Raises:
            OSError: The registration cannot be written.
            ValueError: The key is already in use.
        """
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

    @patch(InMemoryLinkState, "delete_node", "72a7774cc88c").override
    def delete_node(self, owner_aid: str, node_id: int) -> None:
        """Unregister a node and delete its file; raise ValueError if the owner has no such node."""
        with self.lock:
            node = self.nodes.get(node_id)
            if node is not None and node.online_until is None:
                node.online_until = 0.0  # Flower compares this even if the node never connected
            super().delete_node(owner_aid, node_id)
            self._file(key := self.nodes[node_id].public_key).unlink(missing_ok=True)
            # Let the key be registered again, as it could be after a restart.
            del self.node_public_key_to_node_id[key]
            self._set_addresses(node_id, [])

    def record_address(self, node_id: int, address: str) -> None:
        """Tell the proxy that a node has authenticated from an IP address. Its oldest one is forgotten."""
        with self.lock:
            if address not in (known := self._addresses.get(node_id, [])) and _IP_ADDRESS.fullmatch(address):
                self._set_addresses(node_id, [*known, address][-_MAX_ADDRESSES:])

    def _set_addresses(self, node_id: int, addresses: list[str]) -> None:
        folder, changed = self.folder / _ADDRESSES_FOLDER, self._addresses | {node_id: addresses}
        try:
            for address in set(self._addresses.get(node_id, [])).difference(*changed.values()):
                (folder / address).unlink(missing_ok=True)
            for address in addresses:
                folder.mkdir(exist_ok=True)
                folder.chmod(_FOLDER_MODE)
                (folder / address).touch()
        except OSError as error:
            log.error("cannot record a node's address for the built-in chain: %s", error)
        else:
            self._addresses = changed

    def _file(self, public_key: bytes) -> Path:
        return self.folder / base64.b64encode(public_key).decode()[-_NAME_CHARACTERS:]
