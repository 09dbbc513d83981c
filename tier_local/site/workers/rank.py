"""The worker processes of one machine, which `agent` starts inside their sandbox.

Each connects to the site, executes its calls on a `RankWorker`, and exits when the connection closes. A
worker holds tokenized records in memory only, and sends results to no one but the site and the other ranks.
"""

import multiprocessing.connection
import os
import secrets
import select
import socket
import ssl
import sys
import threading
import traceback
from datetime import timedelta
from functools import partialmethod
from pathlib import Path
from typing import TYPE_CHECKING, Any

import psutil

from collegium.common.system.garbage_collection import reduce_full_collections, restore_full_collections
from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.training import StepRange
from tier_local.common import wire
from tier_local.common.compute import ComputeOptions
from tier_local.common.devices import describe_device
from tier_local.common.errors import (
    InnerRoundError,
    InvalidInputError,
    PluginError,
    PolicyRefusalError,
    redact_error,
)
from tier_local.learning.kinds import load_kind
from tier_local.learning.models import model_cache
from tier_local.learning.plugins.store import find_kind_plugin
from tier_local.learning.training.task_model import AnyExample
from tier_local.learning.training.training_state import TrainingState, parse_optimizer
from tier_local.privacy.noise import Patients
from tier_local.site.policy import resources
from tier_local.site.policy.schema import ResourceLimits
from tier_local.site.workers.agent import Ticket, WorkerPlan
from tier_local.site.workers.settings import Parallelism

if TYPE_CHECKING:
    from torch.distributed import TCPStore  # type: ignore[attr-defined] # public, but not in __all__

    from tier_local.learning.training.learner import Learner


