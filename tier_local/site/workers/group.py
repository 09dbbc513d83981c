"""The site's end of its workers: starts them, calls them all at once, and detects their failure."""

import logging
import select
import socket
import ssl
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from collegium.common.system.relay import listen_on_loopback
from tier_local.common import wire
from tier_local.common.devices import DeviceType
from tier_local.common.errors import InvalidInputError, PluginError, PolicyRefusalError, WorkerError
from tier_local.common.rules import Rule
from tier_local.site.policy.resources import require_gpu_permission
from tier_local.site.policy.schema import ResourceLimits
from tier_local.site.workers.agent import Ticket, WorkerPlan
from tier_local.site.workers.launcher import launch

_POLL_SECONDS = 0.5
_HANDSHAKE_SECONDS = 10.0
_TRANSFER_SECONDS = 60.0
"""How long a message that has begun may stall."""
_STOP_SECONDS = 20.0
_KEPT_OUTPUT_BYTES = 1500
_log = logging.getLogger(__name__)


class WorkerGroup:
    """A site's running workers, joined in one `torch.distributed` process group.

    Any error during a call stops all of them, because they may be waiting for each other.

    Args:
        plan: The hospital's settings.
        limits: The policy's limits, which apply to each worker.
        check_cancelled: Called at least twice a second while waiting, as in Slurm's queue. May raise.

    Attributes:
        device_type: The kind of device on which the workers compute.
        description: Each worker's machine and device.

    Raises:
        PolicyRefusalError: The workers did not start, or cannot use their GPUs.
    """

    def __init__(self, plan: WorkerPlan, limits: ResourceLimits, check_cancelled: Callable[[], None]) -> None:
        self._settings = plan.settings
        self._launch: socket.socket | None = None
        self._workers: dict[ssl.SSLSocket, str] = {}
        self._output = b""
        require_gpu_permission(plan.device, limits)
        try:
            with self._closing_on_error():
                machines = self._connect(plan, check_cancelled)
            self._started_s = time.monotonic()
            arguments = {"machines": machines, "limits": limits.model_dump_json()}
            replies = self.call("start", arguments, check_cancelled)
            self.call("join", {"store_address": replies[0]["store_address"]}, check_cancelled)
        except WorkerError as error:
            # A refusal reaches the network even if the policy shares no error messages.
            raise PolicyRefusalError(Rule.WORKERS, f"the workers did not start: {error}") from error
        self.device_type: DeviceType = replies[0]["device_type"]
        self.description = ", ".join(
            f"{reply['device']} ({name})" for reply, name in zip(replies, self._workers.values(), strict=True)
        )

    def is_usable(self) -> bool:
        """Return whether all workers are alive, and their Slurm job has at least half of its time left."""
        slurm = self._settings.slurm
        if slurm is not None and time.monotonic() - self._started_s > 60 * slurm.time_limit_minutes / 2:
            return False
        # Idle workers send nothing, so a readable connection is a closed one.
        return bool(self._workers) and not _wait_readable(list(self._workers), 0)

    def call(
        self,
        method: str,
        arguments: Mapping[str, object],
        check_cancelled: Callable[[], None],
        **callbacks: Callable[..., object],
    ) -> list[Any]:
        """Call a method of `rank.Worker` in every worker, and return the results in the order of the ranks.

        Args:
            method: The method's name.
            arguments: Its keyword arguments.
            check_cancelled: Called at least twice a second while waiting. May raise.
            **callbacks: Handlers for the events that the workers send meanwhile, by name. A result other than
                None is sent back.

        Raises:
            WorkerError: A worker failed, died or timed out.
            PolicyRefusalError: A worker reached a memory limit, or cannot use its GPU.
            InvalidInputError: The task does not fit the model.
        """
        results: dict[socket.socket, Any] = {}
        with self._closing_on_error():
            for chunk in wire.encode([method, arguments]):
                check_cancelled()
                for worker in self._workers:
                    with self._transfer(worker, check_cancelled) as stream:
                        stream.sendall(chunk)
            while len(results) < self._settings.world_size:
                worker = self._wait(list(self._workers), self._settings.timeout_seconds, check_cancelled)
                with self._transfer(worker, check_cancelled) as stream:
                    message = wire.receive(stream)
                match message:
                    case ["result", result]:
                        results[worker] = result
                    case ["refusal", rule, detail]:
                        raise PolicyRefusalError(Rule(rule), f"{self._workers[worker]}: {detail}")
                    case ["invalid", detail]:
                        raise InvalidInputError(detail)
                    case ["plugin", detail]:
                        raise PluginError(detail)
                    case ["failure", detail]:
                        raise WorkerError(f"{self._workers[worker]}: {detail}")
                    case [event, *values]:
                        if (response := callbacks[event](*values)) is not None:
                            with self._transfer(worker, check_cancelled) as stream:
                                wire.send(stream, response)
        return [results[worker] for worker in self._workers]

    def close(self) -> None:
        """Stop the workers, and wait until their memory or their Slurm job is released. Idempotent."""
        while self._workers:
            self._workers.popitem()[0].close()
        if self._launch is not None:
            with self._launch, suppress(OSError):
                self._launch.shutdown(socket.SHUT_WR)
                self._launch.settimeout(_STOP_SECONDS)
                while self._read_output():
                    pass
            self._launch = None

    def _connect(self, plan: WorkerPlan, check_cancelled: Callable[[], None]) -> list[str]:
        """Launch the workers and accept their connections; return their machines' ids in rank order."""
        settings, credential = self._settings, wire.create_credential()
        timeout_s = settings.slurm.queue_timeout_seconds if settings.slurm else settings.timeout_seconds
        deadline_s, places = time.monotonic() + timeout_s, {}
        with listen_on_loopback() as listener:
            self._launch = launch(plan, Ticket(port=listener.getsockname()[1], credential=credential))
            while len(self._workers) < settings.world_size:
                self._wait([listener], deadline_s - time.monotonic(), check_cancelled)
                plain = listener.accept()[0]
                plain.settimeout(_HANDSHAKE_SECONDS)
                try:
                    worker = wire.wrap_socket(plain, credential, server_side=True)
                except OSError as error:
                    _log.warning("refused an unauthenticated worker: %s", error)
                    continue
                worker.settimeout(_POLL_SECONDS)
                host, _, local_rank = places[worker] = wire.receive(_Stream(worker, check_cancelled))
                self._workers[worker] = f"worker {local_rank} on {host}"
        self._workers = {each: self._workers[each] for each in sorted(places, key=places.__getitem__)}
        return list(dict.fromkeys(places[each][1] for each in self._workers))

    def _wait(
        self, sockets: Sequence[socket.socket], timeout_s: float, check_cancelled: Callable[[], None]
    ) -> Any:
        """Return the first of the sockets that becomes readable, collecting the workers' output meanwhile."""
        deadline_s = time.monotonic() + timeout_s
        while self._launch is not None:
            if time.monotonic() > deadline_s:
                raise WorkerError(f"the workers did not respond within {timeout_s:.0f} s")
            check_cancelled()
            readable = _wait_readable([*sockets, self._launch], _POLL_SECONDS)
            if readable and readable[0] is not self._launch:
                return readable[0]
            if readable and not self._read_output():
                break
        raise WorkerError("the workers have exited")

    def _read_output(self) -> bool:
        assert self._launch is not None
        data = self._launch.recv(1 << 16)
        self._output = (self._output + data)[-_KEPT_OUTPUT_BYTES:]
        return bool(data)

    @contextmanager
    def _transfer(self, worker: ssl.SSLSocket, check_cancelled: Callable[[], None]) -> Iterator["_Stream"]:
        try:
            yield _Stream(worker, check_cancelled)
        except OSError as error:
            raise WorkerError(f"{self._workers[worker]} was killed or lost its connection") from error

    @contextmanager
    def _closing_on_error(self) -> Iterator[None]:
        try:
            yield
        except (WorkerError, OSError) as error:
            self.close()
            # The output has the cause, such as a signal or Slurm's notice of preemption.
            output = " ".join(self._output.decode(errors="replace").split()) or "none"
            raise WorkerError(f"{error}; last output: {output}") from error
        except BaseException:
            self.close()
            raise


@dataclass(frozen=True)
class _Stream:
    """A worker's connection, on which the site can give up although the worker froze within a message."""

    connection: socket.socket
    check_cancelled: Callable[[], None]

    def sendall(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            rest = rest[self._retry(self.connection.send, rest) :]

    def recv_into(self, buffer: memoryview) -> int:
        return self._retry(self.connection.recv_into, buffer)

    def _retry(self, transfer: Callable[[memoryview], int], buffer: memoryview) -> int:
        deadline_s = time.monotonic() + _TRANSFER_SECONDS
        while time.monotonic() < deadline_s:
            with suppress(TimeoutError):
                return transfer(buffer)
            self.check_cancelled()
        raise TimeoutError(f"a message stalled for {_TRANSFER_SECONDS:.0f} s")


def _wait_readable(sockets: Sequence[socket.socket], timeout_s: float) -> list[socket.socket]:
    # TLS buffers nothing between messages, because each message ends with a TLS record.
    poll = select.poll()
    for each in sockets:
        poll.register(each, select.POLLIN)
    ready = dict(poll.poll(1000 * timeout_s))
    return [each for each in sockets if each.fileno() in ready]
