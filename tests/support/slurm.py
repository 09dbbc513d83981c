"""A real Slurm cluster in network namespaces: a controller on the host `site`, and two compute nodes."""

import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from collegium.common.system.processes import ProcessTree
from tests.support import network_hosts
from tests.support.network_hosts import NetworkHosts
from tests.support.workers import wait_until

_NODES = ("node1", "node2")
_CONFIG = """\
ClusterName=test
SlurmctldHost={hostname}({address})
SlurmUser=root
AuthInfo=socket={folder}/munge.socket
StateSaveLocation={folder}/state
SlurmctldPidFile={folder}/slurmctld.pid
SlurmdSpoolDir={folder}/%n
SlurmdPidFile={folder}/%n.pid
SlurmdParameters=config_overrides
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
MailProg=/bin/true
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
PreemptType=preempt/partition_prio
PreemptMode=CANCEL
KillWait=2
GresTypes=gpu
{nodes}
PartitionName=main Nodes=ALL Default=YES PriorityTier=1
PartitionName=urgent Nodes=ALL PriorityTier=2
PartitionName=closed Nodes=ALL State=DOWN
"""


def unavailable_reason() -> str | None:
    """Return why Slurm cannot run on this machine, or None if it can."""
    if not all(map(shutil.which, ("munged", "slurmctld", "slurmd", "srun"))):
        return "Slurm is not installed: run `make setup SYSTEM=1`"
    return network_hosts.unavailable_reason()


def run_slurm(*command: str) -> list[str]:
    """Run one of Slurm's commands, and return the words of its output."""
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=120, check=True).stdout.split()


def list_jobs(columns: str = "%T") -> list[str]:
    """Return columns of the unfinished jobs, by default their states."""
    return run_slurm("squeue", "--noheader", f"--format={columns}")


@contextmanager
def slurm_cluster() -> Iterator[str]:
    """Start the cluster, move this thread to the host `site`, and yield that host's address."""
    with (
        # Short, because it holds Unix sockets.
        tempfile.TemporaryDirectory(prefix="slurm-") as name,
        NetworkHosts.create("site", *_NODES) as hosts,
        hosts["site"].entered(),
        pytest.MonkeyPatch.context() as patch,
        ProcessTree(grace_seconds=2) as tree,
    ):
        folder, address = Path(name), hosts["site"].address
        nodes = "\n".join(
            f"NodeName={node} NodeAddr={hosts[node].address} CPUs=2 RealMemory=8192 Gres=gpu:a100:2"
            for node in _NODES
        )
        hostname = socket.gethostname().partition(".")[0]
        (folder / "slurm.conf").write_text(
            _CONFIG.format(hostname=hostname, address=address, folder=folder, nodes=nodes)
        )
        # No cgroups are used, but the plugin for version 2 would not even load without systemd.
        (folder / "cgroup.conf").write_text("CgroupPlugin=cgroup/v1\n")
        # Stand-ins, so that Slurm accepts requests for GPUs.
        (folder / "gres.conf").write_text(
            "Name=gpu Type=a100 File=/dev/full\nName=gpu Type=a100 File=/dev/zero\n"
        )
        (folder / "munge.key").write_bytes(os.urandom(128))
        (folder / "munge.key").chmod(0o600)
        patch.setenv("SLURM_CONF", str(folder / "slurm.conf"))
        files = [f"--{kind}-file={folder}/munge.{kind}" for kind in ("key", "pid", "seed")]
        tree.start(["munged", "--foreground", "--force", f"--socket={folder}/munge.socket", *files])
        wait_until((folder / "munge.pid").exists)
        tree.start(["slurmctld", "-D"])
        for node in _NODES:
            with hosts[node].entered():
                tree.start(["slurmd", "-D", "-N", node])
        wait_until(lambda: set(run_slurm("sinfo", "--noheader", "--format=%T")) == {"idle"})
        yield address