class RankWorker:
    """One rank of a site's workers. The site calls `start`, `join` and `load`, then the other methods.

    Args:
        plan: The hospital's settings.
        site: The connection to the site.
        machine: The id that the workers of this machine share.
        local_rank: This worker's index among them, and that of its GPU.
    """

    _learner: "Learner"

    def __init__(self, plan: WorkerPlan, site: socket.socket, machine: str, local_rank: int) -> None:
        self._plan, self._site, self._machine, self._local_rank = plan, site, machine, local_rank
        self._world_size = plan.settings.world_size
        self._timeout = timedelta(seconds=plan.settings.timeout_seconds)
        self._address: str = site.getsockname()[0]
        self._store: TCPStore | None = None
        self._examples: dict[str, list[AnyExample]] = {}
        self._patients: Patients = []

    def start(self, machines: list[str], limits: str) -> dict[str, object]:
        """Apply the policy's limits and select the device; return it and, from rank 0, where ranks meet."""
        from torch.distributed import TCPStore  # type: ignore[attr-defined] # public, but not in __all__

        # Imported before the memory limit applies, as in a site's own process.
        import tier_local.learning.training.learner  # noqa: F401

        restore_full_collections()

        self._rank = machines.index(self._machine) * self._plan.settings.per_machine + self._local_rank
        setting = f"cuda:{self._local_rank}" if self._plan.device == "cuda" else self._plan.device
        resources.limit_memory(parsed := ResourceLimits.model_validate_json(limits))
        self._device = resources.select_permitted_device(setting, parsed)
        address = None
        if self._rank == 0 and self._world_size > 1:
            # On its own, the store would listen on every interface.
            listener = socket.create_server((self._address, 0))
            host, port = address = listener.getsockname()
            self._store = TCPStore(
                host, port, is_master=True, timeout=self._timeout, master_listen_fd=listener.detach()
            )
        return {
            "device": describe_device(self._device),
            "device_type": self._device.type,
            "store_address": address,
        }

    def join(self, store_address: tuple[str, int] | None) -> None:
        """Join the other ranks' process group, with NCCL on GPUs and Gloo on CPUs, and test it."""
        import torch
        from accelerate import PartialState
        from accelerate.utils import check_cuda_p2p_ib_support

        if store_address is None:
            return
        os.environ.update(
            RANK=str(self._rank),
            WORLD_SIZE=str(self._world_size),
            LOCAL_RANK=str(self._local_rank),
            LOCAL_WORLD_SIZE=str(self._plan.settings.per_machine),
            MASTER_ADDR=store_address[0],
        )
        for interface, addresses in psutil.net_if_addrs().items():
            if any(each.address == self._address for each in addresses):
                os.environ.setdefault("GLOO_SOCKET_IFNAME", interface)
                os.environ.setdefault("NCCL_SOCKET_IFNAME", f"={interface}")
        is_cpu = self._device.type == "cpu"
        if not is_cpu and not check_cuda_p2p_ib_support():
            # As `accelerate launch` does for consumer GPUs with an old driver.
            os.environ.update(NCCL_P2P_DISABLE="1", NCCL_IB_DISABLE="1")
        PartialState(
            cpu=is_cpu,
            backend="gloo" if is_cpu else "nccl",
            store=self._store or torch.distributed.TCPStore(*store_address, timeout=self._timeout),  # type: ignore[attr-defined]
            rank=self._rank,
            world_size=self._world_size,
            timeout=self._timeout,
        )
        # NCCL connects only on first use.
        torch.distributed.all_reduce(probe := torch.ones(1, device=self._device))
        probe.item()

    def load(
        self,
        folder: str | None,
        spec: str,
        strategy: Parallelism,
        compute: dict[str, Any],
        catches_errors: bool,
    ) -> None:
        """Load the base model in `folder` for the task whose JSON is `spec`."""
        from tier_local.learning.training.learner import Learner
        from tier_local.learning.training.parallel import ReplicatedRanks, ShardedRanks

        task, path = TaskSpec.model_validate_json(spec), None if folder is None else Path(folder)
        if self._plan.settings.is_remote and self._local_rank == 0:
            # This machine may have its own copy, which the site has not verified.
            model_cache.find(task.base_model, self._plan.model_cache)
        parallel = ShardedRanks if strategy == "fsdp" else ReplicatedRanks
        ranks = parallel(self._device) if self._world_size > 1 else None
        self._kind = load_kind(task.data, path, find_kind_plugin(task, self._plan.model_cache))
        self._learner = Learner(
            self._kind,
            task,
            ComputeOptions(self._device, **compute),
            catches_errors=catches_errors,
            ranks=ranks,
        )

    def with_adapter(self, tensors: Tensors) -> None:
        """Load an adapter, which raises `InvalidInputError` if it does not fit the model."""
        self._learner.with_adapter(tensors)

    def run_self_test(self, adapter: Tensors, with_gradient: bool) -> None:
        """Run `Learner.run_self_test` on this rank's device."""
        self._learner.run_self_test(adapter, with_gradient=with_gradient)

    def pop_errors(self) -> dict[str, int]:
        """Return the errors that this rank has caught since the last call."""
        return self._learner.pop_errors()

    def get_budget(self) -> object:
        """Return this rank's token budget."""
        return self._learner.get_budget()

    def describe_step(self) -> str | None:
        """Return the fast paths that this rank uses."""
        return self._learner.describe_step()

    def measure_peak_bytes(self) -> int:
        """Return this rank's peak memory."""
        return self._learner.measure_peak_bytes()

    def set_examples(self, method: str, examples: list[dict[str, Any]]) -> None:
        """Replace the tokenized records that one of the methods below works on."""
        self._examples[method] = [self._kind.example_type(**each) for each in examples]

    def set_patients(self, patients: Patients) -> None:
        """Replace the indices of each patient's examples, from which `sum_clipped_gradients` samples."""
        self._patients = patients

    def sum_clipped_gradients(self, adapter: Tensors) -> object:
        """Run `Learner.sum_clipped_gradients` on the examples and the patients that were set for it."""
        return self._run("sum_clipped_gradients", adapter=adapter, patients=self._patients)

    def train(
        self,
        steps: dict[str, int] | None,
        resume: dict[str, Any] | None,
        wants_checkpoints: bool,
        **arguments: Any,
    ) -> object:
        """Run `Learner.train` on the training examples."""
        return self._run(
            "train",
            steps=None if steps is None else StepRange(**steps),
            resume=None if resume is None else TrainingState(**parse_optimizer(resume)),
            save=self._save_checkpoint if wants_checkpoints and self._rank == 0 else None,
            **parse_optimizer(arguments),
        )

    def _run(self, method: str, **arguments: Any) -> object:
        """Run a method of `Learner` on its examples. Only rank 0 returns the common result."""
        run = getattr(self._learner, method)
        result = run(examples=self._examples[method], progress=self._report_progress, **arguments)
        return result if self._rank == 0 else None

    def fit_label_prior(self, **arguments: Any) -> object:
        """Run `Learner.fit_label_prior`, which needs no examples."""
        assert self._learner is not None
        return self._learner.fit_label_prior(**arguments)

    def read_label_prior(self, **arguments: Any) -> object:
        """Run `Learner.read_label_prior`, which needs no examples."""
        assert self._learner is not None
        return self._learner.read_label_prior(**arguments)

    compute_gradient = partialmethod(_run, "compute_gradient")
    evaluate = partialmethod(_run, "evaluate")
    evaluate_per_example = partialmethod(_run, "evaluate_per_example")
    classify = partialmethod(_run, "classify")
    score = partialmethod(_run, "score")

    def _save_checkpoint(self, state: TrainingState) -> None:
        wire.send(self._site, ["checkpoint", state])
        # Wait for the site's disk: the time that saving takes decides how often it happens.
        wire.receive(self._site)

    def _report_progress(self, done: int, total: int) -> None:
        # The other ranks only show that they are working: in a vote, rank 0 may finish long before them.
        wire.send(self._site, ["progress", [done, total] if self._rank == 0 else None])


