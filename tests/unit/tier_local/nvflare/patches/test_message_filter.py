"""Tests for the message filter, which trusts the sender's certificate and not message headers."""

import logging
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from nvflare.fuel.f3.cellnet import cell as cell_module
from nvflare.fuel.f3.cellnet.core_cell import CellAgent, CoreCell
from nvflare.fuel.f3.cellnet.defs import ReturnCode
from nvflare.fuel.f3.endpoint import Endpoint
from nvflare.fuel.f3.message import Message
from nvflare.fuel.f3.streaming.byte_streamer import ByteStreamer
from nvflare.fuel.sec.audit import Auditor
from nvflare.private import admin_defs
from nvflare.private.defs import new_cell_message

from tests.support.hostile_hospital import known_messages
from tests.support.nvflare_patches import restore_nvflare
from tier_local.nvflare.patches.filtered_cell import apply_patches
from tier_local.nvflare.patches.message_filter import FederationNames, MessageRefusedError, check_message
from tier_local.nvflare.patches.message_rules import is_listed, render_markdown
from tier_local.nvflare.provisioning.kit import Kit, KitRole

SERVER = FederationNames(own="flare.example", server="flare.example")
SITE = FederationNames(own="two", server="flare.example")


def message(origin: str, destination: str, channel: str, topic: str, **more: Any) -> Message:
    """Return a message with NVFlare's headers: ``cn__…``, and ``sm__…`` for streamed messages."""
    headers = {"origin": origin, "destination": destination, "channel": channel, "topic": topic}
    return Message({f"cn__{name}": value for name, value in headers.items()} | {"cn__msg_type": "req"} | more)


def streamed_message(origin: str, destination: str, channel: str, topic: str, **more: Any) -> Message:
    carried = {"sm__ch": channel, "sm__tp": topic}
    return message(origin, destination, "sm__STREAM", "sm__DATA", **carried, **more)


def bounce(origin: str, sent: Message) -> Message:
    """Return NVFlare's notification that a message could not be delivered."""
    sender = sent.get_header("cn__origin")
    back = {"origin": origin, "destination": sender, "msg_type": "return", "original_headers": sent.headers}
    return Message({f"cn__{name}": value for name, value in back.items()})


def bounce_as_reply() -> Message:
    back = bounce("one", message("server", "one", "admin", "admin"))
    back.payload = b"a reply"
    return back


def goodbye_as_reply(payload: bytes | None) -> Message:
    back = message("one", "server", "cellnet.channel", "bye", cn__msg_type="reply")
    back.payload = payload
    return back


PASS = {
    "a site replies to a goodbye": (SERVER, "server", "one", "one", goodbye_as_reply(None)),
    "a site signs in": (SERVER, "server", "one", "one", message("one", "server", "task", "register")),
    "a site's job asks for work, by the server": (
        *(SERVER, "server", "one.J", "one"),
        streamed_message("one.J", "server.J", "server_command", "get_task", client_name="one"),
    ),
    "the server's job gets it from its parent": (
        *(SERVER, "server.J", "server", "flare.example"),
        streamed_message("one.J", "server.J", "server_command", "get_task", client_name="one"),
    ),
    "the server's job replies in chunks": (
        *(SITE, "two.J", "server", "flare.example"),
        streamed_message("server.J", "two.J", "return_only", "server_command:get_task"),
    ),
    "the server sends an admin command": (
        *(SITE, "two", "server", "flare.example"),
        message("server", "two", "admin", "admin"),
    ),
    "the site replies to it": (
        *(SERVER, "server", "two", "two"),
        message("two", "server", "admin", "admin", cn__msg_type="reply"),
    ),
    "the site's own job says how far it is": (
        *(SITE, "two", "two.J", "two"),
        message("two.J", "two", "admin", "train.notify_job_status"),
    ),
    "the network's node gives a command": (
        *(SERVER, "server", "_admin_1", "node@example"),
        streamed_message("_admin_1", "server", "hci_channel", "command"),
    ),
    "the server could not deliver a request": (
        *(SITE, "two.J", "server", "flare.example"),
        bounce("server", streamed_message("two.J", "server.J", "server_command", "get_task")),
    ),
    "nor could the site, for its own job": (
        *(SITE, "two.J", "two", "two"),
        bounce("two", streamed_message("two.J", "server.J", "server_command", "get_task")),
    ),
    "a site's job gives up its message": (
        *(SERVER, "server", "one.J", "one"),
        message("one.J", "server.J", "sm__STREAM", "sm__DATA", sm__id=7, sm__em="the server is away"),
    ),
    "nor a chunk of it": (
        *(SITE, "two.J", "two", "two"),
        message("two", "two.J", "sm__STREAM", "sm__ERROR", sm__id=7, sm__fd="server.J"),
    ),
}


