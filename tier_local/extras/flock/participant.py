"""A network as one FLock participant: the methods of `flock_sdk.FlockModel`, run as inner jobs."""

import logging
import secrets
import time
from collections.abc import Sequence
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

from pydantic import BaseModel, Field, ValidationError

from collegium.common.system.files import atomic_write
from contracts.aggregation.blocks import map_slices
from contracts.aggregation.weighted_mean import weighted_mean
from contracts.digests import file_digest
from contracts.job import PARENT, Job, JobFiles, JobKind
from contracts.task.probes import PROBES_FILE
from tier_local.common.errors import InvalidInputError, JobFailedError
from tier_local.common.files import make_output_folder, read_spec
from tier_local.common.network import Network
from tier_local.common.report import ADAPTER_FILE
from tier_local.extras.flock.parameters import load_parameters, save_parameters
from tier_local.learning.training.saved_adapter import SavedAdapter, load_for_task
from tier_local.runners import commands

_log = logging.getLogger(__name__)


class _Round(BaseModel):
    """The latest call of `train`. The protocol has no round numbers, so new parameters start a new round."""

    task_digest: str
    number: int = 1
    parent_digest: str | None = None
    job_key: str = Field(default_factory=lambda: secrets.token_hex(16))
    is_done: bool = False


class Participant:
    """Trains and evaluates at a network's hospitals for a FLock task. Not thread-safe.

    Empty parameters stand for the initial adapter. The methods raise `InnerRoundError`.

    Args:
        spec_file: The task spec, whose tensors must be those of the FLock task's state dict. Any probe
            records must lie beside it, as in a built task's folder.
        network_file: The network's settings.
        initial_adapter_file: The task's initial adapter.
        folder: Holds the round counter and the latest result, across restarts.
        score_sign: 1 to report the loss as the accuracy, or -1 for its negative.
        timeout_s: The time limit of an inner job.
    """

    def __init__(
        self,
        spec_file: Path,
        network_file: Path,
        initial_adapter_file: Path,
        folder: Path,
        score_sign: int,
        timeout_s: float,
    ) -> None:
        spec = self._spec = read_spec(spec_file)
        self._network_file = network_file
        self._score_sign, self._timeout_s = score_sign, timeout_s
        self.manifest, self.folder, self._round_file = spec.manifest, folder, folder / "round.json"
        self._initial = load_for_task(SavedAdapter.read(initial_adapter_file, spec), spec)
        if spec.data.tags.stores_deltas and spec.adapter.method == "full":
            raise InvalidInputError("a fully fine-tuned language model's adapter is no state dict; use LoRA")
        if not (spec.has_exact_votes or spec.probes):
            raise InvalidInputError("FLock's votes need a loss, so draft a private task with --probes")
        self._probes = {spec.probes.digest: spec_file.with_name(PROBES_FILE)} if spec.probes else {}
        for digest, file in self._probes.items():
            if not file.is_file() or file_digest(file) != digest:
                raise InvalidInputError(f"{file} must hold the task's probe records")
        if find_spec("torch") is None:
            raise InvalidInputError("FLock's parameters need PyTorch: install collegium[flock]")
        Network.read(network_file)
        make_output_folder(folder)
        self._read_round()

    def train(self, parameters: bytes) -> bytes:
        """Return the parameters after one round at the hospitals. Repeating the latest call trains once."""
        parent, latest = self._write_parent(parameters), self._read_round()
        if (digest := file_digest(parent)) != latest.parent_digest:
            number = latest.number + 1 if latest.is_done else latest.number
            latest = _Round(task_digest=latest.task_digest, number=number, parent_digest=digest)
            self._write_round(latest)
        out = self.folder / "train"
        if not latest.is_done:
            job, files = self._describe_job("train", parent, latest.number, latest.job_key)
            commands.train(Network.read(self._network_file), job, files, out)
            self._write_round(latest.model_copy(update={"is_done": True}))
        return save_parameters(self.manifest, (out / ADAPTER_FILE).read_bytes())

    def evaluate(self, parameters: bytes) -> float:
        """Return the loss in nats on held-out or probe records, or its negative. It is always finite."""
        parent, number = self._write_parent(parameters), self._read_round().number
        job, files = self._describe_job("evaluate", parent, number, secrets.token_hex(16))
        network = Network.read(self._network_file)
        report = commands.evaluate(network, job, {**files, **self._probes}, self.folder / "evaluate")
        if (loss_nats := report.losses_nats[PARENT]) is None:
            raise JobFailedError("the hospitals have too few held-out records for a score")
        return self._score_sign * loss_nats

    def aggregate(self, parameters_list: Sequence[bytes]) -> tuple[bytes, list[int]]:
        """Return the plain mean of each tensor, as FLock computes it, and the indices of invalid entries."""
        adapters, skipped = [], []
        for index, parameters in enumerate(parameters_list):
            try:
                adapters.append(load_parameters(self.manifest, parameters))
            except InvalidInputError as error:
                # Failing would let one participant keep this network from voting.
                _log.warning("aggregate skips entry %d: %s", index, error)
                skipped.append(index)
        if not adapters:
            raise InvalidInputError("parameters_list has no valid entry")
        mean = map_slices(lambda parts: weighted_mean(parts, [1] * len(parts), len(parts)), adapters)
        return save_parameters(self.manifest, b"".join(self.manifest.encode_slices(mean))), skipped

    def _write_parent(self, parameters: bytes) -> Path:
        adapter = load_parameters(self.manifest, parameters) if parameters else self._initial
        atomic_write(file := self.folder / "parent.safetensors", self.manifest.encode(adapter))
        return file

    def _read_round(self) -> _Round:
        if not self._round_file.exists():
            return _Round(task_digest=self._spec.digest)
        with suppress(ValidationError):
            if (
                latest := _Round.model_validate_json(self._round_file.read_bytes())
            ).task_digest == self._spec.digest:
                return latest
        raise InvalidInputError(f"{self._round_file} is damaged or from another task; choose another folder")

    def _write_round(self, latest: _Round) -> None:
        atomic_write(self._round_file, latest.model_dump_json().encode())

    def _describe_job(self, kind: JobKind, parent: Path, round_number: int, key: str) -> tuple[Job, JobFiles]:
        return commands.describe_job(
            kind,
            self._spec,
            parent,
            round_number=round_number,
            deadline_unix_s=time.time() + self._timeout_s,
            purpose=f"flock-{key}",
            destination="flock",
        )
