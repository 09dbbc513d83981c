"""A real site and server behind a NAT: membership, versions, and connections that are silently dropped."""

import json
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.federation import Federation, provision
from tests.support.flower_rig import until
from tests.support.local_world import make_world, run
from tier_local.nvflare.provisioning.connection import (
    CONNECTION_FILE,
    ClientGreeting,
    ConnectionFailedError,
    ConnectionState,
    connect_to_server,
)
from tier_local.nvflare.provisioning.kit_checks import probe_server
from tier_local.nvflare.provisioning.members import edit_members, find_members_folder

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("forks")]

SITE = "hospital-1"
TIMEOUT_S = 120


class Nat:
    """A TCP relay that can forget its connections: it keeps them open, and discards their bytes."""

    def __init__(self) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.sockets: list[socket.socket] = []
        self.forgotten: set[socket.socket] = set()

    def relay_to(self, server: tuple[str, int]) -> None:
        with suppress(OSError):
            while True:
                pair = self.listener.accept()[0], socket.create_connection(server)
                self.sockets += pair
                for ends in (pair, pair[::-1]):
                    threading.Thread(target=self._copy, args=ends, daemon=True).start()

    def _copy(self, source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 16):
                if source not in self.forgotten:
                    target.sendall(data)
        if source not in self.forgotten:
            with suppress(OSError):
                target.shutdown(socket.SHUT_RDWR)


@pytest.fixture(scope="module")
def nat() -> Iterator[Nat]:
    yield (relay := Nat())
    for each in (relay.listener, *relay.sockets):
        each.close()


@pytest.fixture(scope="module")
def federation(forks: None, nat: Nat, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Federation]:
    federation = provision(make_world(tmp_path_factory.mktemp("world")), (SITE,))
    kit = federation.kits[SITE]
    threading.Thread(target=nat.relay_to, args=(kit.server_address(),), daemon=True).start()
    file = kit.folder / "startup" / kit.startup_file_name
    startup = json.loads(file.read_bytes())
    startup["servers"][0]["service"]["target"] = f"localhost:{nat.listener.getsockname()[1]}"
    file.write_text(json.dumps(startup))
    try:
        federation.start("server")
        until(federation.server_listens, TIMEOUT_S, "the server")
        federation.start(SITE)
        until(federation.all_sites_connected, TIMEOUT_S, "the site")
        yield federation
    finally:
        federation.stop()


def read_state(federation: Federation) -> ConnectionState:
    return ConnectionState.model_validate_json(
        (federation.kits[SITE].workspace / CONNECTION_FILE).read_bytes()
    )


def is_listed_as_connected(federation: Federation) -> bool:
    return probe_server(federation.admin)[1].sites.get(SITE) is not None


def test_only_the_node_learns_which_sites_are_connected(federation: Federation) -> None:
    assert is_listed_as_connected(federation)
    assert probe_server(federation.kits[SITE])[1].sites == {}


def test_other_message_format_is_refused(federation: Federation) -> None:
    with pytest.raises(ConnectionFailedError, match=r"0\.0\.7") as raised:
        connect_to_server(federation.kits[SITE], ClientGreeting(purpose="main", version="0.0.7"))
    assert raised.value.code == "incompatible_version"


@pytest.mark.parametrize(("entry", "code"), [({}, "not_a_member"), ({SITE: "00" * 32}, "key_replaced")])
def test_valid_certificate_without_membership_is_disconnected(
    federation: Federation, entry: dict[str, str], code: str
) -> None:
    folder, kit = find_members_folder(federation.kits["server"].folder), federation.kits[SITE]
    with edit_members(folder) as members:
        key = members.pop(SITE)
        members |= entry
    try:
        until(lambda: read_state(federation).code == code, TIMEOUT_S, "the refusal")
        assert not is_listed_as_connected(federation)
        # Skipping the greeting does not help.
        context = ssl.create_default_context(cafile=kit.root_certificate_file)
        context.load_cert_chain(kit.certificate_file, kit.key_file)
        plain = socket.create_connection(kit.server_address(), TIMEOUT_S)
        with context.wrap_socket(plain, server_hostname="localhost") as connection:
            assert connection.recv(1) == b""
    finally:
        with edit_members(folder) as members:
            members[SITE] = key
    until(lambda: is_listed_as_connected(federation), TIMEOUT_S, "the site to return")


def test_round_finishes_although_the_nat_drops_all_connections(
    federation: Federation, nat: Nat, tmp_path: Path
) -> None:
    network = str(federation.network_file("deployed.json"))
    for purpose in ("before", "after"):
        done = run(*federation.world.job("train", tmp_path, "--purpose", purpose, "--network", network))
        assert (done.returncode, done.stderr) == (0, "")
        nat.forgotten.update(nat.sockets)
    # Now the site cannot reconnect, so the server must notice the silence by itself.
    nat.listener.shutdown(socket.SHUT_RDWR)
    until(lambda: not is_listed_as_connected(federation), TIMEOUT_S, "the server to notice")
    until(lambda: read_state(federation).code == "unreachable", TIMEOUT_S, "the site to notice")