@pytest.mark.parametrize("case", PASS)
def test_messages_needed_for_a_round_pass(case: str) -> None:
    check_message(*PASS[case])


FROM_ONE = (SERVER, "server", "one", "one")
FROM_THE_SERVER = (SITE, "two", "server", "flare.example")
ADMIN_COMMAND = ("admin", "admin")
REFUSED = {
    "a site commands another via the server": (*FROM_ONE, message("one", "two", *ADMIN_COMMAND)),
    "a site says to be the server": (*FROM_ONE, message("server", "two", *ADMIN_COMMAND)),
    "a site says to be another": (*FROM_ONE, message("two", "server", "task", "quit")),
    "a site signs as another": (*FROM_ONE, message("one", "server", "task", "quit", client_name="two")),
    "a site says to be another's job": (
        *FROM_ONE,
        streamed_message("two.J", "server.J", "server_command", "submit_update"),
    ),
    "a site connects as the server's job": (
        *(SERVER, "server", "server.J", "one"),
        message("server.J", "server", "server_parent_listener", "get_clients"),
    ),
    "a site connects as a node": (
        *(SERVER, "server", "_admin_1", "one"),
        streamed_message("_admin_1", "server", "hci_channel", "command"),
    ),
    "a node speaks for another": (
        *(SERVER, "server", "_admin_1", "node@example"),
        streamed_message("_admin_2", "server", "hci_channel", "command"),
    ),
    "a site asks for the others' tokens": (
        *FROM_ONE,
        message("one", "server", "server_parent_listener", "get_clients"),
    ),
    "a site ends the server's job": (*FROM_ONE, message("one.J", "server.J", "server_command", "abort")),
    "a site's job asks in another job": (
        *FROM_ONE,
        streamed_message("one.J", "server.K", "server_command", "get_task"),
    ),
    "a site replies for another": (*FROM_ONE, message("two", "server", *ADMIN_COMMAND, cn__msg_type="reply")),
    "a site says to the server's job that another's is away": (
        *FROM_ONE,
        message("one", "server.J", "sm__STREAM", "sm__ERROR", sm__id=7, sm__fd="two.J"),
    ),
    "a site returns what another was sent": (
        *FROM_ONE,
        bounce("one", message("server", "two", *ADMIN_COMMAND)),
    ),
    "a site replies to a command as if it were a goodbye": (
        *FROM_ONE,
        goodbye_as_reply(b"a reply"),
    ),
    "a site replies to a command by bouncing it": (*FROM_ONE, bounce_as_reply()),
    "many messages in one": (*FROM_ONE, message("one", "server", "cellnet.channel", "bulk")),
    "a message wants to be called back": (
        *FROM_ONE,
        message("one", "server", "task", "heart_beat", cn__conn_url="tcp://elsewhere:1"),
    ),
    "another site connects to a site": (SITE, "two", "one", "one", message("one", "two", *ADMIN_COMMAND)),
    "another site connects as the server": (
        SITE,
        "two",
        "server",
        "one",
        message("server", "two", *ADMIN_COMMAND),
    ),
    "a client without a certificate": (SITE, "two", "two.J", None, message("two.J", "two", *ADMIN_COMMAND)),
    "the server relays another site's command": (*FROM_THE_SERVER, message("one", "two", *ADMIN_COMMAND)),
    "the server looks into connections": (
        *FROM_THE_SERVER,
        message("server", "two", "_net_manager", "stop_cell"),
    ),
    "what nobody has judged": (*FROM_THE_SERVER, message("server", "two", "new_channel", "new_topic")),
    "a nested stream": (*FROM_ONE, streamed_message("one.J", "server.J", "sm__STREAM", "sm__DATA")),
    "a cell deeper than any here": (*FROM_ONE, message("one.J.K", "server", "task", "heart_beat")),
    "a message without a sender": (*FROM_ONE, Message({"cn__destination": "server"})),
}


