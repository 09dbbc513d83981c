"""Maps connections to node addresses by having each new connection sign a random challenge."""

import json
import logging
import secrets
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from collegium.common.hub_errors import HubRejectedError, HubUnavailableError
from collegium.common.system.clock import Clock
from collegium.common.system.files import atomic_write
from collegium.common.system.retry import Backoff
from contracts.protocol.messages import Domain
from contracts.protocol.signatures import personal_digest
from tier_global.coordinator.mailbox import Mailbox, RequestOutcome
from tier_global.coordinator.signers import SignatureVerifier
from tier_global.rounds.exchange import IdentifyReply, IdentifyRequest, build_identity_text

log = logging.getLogger("collegium.coordinator")


class NodeIdCache:
    """Node addresses by connection, in a JSON file that outlives a coordinator.

    It lets later rounds skip identification. An entry is only a hint: a reply counts only if it carries the
    signature of the intended node. A restarted node gets a new connection, and must identify itself again.
    """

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


@dataclass(frozen=True)
class _Challenge:
    connection: int
    challenge: str


@dataclass
class NodeRoster:
    """The identities of the connected nodes during one round.

    Attributes:
        task: The task's number.
        round_number: The round's number within the task.
        domain: EIP-712 domain whose chain ID is part of the signed text.
        mailbox: Transport to the nodes.
        signers: Verifies the nodes' signatures.
        clock: Time source for the retry backoff.
        node_id_cache: Identities from earlier rounds, used as unverified hints.
        registered_only: Accept a connection only as the node that its Flower key is registered for.
    """

    task: int
    round_number: int
    domain: Domain
    mailbox: Mailbox
    signers: SignatureVerifier
    clock: Clock
    node_id_cache: NodeIdCache
    registered_only: bool

    def __post_init__(self) -> None:
        self._registered: Mapping[int, str] = {}
        self._challenges: dict[str, _Challenge] = {}
        self._impostors: set[int] = set()
        self._failures = Backoff[int](self.clock)
        self._nodes_by_connection = self.node_id_cache.read()
        self._connections_by_node = {
            node: connection for connection, node in self._nodes_by_connection.items()
        }
        self._verified: set[int] = set()

    def get_connection(self, node: str) -> int | None:
        """Return the newest Flower node ID of the node with this address, or None if it has none.

        The ID was either verified in this round or cached from an earlier one.
        """
        connection = self._connections_by_node.get(node)
        return connection if connection is not None and self._may_be(connection, node) else None

    def is_connected(self, node: str) -> bool:
        """Return whether the node with this address is connected to the SuperLink, or was very recently."""
        return self.get_connection(node) in self._registered

    def drop_unverified(self, node: str) -> bool:
        """Forget a node's Flower node ID if it was only cached, not verified; return whether it was dropped.

        Call this when a reply suggests that another node is behind that ID, which must then prove its
        identity with a signature.
        """
        connection = self._connections_by_node.get(node)
        if connection is None or connection in self._verified:
            return False
        del self._connections_by_node[node], self._nodes_by_connection[connection]
        return True

    def identify_new_connections(self) -> None:
        """Ask each unknown Flower connection to prove which node it is by signing a random challenge.

        Also drops cached identities that contradict the registered keys. Connections that gave a false
        identity are not asked again.
        """
        self._registered = self.mailbox.connected()
        self._forget_contradicted_hints()
        waiting = {pending.connection for pending in self._challenges.values()}
        known = waiting | self._nodes_by_connection.keys() | self._impostors
        for connection in sorted(self._registered.keys() - known):
            if self._failures.is_ready(connection):
                self._send_challenge(connection)

    def handle_reply(self, delivery: RequestOutcome) -> str | None:
        """Verify the reply to an identity challenge, and return the node's address if proven, else None.

        On success, the Flower connection is assigned to that node and saved in the cache. A connection with
        an invalid signature, or with a key registered for another node, is ignored for the rest of the round.
        After other failures it is challenged again later.
        """
        pending = self._challenges.pop(delivery.message_id, None)
        if pending is None:
            return None
        reply = delivery.reply
        if not isinstance(reply, IdentifyReply):
            what = delivery.failure if reply is None else f"it replied with {reply.stage}"
            log.warning("identify: a node failed to identify itself: %s", what)
            self._failures.record_failure(pending.connection)
            return None
        try:
            is_the_node = self._has_signed(reply, pending)
        except (HubRejectedError, HubUnavailableError) as error:
            log.warning("identify: %s", error)
            self._failures.record_failure(pending.connection)
            return None
        if not self._may_be(pending.connection, reply.node):
            log.warning(
                "identify: a node claims to be %s, but its Flower key is registered for %s",
                reply.node,
                self._registered.get(pending.connection) or "nobody",
            )
            self._impostors.add(pending.connection)
            return None
        if not is_the_node:
            log.warning("identify: a node claims to be %s, but its signature is invalid", reply.node)
            self._impostors.add(pending.connection)
            return None
        self._verified.add(pending.connection)
        self._nodes_by_connection[pending.connection] = reply.node
        self._connections_by_node[reply.node] = pending.connection
        self.node_id_cache.write({connection: node for node, connection in self._connections_by_node.items()})
        return reply.node

    @property
    def is_identifying(self) -> bool:
        """Whether a connection has been asked for its identity, and has not replied yet."""
        return bool(self._challenges)

    def owns(self, message_id: str) -> bool:
        """Return whether a message ID belongs to an identity challenge that a node has not replied to yet."""
        return message_id in self._challenges

    def _forget_contradicted_hints(self) -> None:
        """Drop cached identities of connections that are registered for another node."""
        for connection, node in list(self._nodes_by_connection.items()):
            if connection in self._registered and not self._may_be(connection, node):
                del self._nodes_by_connection[connection]
                if self._connections_by_node.get(node) == connection:
                    del self._connections_by_node[node]

    def _may_be(self, connection: int, node: str) -> bool:
        """Return whether the Flower key registrations allow the connection to be this node."""
        return not self.registered_only or self._registered.get(connection) == node

    def _send_challenge(self, connection: int) -> None:
        challenge = "0x" + secrets.token_bytes(32).hex()
        request = IdentifyRequest(task=self.task, round=self.round_number, challenge=challenge)
        if message_id := self.mailbox.send(request, connection):
            self._challenges[message_id] = _Challenge(connection, challenge)

    def _has_signed(self, reply: IdentifyReply, pending: _Challenge) -> bool:
        text = build_identity_text(
            self.domain.chain_id, reply.node, self.task, self.round_number, pending.challenge
        )
        return self.signers.has_signed(reply.node, personal_digest(text), reply.signature)
