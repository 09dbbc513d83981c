"""The `[workers]` and `[workers.slurm]` tables of `hospital.toml`."""

from typing import Annotated, Literal, Self

from pydantic import BaseModel, ConfigDict, Field, model_validator

from contracts.task import TaskSpec
from contracts.task.compatibility import Feature, find_conflict
from tier_local.common.devices import AttnImplementation, DeviceSetting
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule

Parallelism = Literal["ddp", "fsdp"]
PLAIN_TRAFFIC_RISK = (
    "workers on several machines exchange gradients before any noise is added, without encryption or "
    "authentication, and their sandbox does not restrict their connections"
)
_Name = Annotated[str, Field(pattern=r"^\w[\w.,:@-]*$")]
_CONFIG = ConfigDict(frozen=True, extra="forbid", use_attribute_docstrings=True)


class SlurmSettings(BaseModel):
    """The Slurm job in which a site's workers run."""

    model_config = _CONFIG

    partition: _Name | None = None
    """The partition. If unset, the cluster's default."""
    account: _Name | None = None
    """The account to charge. If unset, the user's default."""
    nodes: Annotated[int, Field(ge=1, le=64)] = 1
    """The number of machines."""
    gpu_type: _Name | None = None
    """The type of GPU, such as `a100`. With `device = "cuda"`, the job requests one GPU for each worker."""
    memory_gib: Annotated[int, Field(ge=1)] | None = None
    """The memory on each machine. If unset, the partition's default."""
    time_limit_minutes: Annotated[int, Field(ge=1)] = 240
    """The job's time limit. Work that arrives after half of it gets a new job."""
    queue_timeout_seconds: Annotated[int, Field(ge=1)] = 3600
    """How long to wait for the job to start, before cancelling it and refusing the work."""
    srun_options: tuple[str, ...] = ()
    """Further options for `srun`, such as `["--qos=high", "--exclusive"]`."""


class WorkerSettings(BaseModel):
    """How many worker processes a site uses, and where they run."""

    model_config = _CONFIG

    per_machine: Annotated[int, Field(ge=1, le=16)] = 1
    """The number of workers on each machine. Each has its own GPU, or `threads` CPU threads."""
    strategy: Parallelism = "ddp"
    """`ddp` gives every worker the whole model. `fsdp` shards it, for models that do not fit one GPU."""
    hosts: Annotated[tuple[_Name, ...], Field(max_length=64)] = ()
    """Machines on which to start the workers through SSH. Without these or Slurm, they run on this one."""
    ssh_command: Annotated[tuple[str, ...], Field(min_length=1)] = ("ssh", "-T", "-o", "BatchMode=yes")
    """The command that is run for each of `hosts`, followed by the host and a shell command."""
    site_address: _Name | None = None
    """This machine's IPv4 address or name in the workers' network. Required with `hosts` or Slurm."""
    allow_plain_traffic: bool = False
    """Required for several machines. Whoever can read their network sees gradients without noise."""
    environment: dict[str, str] = {}
    """Environment variables for the workers, such as `CUDA_VISIBLE_DEVICES` or `NCCL_SOCKET_IFNAME`."""
    timeout_seconds: Annotated[int, Field(ge=1)] = 1800
    """How long the workers may take to start, to load the model, or to compute one batch."""
    slurm: SlurmSettings | None = None

    @model_validator(mode="after")
    def _check_combination(self) -> Self:
        if self.hosts and self.slurm is not None:
            raise ValueError("set either hosts or [workers.slurm], not both")
        if self.is_remote != (self.site_address is not None):
            raise ValueError("set site_address if, and only if, you set hosts or [workers.slurm]")
        if self.machines > 1 and not self.allow_plain_traffic:
            raise ValueError(
                f"{PLAIN_TRAFFIC_RISK}: use one machine, or set allow_plain_traffic = true if you would "
                "trust their network with patient records"
            )
        if self.strategy == "fsdp" and self.world_size == 1:
            raise ValueError("fsdp needs at least two workers")
        return self

    @property
    def is_remote(self) -> bool:
        """Whether the workers are started through SSH or Slurm, rather than by the site's own process."""
        return bool(self.hosts) or self.slurm is not None

    @property
    def machines(self) -> int:
        """The number of machines that run workers."""
        return self.slurm.nodes if self.slurm else len(self.hosts) or 1

    @property
    def world_size(self) -> int:
        """The number of workers on all machines together."""
        return self.per_machine * self.machines

    def check_device(self, device: DeviceSetting, attn_implementation: AttnImplementation | None) -> None:
        """Raise `ValueError` if a site's device settings cannot be combined with these workers."""
        if device not in ("cpu", "cuda"):
            raise ValueError(
                'with [workers], set device to "cuda" or "cpu"; choose GPUs with CUDA_VISIBLE_DEVICES in '
                "workers.environment"
            )
        if device == "cpu" and self.slurm is not None and self.slurm.gpu_type is not None:
            raise ValueError('workers.slurm.gpu_type needs device = "cuda"')
        uses_flash = attn_implementation == "flash_attention_2"
        if conflict := find_conflict(
            {Feature.FSDP: self.strategy == "fsdp", Feature.FLASH_ATTENTION: uses_flash}
        ):
            raise ValueError(str(conflict))

    def check_task(self, spec: TaskSpec, *, is_training: bool) -> None:
        """Raise `PolicyRefusalError` if these workers cannot train, or evaluate, for the task."""
        own = {Feature.WORKERS: is_training, Feature.FSDP: self.strategy == "fsdp"}
        if conflict := find_conflict(spec.features | own):
            raise PolicyRefusalError(Rule.WORKERS, str(conflict))
