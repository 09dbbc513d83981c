"""Launching of a site's workers: directly, through SSH, or as a Slurm job.

A sandboxed site must reach neither SSH keys nor Slurm's authentication service, because either would let it
run any command outside its sandbox. Its supervisor therefore runs `serve_launches`, which starts one fixed
command on request, and relays those workers' connections into the sandbox.

A launch is represented by a socket. The site reads the workers' output from it, and the workers are stopped
when the site closes it or dies.
"""

import os
import select
import shlex
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from pydantic import ValidationError

from collegium.common.system.processes import ProcessTree
from collegium.common.system.relay import (
    LOOPBACK,
    REQUEST_TIMEOUT_S,
    connect_to_supervisor,
    serve_connections,
    serve_sandbox,
    splice,
)
from collegium.common.system.sandbox import loopback_ports
from tier_local.common.devices import requires_gpu
from tier_local.site.workers.agent import MAX_TICKET_BYTES, Ticket, WorkerPlan

LAUNCHER_VARIABLE = "COLLEGIUM_WORKER_LAUNCHER"
"""Environment variable with the loopback port and the token of `serve_launches`, as `PORT:TOKEN`."""
MAX_LAUNCHES = 8
"""Concurrent launches per site, so that a compromised site cannot fill a cluster's queue."""

_POLL_SECONDS = 0.5
_GRACE_SECONDS = 3.0


def build_commands(plan: WorkerPlan) -> list[list[str]]:
    """Return the command lines that together start one worker agent on each machine."""
    settings, agent = plan.settings, plan.build_command("agent")
    if settings.hosts:
        return [[*settings.ssh_command, host, shlex.join(agent)] for host in settings.hosts]
    if (slurm := settings.slurm) is None:
        return [agent]
    gpus = ":".join(filter(None, ["gpu", slurm.gpu_type, str(settings.per_machine)]))
    options = {
        "job-name": "collegium",
        "partition": slurm.partition,
        "account": slurm.account,
        "nodes": slurm.nodes,
        "ntasks-per-node": 1,
        "cpus-per-task": settings.per_machine * plan.threads,
        "gres": gpus if requires_gpu(plan.device) else None,
        "mem": slurm.memory_gib and f"{slurm.memory_gib}G",
        "time": slurm.time_limit_minutes,
        "kill-on-bad-exit": 1,
        # Slurm's MPI plugins let a task spawn further commands, which would run outside the sandbox.
        "mpi": "none",
    }
    flags = [f"--{name}={value}" for name, value in options.items() if value is not None]
    # Unlike `sbatch`, `srun` stores neither its input nor the job's output in a file.
    return [["srun", *flags, *slurm.srun_options, *agent]]


def launch(plan: WorkerPlan, ticket: Ticket) -> socket.socket:
    """Start a site's workers, and return a socket that carries their output. Closing it stops them.

    Args:
        plan: The hospital's settings. Remote workers are started from the supervisor's own copy.
        ticket: The loopback port on which the site waits for its workers, and their credential.

    Raises:
        OSError: The workers are remote, and the site's supervisor cannot be reached.
    """
    if not plan.settings.is_remote:
        ours, theirs = socket.socketpair()
        threading.Thread(target=_run_agents, args=(plan, ticket, theirs), daemon=True).start()
        return ours
    if LAUNCHER_VARIABLE not in os.environ:
        raise ConnectionError("remote workers need a site that `collegium hospital start` runs")
    connection = connect_to_supervisor(os.environ[LAUNCHER_VARIABLE])
    connection.sendall(ticket.encode())
    return connection


@contextmanager
def serve_launches(plan: WorkerPlan | None) -> Iterator[dict[str, str]]:
    """Start remote workers on request, and yield the environment with which a site can request them.

    Does nothing if the site has no remote workers. Stop the site before leaving the block, which waits until
    its workers have ended.
    """
    if plan is None or not plan.settings.is_remote:
        yield {}
        return
    slots = threading.Semaphore(MAX_LAUNCHES)

    def handle(site: socket.socket) -> None:
        with site.makefile("rb") as stream:
            line = stream.readline(MAX_TICKET_BYTES)
        if not slots.acquire(blocking=False):
            site.sendall(f"{MAX_LAUNCHES} groups of workers are already running".encode())
            return
        try:
            with _relay_from_workers(plan, Ticket.model_validate_json(line)) as ticket:
                _run_agents(plan, ticket, site.dup())
        except (OSError, ValidationError) as error:
            site.sendall(f"cannot listen for workers on {plan.settings.site_address}: {error}".encode())
        finally:
            slots.release()

    with serve_sandbox(handle) as address:
        yield {LAUNCHER_VARIABLE: address}


@contextmanager
def _relay_from_workers(plan: WorkerPlan, ticket: Ticket) -> Iterator[Ticket]:
    """Forward a new port at `site_address` to the site's loopback port, and yield the ticket for that one."""
    # The site must not make its supervisor expose another service of this machine.
    if ticket.port not in loopback_ports():
        raise PermissionError(f"port {ticket.port} is outside the sandbox")

    def relay(worker: socket.socket) -> None:
        with socket.create_connection((LOOPBACK, ticket.port), REQUEST_TIMEOUT_S) as site:
            splice(worker, site)

    listener = socket.create_server((plan.settings.site_address, 0), backlog=socket.SOMAXCONN)
    with serve_connections(listener, relay, plan.settings.world_size) as port:
        yield Ticket(host=listener.getsockname()[0], port=port, credential=ticket.credential)


def _run_agents(plan: WorkerPlan, ticket: Ticket, site: socket.socket) -> None:
    """Run the agents until one exits or the site hangs up; close `site` once all have ended."""
    site.setblocking(True)
    # The grace period lets `srun` cancel its job.
    with site, ProcessTree(grace_seconds=_GRACE_SECONDS) as tree:
        agents: list[subprocess.Popen[bytes]] = []
        try:
            for command in build_commands(plan):
                agent = tree.start(
                    command, cwd="/", bufsize=0, stdin=subprocess.PIPE, stdout=site, stderr=site
                )
                agents.append(agent)
                assert agent.stdin is not None
                with suppress(BrokenPipeError):
                    agent.stdin.write(ticket.encode())
            hangup = select.poll()
            hangup.register(site, select.POLLRDHUP)
            while all(each.poll() is None for each in agents) and not hangup.poll(1000 * _POLL_SECONDS):
                pass
        except OSError as error:
            site.sendall(f"cannot run {error.filename}: {error.strerror}".encode())
        # Close their input first: a job that ends by itself counts as completed in Slurm's accounting.
        with suppress(subprocess.TimeoutExpired):
            for agent in agents:
                agent.communicate(timeout=_GRACE_SECONDS)
        tree.stop()
        for agent in agents:
            agent.wait(_GRACE_SECONDS)