@pytest.mark.parametrize("case", REFUSED)
def test_forbidden_messages_are_rejected(case: str) -> None:
    with pytest.raises(MessageRefusedError):
        check_message(*REFUSED[case])


def test_site_cannot_abort_a_stream_to_another_site(monkeypatch: pytest.MonkeyPatch) -> None:
    """NVFlare's stream IDs are sequential, so a site can guess those of other sites."""
    monkeypatch.setattr(ByteStreamer, "tx_task_map", {7: SimpleNamespace(target="two.J")})
    abort_headers = {"sm__id": 7, "sm__em": "too large"}
    own = message("two.J", "server.J", "sm__STREAM", "sm__ACK", **abort_headers)
    check_message(SERVER, "server.J", "server", SERVER.own, own)
    for origin, more in (("one.J", {}), ("one.J", {"sm__fd": "two.J"})):
        forged = message(origin, "server.J", "sm__STREAM", "sm__ACK", **abort_headers, **more)
        with pytest.raises(MessageRefusedError):
            check_message(SERVER, "server.J", "server", SERVER.own, forged)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CoreCell]:
    """A site's unconnected cell with the message filter installed."""
    with pytest.MonkeyPatch.context() as patch:
        restore_nvflare(patch)
        patch.setattr(Kit, "server_name", SITE.server)
        apply_patches(Kit(tmp_path_factory.mktemp("kit"), KitRole.SITE, SITE.own))
        yield cell_module.CoreCell(SITE.own, "tcp://localhost:1", secure=False, credentials={})
    CoreCell.ALL_CELLS.pop(SITE.own)


@pytest.mark.usefixtures("site")
def test_job_messages_to_their_own_site_are_not_routed_via_the_server() -> None:
    """A job process may connect to the server first; NVFlare retries until the site receives it."""
    notice = message("three.J", "three", "admin", "train.notify_job_status")
    job = cell_module.CoreCell("three.J", "tcp://localhost:1", secure=False, credentials={})
    try:
        job.agents["server"] = CellAgent("server", Endpoint("server"))
        assert job._find_endpoint("three", notice) == (ReturnCode.TARGET_UNREACHABLE, None)
        assert job._find_endpoint("server", notice)[1].name == "server"
        job.agents["three"] = CellAgent("three", Endpoint("three"))
        assert job._find_endpoint("three", notice)[1].name == "three"
    finally:
        CoreCell.ALL_CELLS.pop("three.J")


@pytest.mark.parametrize(
    ("command", "taken"),
    [
        *(("train.check_status", True), ("sys.shell", False), ("train.shutdown", False)),
        # A foreign job never reaches NVFlare.
        *(("sys.new_order", False), ("train.deploy", False)),
    ],
)
def test_site_accepts_only_allowlisted_admin_commands(site: Any, command: str, taken: bool) -> None:
    """The command is read from the message body, whatever the headers say."""
    site.register_request_cb("admin", "*", lambda _request: "done")
    request = message("server", SITE.own, "admin", "train.start_job")
    request.payload = admin_defs.Message(topic=command, body="")
    reply = site.req_reg.find("admin", "admin").cb(request)
    assert (reply == "done") is taken