def _describe_error(error: Exception, *, has_examples: bool) -> list[object]:
    error = resources.to_memory_refusal(error) or error
    if isinstance(error, PolicyRefusalError):
        return ["refusal", error.rule.value, error.detail]
    if isinstance(error, InvalidInputError):
        return ["plugin" if isinstance(error, PluginError) else "invalid", str(error)]
    if isinstance(error, InnerRoundError) or not has_examples:
        return ["failure", f"{type(error).__name__}: {error}"]
    # The message may quote a record.
    traceback.print_tb(error.__traceback__, limit=-4)
    return ["failure", str(redact_error("the work", error))]


def _serve(plan: WorkerPlan, ticket: Ticket, machine: str, local_rank: int) -> None:
    try:
        site = wire.wrap_socket(ticket.connect(), ticket.credential, server_side=False)
    except OSError as error:
        sys.exit(f"no connection to the site: {error}")
    # The site decides how long a worker stays idle, and TCP's keepalive notices if it vanishes.
    site.settimeout(None)
    threading.Thread(target=_exit_on_hangup, args=(site,), daemon=True).start()
    wire.send(site, [socket.gethostname(), machine, local_rank])
    worker, has_examples = RankWorker(plan, site, machine, local_rank), False
    while True:
        try:
            method, arguments = wire.receive(site)
            has_examples |= method == "set_examples"
            resources.limit_to_free_memory()
            wire.send(site, ["result", getattr(worker, method)(**arguments)])
            del arguments
        except (ConnectionError, ssl.SSLError):
            os._exit(0)
        except Exception as error:  # Libraries can raise anything.
            wire.send(site, _describe_error(error, has_examples=has_examples))
            # Exiting now would make the other ranks fail, and their errors could hide this one.
            while site.recv(1 << 20):
                pass


def _exit_on_hangup(site: socket.socket) -> None:
    """End the process when the site hangs up, even if it is computing or waiting for another rank."""
    hangup = select.poll()
    hangup.register(site, select.POLLRDHUP)
    hangup.poll()
    os._exit(0)


def _main(plan: WorkerPlan) -> None:
    ticket, machine = Ticket.model_validate_json(sys.stdin.readline()), secrets.token_hex(8)
    # Forking is safe, because torch is not imported yet.
    ranks = [
        multiprocessing.get_context("fork").Process(
            target=_serve, args=(plan, ticket, machine, index), daemon=True
        )
        for index in range(plan.settings.per_machine)
    ]
    for rank in ranks:
        rank.start()
    ended = multiprocessing.connection.wait([rank.sentinel for rank in ranks])
    for index, rank in enumerate(ranks):
        if rank.sentinel in ended:
            rank.join()
            if rank.exitcode:
                sys.exit(f"worker {index} on {socket.gethostname()} ended with exit code {rank.exitcode}")


if __name__ == "__main__":
    reduce_full_collections()
    _main(WorkerPlan.model_validate_json(sys.argv[1]))
