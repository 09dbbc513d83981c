"""Which connected node is which account: a connection that is new is asked to sign a random challenge."""

import logging
import secrets
from collections.abc import Mapping
from dataclasses import dataclass

from collegium.client.errors import HubRejectedError, HubUnavailableError
from collegium.system.clock import Clock
from collegium.system.retry import Backoff
from contracts.protocol.messages import Domain
from contracts.protocol.signatures import personal_digest
from tier_global.coordinator.mailbox import Delivery, Mailbox
from tier_global.coordinator.node_id_cache import NodeIdCache
from tier_global.coordinator.signers import SignatureVerifier
from tier_global.rounds.exchange import IdentifyReply, IdentifyRequest, build_identity_text

log = logging.getLogger("collegium.coordinator")


@dataclass(frozen=True)
class _Challenge:
    connection: int
    challenge: str


class Roster:
    """Account by connection, for one round.

    With ``registered_only``, a connection can be that account only for which its Flower key is registered.
    """

    def __init__(
        self,
        task: int,
        round_number: int,
        domain: Domain,
        mailbox: Mailbox,
        signers: SignatureVerifier,
        clock: Clock,
        node_id_cache: NodeIdCache,
        *,
        registered_only: bool,
    ) -> None:
        self._registered_only = registered_only
        self._registered: Mapping[int, str] = {}
        self._task = task
        self._round = round_number
        self._domain = domain
        self._mailbox = mailbox
        self._signers = signers
        self._challenges: dict[str, _Challenge] = {}
        self._impostors: set[int] = set()
        self._failures = Backoff[int](clock)
        self._node_id_cache = node_id_cache
        self._nodes_by_connection = node_id_cache.read()
        self._connections_by_node = {
            node: connection for connection, node in self._nodes_by_connection.items()
        }
        self._verified: set[int] = set()

    def get_connection(self, node: str) -> int | None:
        """The newest connection that is ``node``, as it has proved now or in an earlier round."""
        connection = self._connections_by_node.get(node)
        return connection if connection is not None and self._may_be(connection, node) else None

    def is_connected(self, node: str) -> bool:
        """Whether a connection that is ``node`` is up, or was a moment ago."""
        return self.get_connection(node) in self._registered

    def drop_unverified(self, node: str) -> bool:
        """An answer is not what ``node`` would give. Drop its connection if it was only a hint: then True."""
        connection = self._connections_by_node.get(node)
        if connection is None or connection in self._verified:
            return False
        del self._connections_by_node[node], self._nodes_by_connection[connection]
        return True

    def identify_new_connections(self) -> None:
        """Ask every connection that has not been asked who it is."""
        self._registered = self._mailbox.connected()
        self._forget_contradicted_hints()
        waiting = {pending.connection for pending in self._challenges.values()}
        known = waiting | self._nodes_by_connection.keys() | self._impostors
        for connection in sorted(self._registered.keys() - known):
            if self._failures.is_ready(connection):
                self._send_challenge(connection)

    def handle_reply(self, delivery: Delivery) -> str | None:
        """Take in the answer to a greeting; the node if it proved who it is."""
        pending = self._challenges.pop(delivery.message_id, None)
        if pending is None:
            return None
        reply = delivery.reply
        if not isinstance(reply, IdentifyReply):
            what = delivery.failure if reply is None else f"it answers with {reply.stage}"
            log.warning("identify: a node did not say who it is: %s", what)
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
                "identify: a node says that it is %s, and its Flower key is registered for %s",
                reply.node,
                self._registered.get(pending.connection) or "nobody",
            )
            self._impostors.add(pending.connection)
            return None
        if not is_the_node:
            log.warning("identify: a node says that it is %s, and its signature does not", reply.node)
            self._impostors.add(pending.connection)
            return None
        self._verified.add(pending.connection)
        self._nodes_by_connection[pending.connection] = reply.node
        self._connections_by_node[reply.node] = pending.connection
        self._node_id_cache.write(
            {connection: node for node, connection in self._connections_by_node.items()}
        )
        return reply.node

    def owns(self, message_id: str) -> bool:
        """Whether ``message_id`` is a greeting that waits for its answer."""
        return message_id in self._challenges

    def _forget_contradicted_hints(self) -> None:
        """Drop what an earlier round has written of a connection that is registered for another node."""
        for connection, node in list(self._nodes_by_connection.items()):
            if connection in self._registered and not self._may_be(connection, node):
                del self._nodes_by_connection[connection]
                if self._connections_by_node.get(node) == connection:
                    del self._connections_by_node[node]

    def _may_be(self, connection: int, node: str) -> bool:
        """Whether the Flower key of a connection is registered for the node, where keys are registered."""
        return not self._registered_only or self._registered.get(connection) == node

    def _send_challenge(self, connection: int) -> None:
        challenge = "0x" + secrets.token_bytes(32).hex()
        request = IdentifyRequest(task=self._task, round=self._round, challenge=challenge)
        if message_id := self._mailbox.send(request, connection):
            self._challenges[message_id] = _Challenge(connection, challenge)

    def _has_signed(self, reply: IdentifyReply, pending: _Challenge) -> bool:
        text = build_identity_text(
            self._domain.chain_id, reply.node, self._task, self._round, pending.challenge
        )
        return self._signers.has_signed(reply.node, personal_digest(text), reply.signature)
