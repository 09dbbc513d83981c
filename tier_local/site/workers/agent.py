"""Starts a site's workers on one machine, inside a sandbox: `python -m tier_local.site.workers.agent PLAN`.

Under SSH or Slurm this process is not sandboxed itself. It therefore acts only on its argument, which comes
from the hospital's settings. The first line of its input is a `Ticket`, whose address the site's supervisor
has chosen. When the input closes or a worker exits, it kills all workers.
"""

import hashlib
import os
import resource
import select
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from pydantic import BaseModel

from collegium.common.system.environment import inherit_environment
from collegium.common.system.processes import ProcessTree
from collegium.common.system.relay import LOOPBACK, listen_on_loopback, serve_connections, splice
from collegium.common.system.sandbox import Sandbox
from tier_local.common.compile_cache import (
    COMPILE_CACHE_VARIABLE,
    build_compile_environment,
    create_user_cache,
)
from tier_local.common.devices import DeviceSetting, may_use_gpu, requires_gpu
from tier_local.site.workers.settings import WorkerSettings

MAX_TICKET_BYTES = 4096
_POLL_SECONDS = 0.5
_CONNECT_SECONDS = 120.0


class Ticket(BaseModel, frozen=True):
    """Tells workers where to connect to their site, and with which credential."""

    host: str = LOOPBACK
    port: int
    credential: str

    def encode(self) -> bytes:
        """Return the ticket as one line."""
        return self.model_dump_json().encode() + b"\n"

    def connect(self) -> socket.socket:
        """Connect to the site. A failure is also written to the output, which the site logs."""
        try:
            return socket.create_connection((self.host, self.port), _CONNECT_SECONDS)
        except OSError as error:
            sys.stderr.write(
                f"cannot connect to the site at {self.host}:{self.port}: {error}; "
                "check site_address and the firewall\n"
            )
            raise


class WorkerPlan(BaseModel, frozen=True):
    """The hospital's settings that determine how its workers are started and sandboxed."""

    settings: WorkerSettings
    device: DeviceSetting
    threads: int
    model_cache: Path

    def build_sandbox(self, *writable: Path) -> Sandbox:
        """Return the workers' sandbox rules: base models and GPUs, but no records, keys or policy."""
        return Sandbox(
            read=(self.model_cache,),
            write=writable,
            # NCCL and Gloo choose their own addresses and ports, so they cannot use a relay.
            loopback_only=self.settings.machines == 1,
            gpus=may_use_gpu(self.device),
            nccl=requires_gpu(self.device) and self.settings.world_size > 1,
        )

    def create_compile_cache(self) -> Path | None:
        """Return the folder for the kernels of this machine's workers; None if they can keep none.

        Nothing else reads it, because workers are more restricted than their site.
        """
        if not may_use_gpu(self.device):
            return None
        if self.settings.is_remote or COMPILE_CACHE_VARIABLE not in os.environ:
            # Several hospitals may use one account on a cluster.
            digest = hashlib.sha256(self.model_dump_json().encode()).hexdigest()
            return create_user_cache(f"workers-{digest[:16]}")
        (folder := Path(os.environ[COMPILE_CACHE_VARIABLE], "workers")).mkdir(mode=0o700, exist_ok=True)
        return folder

    def build_command(self, module: str) -> list[str]:
        """Return the command line that runs the module `agent` or `rank` with these settings."""
        return [sys.executable, "-P", "-m", f"tier_local.site.workers.{module}", self.model_dump_json()]


@contextmanager
def _relay_to_site(plan: WorkerPlan, ticket: Ticket) -> Iterator[Ticket]:
    """Yield the ticket for this machine's workers: to a relay, if their sandbox cannot reach the site."""

    def relay(worker: socket.socket) -> None:
        with ticket.connect() as site:
            splice(worker, site)

    if plan.settings.is_remote and plan.build_sandbox().loopback_only:
        with serve_connections(listen_on_loopback(), relay) as port:
            yield Ticket(port=port, credential=ticket.credential)
    else:
        yield ticket


def _main(plan: WorkerPlan) -> int:
    received = Ticket.model_validate_json(sys.stdin.buffer.readline(MAX_TICKET_BYTES))
    # A core dump would write tokenized records to a disk.
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    with (
        _relay_to_site(plan, received) as ticket,
        tempfile.TemporaryDirectory(prefix="collegium-workers-") as scratch,
        ProcessTree(scratch_folder=Path(scratch)) as tree,
    ):
        cache = plan.create_compile_cache()
        own = {
            **build_compile_environment(cache),
            "TMPDIR": scratch,
            "HOME": scratch,
            "HF_HUB_OFFLINE": "1",
            "OMP_NUM_THREADS": str(plan.threads),
        }
        # One sandbox for all, because NCCL's ranks open each other's sockets and memory.
        ranks = tree.start(
            plan.build_sandbox(Path(scratch), *filter(None, [cache])).command(plan.build_command("rank")),
            env=inherit_environment("PYTHON*") | plan.settings.environment | own,
            stdin=subprocess.PIPE,
        )
        assert ranks.stdin is not None
        with suppress(BrokenPipeError), ranks.stdin:
            ranks.stdin.write(ticket.encode())
        while ranks.poll() is None:
            if select.select([sys.stdin], [], [], _POLL_SECONDS)[0]:
                return 0
        return ranks.returncode


if __name__ == "__main__":
    sys.exit(_main(WorkerPlan.model_validate_json(sys.argv[1])))
