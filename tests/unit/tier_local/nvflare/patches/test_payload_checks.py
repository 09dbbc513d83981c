"""Tests for what a hostile payload can cause while it is decoded, before any filter sees it."""

import cProfile
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgpack  # type: ignore[import-untyped]
import pytest
from nvflare.apis.analytix import LogWriterName
from nvflare.apis.client import Client
from nvflare.apis.dxo import DXO, DataKind
from nvflare.apis.fl_context import FLContext
from nvflare.apis.shareable import Shareable
from nvflare.fuel.f3.comm_error import CommError
from nvflare.fuel.f3.drivers.connector_info import Mode
from nvflare.fuel.f3.endpoint import Endpoint
from nvflare.fuel.f3.sfm.conn_manager import ConnManager
from nvflare.fuel.f3.sfm.prefix import PREFIX_LEN, Prefix
from nvflare.fuel.f3.sfm.sfm_conn import SfmConnection
from nvflare.fuel.f3.stats_pool import CounterPool, HistPool
from nvflare.fuel.utils import fobs
from nvflare.fuel.utils.class_loader import get_class_name
from nvflare.fuel.utils.fobs import fobs as fobs_module
from nvflare.fuel.utils.fobs.datum import Datum
from nvflare.private.fed.utils.fed_utils import fobs_initialize

from tests.support.hostile_hospital import echoed_file, encode_as_dataclass, repeated_cookie
from tests.support.nvflare_patches import restore_nvflare
from tier_local.nvflare.patches.filtered_cell import _set_minimal_client_props
from tier_local.nvflare.patches.inbound_limiter import (
    MAX_HANDSHAKE_BYTES,
    MAX_NAME_CHARACTERS,
    disable_statistics,
    restrict_handshakes,
)
from tier_local.nvflare.patches.payload_checks import (
    FileInMessageError,
    reject_file_references,
    resolve_datums_once,
    restrict_decodable_types,
)


@pytest.fixture
def no_files(monkeypatch: pytest.MonkeyPatch) -> None:
    fobs_initialize()
    restore_nvflare(monkeypatch)
    reject_file_references()


@pytest.mark.usefixtures("no_files")
def test_message_that_references_a_local_file_is_rejected(tmp_path: Path) -> None:
    """The receiver would send the file back in its reply."""
    secret = tmp_path / "server.key"
    secret.write_text("secret")
    with pytest.raises(FileInMessageError):
        fobs.loads(echoed_file(str(secret)))
    with pytest.raises(FileInMessageError):
        fobs.loads(fobs.dumps({"file": Datum.file_datum(str(secret))}))
    large = {"text": "x" * 2000, "bytes": b"x" * 2000}
    assert fobs.loads(fobs.dumps(large, max_value_size=1024)) == large


@pytest.mark.usefixtures("no_files")
def test_externalised_value_may_be_referenced_only_once() -> None:
    resolve_datums_once()
    assert fobs.loads(repeated_cookie(b"x" * 9, 1)).get_cookie("many") == [b"x" * 9]
    with pytest.raises(KeyError):
        fobs.loads(repeated_cookie(b"x" * 9, 2))
    large = {
        "text": "x" * 2000,
        "deeper": DXO(DataKind.METRICS, data={"bytes": [b"x" * 2000]}).to_shareable(),
    }
    assert fobs.loads(fobs.dumps(large, max_value_size=1024)) == large


@pytest.mark.usefixtures("no_files")
def test_nested_values_are_not_scanned_repeatedly() -> None:
    """Otherwise a message of a few megabytes keeps the server busy for minutes."""
    resolve_datums_once()
    deep: Any = [0] * 20_000
    for _ in range(100):
        deep = Shareable({"in": deep})
    data = fobs.dumps(deep)
    with cProfile.Profile() as profile:
        assert fobs.loads(data) == deep
    # A scan at each of the 100 levels would make millions of calls.
    assert sum(entry.callcount for entry in profile.getstats()) < 500_000


def test_message_cannot_register_a_serializer(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the first sender could stop the server from serialising tasks for all sites."""
    fobs_initialize()
    restore_nvflare(monkeypatch)
    monkeypatch.delitem(fobs_module._decomposers, get_class_name(DataKind), raising=False)
    restrict_decodable_types()
    for kind in (DataKind, LogWriterName):
        with pytest.raises((TypeError, ValueError)):
            fobs.loads(encode_as_dataclass(kind))
    assert get_class_name(LogWriterName) not in fobs_module._decomposers
    task = DXO(DataKind.METRICS, data={}).to_shareable()
    assert fobs.loads(fobs.dumps(task)) == task


@pytest.fixture
def manager(monkeypatch: pytest.MonkeyPatch) -> Iterator[ConnManager]:
    restore_nvflare(monkeypatch)
    restrict_handshakes()
    found = ConnManager(Endpoint("server"))
    yield found
    found.conn_mgr_executor.shutdown()
    found.frame_mgr_executor.shutdown()


def connection(manager: ConnManager, number: int) -> Any:
    connector = SimpleNamespace(params={"scheme": "tcp", "secure": True}, mode=Mode.PASSIVE)
    end = SimpleNamespace(
        name=f"C{number}",
        connector=connector,
        get_conn_properties=lambda: {"peer_cn": "one"},
        close=lambda: None,
    )
    manager.sfm_conns[end.name] = SfmConnection(end, manager.local_endpoint)
    return manager.sfm_conns[end.name]


def test_connection_keeps_one_endpoint_name_until_it_closes(manager: ConnManager) -> None:
    first = connection(manager, 1)
    manager.update_endpoint(first, {"endpoint_name": "one", "more": bytes(1000)})
    assert manager.find_endpoint("one").properties == {}
    for name in ("one.J", "one", "x" * (MAX_NAME_CHARACTERS + 1), None):
        with pytest.raises(CommError):
            manager.update_endpoint(first, {"endpoint_name": name})
    second = connection(manager, 2)
    manager.update_endpoint(second, {"endpoint_name": "one"})
    manager.close_connection(first.conn)
    assert list(manager.sfm_endpoints) == ["one"]
    manager.close_connection(second.conn)
    assert manager.sfm_endpoints == {}


def test_connection_greeting_has_a_size_limit(manager: ConnManager) -> None:
    """It is decoded before it is checked, and can expand seventyfold."""
    for size_bytes, is_read in ((100, True), (MAX_HANDSHAKE_BYTES, False)):
        greeting = msgpack.packb({"endpoint_name": "one", "more": bytes(size_bytes)})
        prefix = Prefix(length=PREFIX_LEN + len(greeting))
        with nullcontext() if is_read else pytest.raises(CommError):
            manager.get_dict_payload(prefix, bytes(PREFIX_LEN) + greeting)


def test_statistics_keyed_by_untrusted_strings_are_disabled(monkeypatch: pytest.MonkeyPatch) -> None:
    restore_nvflare(monkeypatch)
    disable_statistics()
    times, counts = HistPool("times", "", [1, 2], "s"), CounterPool("counts", "", ["n"])
    times.record_value(category="words", value=1.0)
    counts.increment(category="words", counter_name="n")
    assert (times.cat_bins, counts.cat_counters) == ({}, {})


def test_site_cannot_choose_its_place_in_the_hierarchy() -> None:
    """NVFlare's job processes exit at all sites if two sites claim the same place."""
    peer_context, context = FLContext(), FLContext()
    peer_context.set_public_props({"__fqsn__": "two", "__is_leaf__": False})
    context.set_peer_context(peer_context)
    site = Client("one", "T")
    _set_minimal_client_props(site, "one", context)
    assert site.to_dict() == {"name": "one"}
