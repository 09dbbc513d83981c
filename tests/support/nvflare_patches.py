"""Restores NVFlare after tests that apply the patches in-process."""

import logging

import pytest
from nvflare.fuel.f3.cellnet import cell as cell_module
from nvflare.fuel.f3.drivers import socket_conn, tcp_driver
from nvflare.fuel.f3.sfm.conn_manager import ConnManager
from nvflare.fuel.f3.stats_pool import CounterPool, HistPool
from nvflare.fuel.f3.streaming.byte_streamer import TxTask
from nvflare.fuel.sec.audit import Auditor
from nvflare.fuel.utils.fobs import fobs, lobs
from nvflare.fuel.utils.fobs.decomposer import Internalizer
from nvflare.private.fed.server.client_manager import ClientManager

from tier_local.nvflare.listener import QueuedConnection

_CHANGED = (
    *((cell_module, name) for name in ("CoreCell", "_is_server_job_cell")),
    *((socket_conn, name) for name in ("MAX_FRAME_SIZE", "SocketConnection")),
    *(
        (ConnManager, name)
        for name in ("process_frame", "get_dict_payload", "update_endpoint", "close_connection")
    ),
    (logging, "_logRecordFactory"),
    (tcp_driver, "TcpStreamServer"),
    (TxTask, "remove_task"),
    (cell_module.Adapter, "call"),
    *((Auditor, name) for name in ("add_event", "add_job_event")),
    (cell_module.Cell, "_register_request_cb"),
    (QueuedConnection, "server"),
    (ClientManager, "_set_client_props"),
    (HistPool, "record_value"),
    (CounterPool, "increment"),
    (lobs, "get_datum_dir"),
    (fobs, "_type_name_whitelist"),
    (Internalizer, "internalize"),
)


def restore_nvflare(monkeypatch: pytest.MonkeyPatch) -> None:
    """Register everything that ``apply_patches`` changes, so that it is restored after the test."""
    for holder, name in _CHANGED:
        monkeypatch.setattr(holder, name, getattr(holder, name))
    for name, decomposer in list(fobs._decomposers.items()):
        monkeypatch.setitem(fobs._decomposers, name, decomposer)
    # Without the patches this is an instance attribute.
    monkeypatch.setattr(cell_module.Cell, "decode_pass_through_channels", None, raising=False)
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.setenv(name, "")