def test_admin_command_errors_stay_in_the_site_log(site: Any, caplog: pytest.LogCaptureFixture) -> None:
    """By racing commands, a server could learn the names of a hospital's folders."""
    replies = [
        admin_defs.Message("reply", "NVFLARE_ERROR: /srv/oncology/kit/run/1/meta.json is missing"),
        admin_defs.error_reply("exception_occurred: /srv/oncology"),
        admin_defs.Message("reply", "OK"),
    ]
    site.register_request_cb("admin", "*", lambda _request: new_cell_message({}, replies.pop(0)))
    request = message("server", SITE.own, "admin", "admin")
    request.payload = admin_defs.Message(topic="train.check_status", body="")
    bodies = [site.req_reg.find("admin", "admin").cb(request).payload.body for _ in range(3)]
    why = bodies[1]
    assert "local log" in why
    assert "oncology" not in why
    assert bodies == [f"NVFLARE_ERROR: {why}", why, "OK"]
    assert caplog.text.count("/srv/oncology") == 2


@pytest.mark.usefixtures("site")
def test_audit_event_is_one_short_line(tmp_path: Path) -> None:
    """The server controls the user name of a command and the event ID of a task."""
    file = tmp_path / "audit.log"
    auditor = Auditor(str(file))
    forged = "server]\n[E:1][U:admin][A:nothing happened" + "x" * 100_000
    auditor.add_event(user=forged, action="train.check_status", ref=forged)
    auditor.add_job_event("J", "", forged, forged, ref=forged)
    auditor.close()
    lines = file.read_text().splitlines()
    assert len(lines) == 2
    assert max(map(len, lines)) < 2_000


@pytest.mark.parametrize(("origin", "is_heard"), [("server", True), ("server.J", False)])
def test_only_the_addressee_of_a_request_can_reply(site: Any, origin: str, is_heard: bool) -> None:
    """Otherwise anyone who knows the request ID could reply."""
    heard: list[Message] = []
    site.update_fobs_context({"cell": SimpleNamespace(requests_dict={"Q": SimpleNamespace(target="server")})})
    site.register_request_cb("sm__STREAM", "sm__DATA", heard.append)
    connection = SimpleNamespace(get_conn_properties=lambda: {"peer_cn": SITE.server})
    reply = streamed_message(origin, SITE.own, "return_only", "task:heart_beat", sm__ri="Q")
    site.process_message(SimpleNamespace(name="server"), connection, 1, reply)
    assert bool(heard) is is_heard


def test_a_site_that_cannot_take_part_does_not_end_the_job(site: Any) -> None:
    """NVFlare aborts a job if one site's reply is an error or malformed."""
    reply = message("one", "server", "admin", "admin")
    without_headers, without_body = admin_defs.ok_reply(), admin_defs.ok_reply()
    without_headers.headers = None
    for nonsense in (7, b"", None, without_headers):
        reply.payload = nonsense
        site.sanitize_admin_reply(reply)
        assert reply.payload is None
    reply.payload = admin_defs.Message(topic="reply", body="NVFLARE_ERROR: no room")
    site.sanitize_admin_reply(reply)
    assert site.failed_site_cells == {"one"}
    del without_body.body
    for incomplete in (without_body, admin_defs.error_reply("x" * 100_000)):
        reply.payload = incomplete
        site.sanitize_admin_reply(reply)
        assert len(str(reply.payload.body)) <= 1000


def test_unlisted_handler_logs_a_warning(site: Any, caplog: pytest.LogCaptureFixture) -> None:
    site.register_request_cb("admin", "*", print)
    assert caplog.messages == []
    site.register_request_cb("new_channel", "new_topic", print)
    with caplog.at_level(logging.WARNING):
        assert ["new_channel:new_topic" in line for line in caplog.messages] == [True]


def test_every_message_kind_of_the_installed_nvflare_is_listed() -> None:
    assert {kind for kind in known_messages() if not is_listed(*kind)} == set()


def test_reference_page_is_current() -> None:
    assert Path("docs/reference/nvflare-messages.md").read_text() == render_markdown(), (
        "`make generate` writes it again"
    )
