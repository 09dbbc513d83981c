"""Authentication and encoding between a site, its supervisor and its workers."""

import itertools
import json
import socket
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from collegium.common.system.sandbox import loopback_ports
from tier_local.common import wire
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.nvflare.runners.environment import build_federation_environment
from tier_local.site.policy.schema import ResourceLimits
from tier_local.site.workers import group
from tier_local.site.workers.agent import Ticket, WorkerPlan
from tier_local.site.workers.launcher import LAUNCHER_VARIABLE, launch, serve_launches
from tier_local.site.workers.settings import WorkerSettings

CREDENTIAL = wire.create_credential()


def deliver(value: object, credential: str | None) -> Any:
    """Send a value as a worker with this credential, or with none, and return what the site receives."""

    def send(address: tuple[str, int]) -> None:
        plain = socket.create_connection(address, 60)
        if credential is None:
            context = ssl.create_default_context(cadata=CREDENTIAL)
            context.check_hostname = False
            connection = context.wrap_socket(plain)
        else:
            connection = wire.wrap_socket(plain, credential, server_side=False)
        with connection:
            wire.send(connection, value)
            connection.recv(1)

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        pool.submit(send, listener.getsockname())
        with wire.wrap_socket(listener.accept()[0], CREDENTIAL, server_side=True) as connection:
            return wire.receive(connection)


def test_values_arrive_unchanged() -> None:
    large = np.arange(600_000, dtype=np.float32).reshape(3, -1).T
    value = {
        "arrays": [large, np.zeros((0, 2)), np.array(True)],
        "others": [None, np.nan, "é", np.int64(3), {}],
    }
    np.testing.assert_equal(deliver(value, CREDENTIAL), value)


@pytest.mark.parametrize("credential", [None, wire.create_credential()], ids=["none", "other"])
def test_peer_without_the_credential_is_refused(credential: str | None) -> None:
    with pytest.raises((ssl.SSLError, ConnectionError)):
        deliver("hello", credential)


def test_array_of_objects_is_refused() -> None:
    header, (ours, theirs) = json.dumps(["array", "O", [1], 8]).encode(), socket.socketpair()
    with ours, theirs:
        theirs.sendall(len(header).to_bytes(4) + header + bytes(8))
        with pytest.raises(ValueError, match=r"(?i)object"):
            wire.receive(ours)


@pytest.mark.parametrize("freezes_while", ["sending", "receiving"])
def test_a_call_is_cancelled_although_a_worker_froze_within_a_message(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, freezes_while: str
) -> None:
    # Larger than any socket buffer, so the site is in the middle of the message when the worker freezes.
    large, frozen, finished = np.zeros(1 << 26, np.uint8), threading.Event(), threading.Event()
    checks_since_frozen = itertools.count()

    def work(ticket: Ticket, output: socket.socket) -> None:
        with output, wire.wrap_socket(ticket.connect(), ticket.credential, server_side=False) as site:
            wire.send(site, ["host", "machine", 0])
            for _ in ("start", "join"):
                wire.receive(site)
                wire.send(site, ["result", {"device": "cpu", "device_type": "cpu", "store_address": None}])
            if freezes_while == "sending":
                wire.receive(site)
                site.sendall(b"".join(wire.encode(["result", large]))[:-1])
            frozen.set()
            finished.wait(120)

    def launch_thread(_plan: WorkerPlan, ticket: Ticket) -> socket.socket:
        ours, theirs = socket.socketpair()
        pool.submit(work, ticket, theirs)
        return ours

    def check_cancelled() -> None:
        # The first checks come between the chunks that still fit into the buffers.
        if frozen.is_set() and next(checks_since_frozen) >= (0 if freezes_while == "sending" else 16):
            finished.set()
            raise PolicyRefusalError(Rule.PAUSED, "stop")

    monkeypatch.setattr(group, "launch", launch_thread)
    monkeypatch.setattr(group, "_POLL_SECONDS", 0.02)
    plan = WorkerPlan(settings=WorkerSettings(), device="cpu", threads=1, model_cache=tmp_path)
    limits = ResourceLimits(max_memory_bytes=None, gpu_memory_fraction=1.0)
    with ThreadPoolExecutor() as pool:
        workers = group.WorkerGroup(plan, limits, lambda: None)
        with pytest.raises(PolicyRefusalError):
            workers.call("with_adapter", {"tensors": large}, check_cancelled)


@pytest.mark.parametrize(("has_token", "is_own_port"), [(True, True), (False, True), (True, False)])
def test_supervisor_runs_only_its_own_command_and_only_for_its_site(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_token: bool, is_own_port: bool
) -> None:
    def build_plan(name: str) -> WorkerPlan:
        command = "sh", "-c", f"touch {tmp_path / name}"
        settings = WorkerSettings(hosts=("gpu-1",), ssh_command=command, site_address="127.0.0.1")
        return WorkerPlan(settings=settings, device="cpu", threads=1, model_cache=tmp_path)

    with serve_launches(build_plan("fixed")) as environment:
        address = environment[LAUNCHER_VARIABLE]
        monkeypatch.setenv(LAUNCHER_VARIABLE, address if has_token else address[:-1] + "x")
        ticket = Ticket(port=loopback_ports()[0] if is_own_port else 5432, credential="")
        with launch(build_plan("chosen"), ticket) as output, suppress(ConnectionError):
            output.recv(1)
    assert [file.name for file in tmp_path.iterdir()] == ["fixed"] * (has_token and is_own_port)


def test_site_inherits_only_listed_variables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    listed = {"CUDA_VISIBLE_DEVICES"}
    for name in (
        *listed,
        "https_proxy",
        "SLURM_JWT",
        "COLLEGIUM_SOURCE_URL",
        "NVIDIA_API_KEY",
        "PATHOLOGY_PASSWORD",
    ):
        monkeypatch.setenv(name, "planted")
    environment = build_federation_environment(1, tmp_path)
    assert {name for name, value in environment.items() if value == "planted"} == listed
