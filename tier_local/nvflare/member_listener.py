"""The server's listener, which serves only the members of the network.

NVFlare accepts every certificate from the CA until it expires, also that of a removed hospital or a
stolen key. It also lists a site as connected for ten minutes after its last message.

Tests: `tests/integration/tier_local/nvflare/runners/test_connections.py`.
"""

import logging
import ssl
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cryptography.x509 import Certificate, load_der_x509_certificate

from tier_local.common.errors import InvalidInputError
from tier_local.nvflare.listener import ConcurrentHandshakeServer
from tier_local.nvflare.patches.heartbeats import close_when_silent, shut_down
from tier_local.nvflare.provisioning.connection import ALPN_PROTOCOL, ClientGreeting, Refusal, ServerGreeting
from tier_local.nvflare.provisioning.invites import INVITE_NAME_PREFIX, InviteRelay
from tier_local.nvflare.provisioning.kit import NODE_NAME_MARKER, get_subject, hash_public_key
from tier_local.nvflare.provisioning.members import read_members
from tier_local.nvflare.provisioning.offer_channel import serve_node, serve_site
from tier_local.server.offer_board import OfferBoard

_CHECK_INTERVAL_S = 1.0

_log = logging.getLogger(__name__)


@dataclass(frozen=True)
class _Peer:
    certificate: Certificate
    version: str | None
    """Set for the connection of a site's main process."""
    is_for_offers: bool


class MemberListener(ConcurrentHandshakeServer):
    """Listener that refuses and disconnects every key that is not in the member list."""

    def __init__(self, own_name: str, members_folder: Path, board: OfferBoard, *args: Any) -> None:
        self._own_name, self._members_folder, self._board = own_name, members_folder, board
        self._peers: dict[ssl.SSLSocket, _Peer] = {}
        self._invites = InviteRelay(members_folder)
        super().__init__(*args)
        self.ssl_context.set_alpn_protocols([ALPN_PROTOCOL])

    def serve_forever(self, poll_interval: float = _CHECK_INTERVAL_S) -> None:
        """Accept connections, and check the member list at every interval."""
        super().serve_forever(poll_interval)

    def authorize(self, connection: ssl.SSLSocket) -> bool:
        """Exchange greetings, and return whether the peer is a member that wants to stay connected."""
        certificate = load_der_x509_certificate(connection.getpeercert(binary_form=True) or b"")
        if get_subject(certificate).startswith(INVITE_NAME_PREFIX):
            self._invites.serve(connection, certificate)
            return False
        name, members = get_subject(certificate), self._read_members()
        refusal, greeting = self._find_refusal(certificate, members), None
        if connection.selected_alpn_protocol() == ALPN_PROTOCOL:
            greeting = ClientGreeting.receive(connection)
            refusal = refusal or (None if greeting.is_compatible else "incompatible_version")
            is_node = refusal is None and NODE_NAME_MARKER in name
            if is_node and greeting.purpose == "invite":
                ServerGreeting(request=self._invites.pop_request()).send(connection)
                return False
            ServerGreeting(refusal=refusal, sites=self._list_sites(members) if is_node else {}).send(
                connection
            )
        if refusal is not None:
            _log.warning("closing the connection of %s: %s", name, refusal)
            return False
        version = greeting.version if greeting and greeting.purpose == "main" else None
        self._peers[connection] = _Peer(
            certificate, version, greeting is not None and greeting.purpose == "offers"
        )
        if version is not None:
            close_when_silent(connection)
        return greeting is None or greeting.purpose != "probe"

    def serve(self, connection: ssl.SSLSocket) -> None:
        """Serve a member until its connection ends."""
        if not (peer := self._peers[connection]).is_for_offers:
            super().serve(connection)
        elif NODE_NAME_MARKER in (name := get_subject(peer.certificate)):
            serve_node(connection, self._board)
        elif name != self._own_name:
            serve_site(connection, self._board, name)

    def service_actions(self) -> None:
        """Disconnect the peers that are no longer members. `serve_forever` calls this."""
        # Copy the peers first: one that connects later may be missing from the list that is read now.
        if peers := self._peers.copy():
            members = self._read_members()
            for connection, peer in peers.items():
                if self._find_refusal(peer.certificate, members):
                    shut_down(connection)

    def shutdown_request(self, request: Any) -> None:
        """Close a connection and forget its peer."""
        self._peers.pop(request, None)
        super().shutdown_request(request)

    def _find_refusal(self, certificate: Certificate, members: dict[str, str]) -> Refusal | None:
        # The server's own job processes keep their old key until the restart after a renewal.
        if (name := get_subject(certificate)) == self._own_name:
            return None
        if name not in members:
            return "not_a_member"
        return None if members[name] == hash_public_key(certificate) else "key_replaced"

    def _list_sites(self, members: dict[str, str]) -> dict[str, str | None]:
        versions = {
            get_subject(peer.certificate): peer.version
            for peer in self._peers.copy().values()
            if peer.version
        }
        sites = (name for name in members if name != self._own_name and NODE_NAME_MARKER not in name)
        return {name: versions.get(name) for name in sites}

    def _read_members(self) -> dict[str, str]:
        try:
            return read_members(self._members_folder)
        except InvalidInputError as error:
            _log.warning("refusing everyone: %s", error)
            return {}
