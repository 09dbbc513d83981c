"""A site's checkpoints on disk, from which it resumes or replays inner rounds, and continues its optimizer.

Each task has one folder. A subfolder for its latest round has two files per inner round:

* `N.json`, the receipt, says that the steps were charged, and counts the retries. The network's server can
  observe budgets, so a receipt never depends on a record's content or on how training went.
* `N.checkpoint` holds the training state, and finally the result: a line of JSON, some safetensors files, and
  the CRC-32 of all that.

Beside it, `ROUND-N.optimizer` holds AdamW's state after an inner round, in the same format. Training
continues from the latest earlier one, if that is from exactly the same examples. Two are kept: the latest,
and the one with which its round began, so that a repeated round gives the same result.

Checkpoints hold no records, but may hold updates without noise. Failing to store one is logged, and never
fails the work.
"""

import json
import os
import re
import shutil
import time
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import reduce
from itertools import chain
from pathlib import Path
from typing import Any

from pydantic import BaseModel

from collegium.common.system.files import PARTIAL_PREFIX, atomic_write, atomic_writer, locked_folder
from contracts.adapter.manifest import Buffer, Tensors
from contracts.buffers import map_file, split_buffer
from contracts.digests import digest_chunks
from contracts.errors import ProtocolError
from contracts.task import TaskSpec
from tier_local.common.files import list_newest_first
from tier_local.learning.training.task_model import AnyExample
from tier_local.learning.training.training_state import OptimizerState, TrainingState
from tier_local.messages import Request
from tier_local.site.policy.budgets import MAX_FREE_RETRIES
from tier_local.site.results import Update
from tier_local.site.settings import SiteFile

CHECKPOINTS_FOLDER = "checkpoints"
MAX_TASKS = 4
MAX_AGE_S = 7 * 86_400
_RESERVED_BYTES, _RESERVED_ADAPTERS = 256 << 20, 4
"""Disk space that a checkpoint leaves free, for the egress log and for adapters in transit."""
_ALIGNMENT_BYTES, _CHECKSUM_BYTES = 8, 4
_FORMAT = "collegium.checkpoint/4"
_OPTIMIZER_NAME = re.compile(r"([0-9]+)-([0-9]+)\.optimizer")


class _Receipt(BaseModel):
    request_digest: str
    steps: int
    retries: int = 0


class RoundCheckpoints:
    """The checkpoints of the round that a request belongs to.

    `Permit.records` opens them, and the trainer saves to them. Creating this object does not touch the disk.
    """

    def __init__(self, site: SiteFile, spec: TaskSpec, request: Request) -> None:
        root = site.state_folder / CHECKPOINTS_FOLDER
        self._root, self._manifest, self._log = root, spec.manifest, site.log_locally
        self._round, self._inner_round = request.job.round_number, request.inner_round.number
        self._task_folder = root / spec.digest
        self._folder = self._task_folder / f"{self._round}-{request.job.parent_digest}"
        self._receipt_file = self._folder / f"{self._inner_round}.json"
        self._file = self._receipt_file.with_suffix(".checkpoint")
        self._request_digest = self._examples_digest = ""
        # A round that measures labels may have fewer steps.
        self._variant = ["measures_labels"] if request.job.measures_labels(spec) else []

    def count_paid_steps(self) -> int:
        """Count the steps of this and later inner rounds that an identical retry would not be charged for."""
        receipts = map(self._read_receipt, self._list_remaining("json"))
        return sum(each.steps for each in receipts if each and each.retries < MAX_FREE_RETRIES)

    def prepare(self, start: Tensors, records_version: str) -> None:
        """Create the round's folder, and delete obsolete checkpoints.

        No other method creates the folder. So once a withdrawal of consent has deleted it, work that read the
        withdrawn records stores nothing more.

        Args:
            start: The adapter that the inner round starts from.
            records_version: Changes with the records file, the policy and the withdrawals.
        """
        position = [self._task_folder.name, self._folder.name, self._inner_round, *self._variant]
        request = json.dumps([_FORMAT, *position, records_version]).encode()
        self._request_digest = digest_chunks(chain([request], self._manifest.iter_chunks(start)))
        with self._logging_errors():
            self._root.mkdir(mode=0o700, parents=True, exist_ok=True)
            with locked_folder(self._root):
                self._prune()
                self._task_folder.mkdir(mode=0o700, exist_ok=True)
                self._folder.mkdir(mode=0o700, exist_ok=True)
                # It expires once the task has not trained for some time.
                os.utime(self._task_folder)
                obsolete = list(self._task_folder.rglob(f"{PARTIAL_PREFIX}*"))
                if self._find_own_receipt() is None:
                    obsolete += [*self._list_remaining("json"), *self._list_remaining("checkpoint")]
                for file in obsolete:
                    file.unlink()

    def begin(self, charge: Callable[[bool], int]) -> bool:
        """Have an inner round's steps charged to the policy's budgets, unless this is a free retry.

        Args:
            charge: Called with whether they are already paid for, and returns their number. May refuse.

        Returns:
            Whether this is a free retry.
        """
        is_paid = False
        # A retry is counted before it is granted, and a receipt written after the charge: a crash overcounts.
        with self._logging_errors(), locked_folder(self._root):
            if (receipt := self._find_own_receipt()) and receipt.retries < MAX_FREE_RETRIES:
                self._write_receipt(receipt.steps, receipt.retries + 1)
                is_paid = True
        steps = charge(is_paid)
        if not is_paid:
            with self._logging_errors(), locked_folder(self._root):
                self._write_receipt(steps, retries=0)
        return is_paid

    def load(self, examples: Iterable[AnyExample]) -> TrainingState | Update | None:
        """Return the training state or the result that was saved for this request and examples, if any."""
        self._examples_digest = digest_chunks(each.to_bytes() for each in examples)
        header, tensors = self._read(self._file)
        if header.get("request") != self._request_digest:
            return None
        if "state" in header:
            return TrainingState(tensors[0], OptimizerState(tensors[1:], header["steps"]), **header["state"])
        return Update(adapter=tensors[0], metrics=header["metrics"], result_id=header["result_id"])

    def load_optimizer(self) -> OptimizerState | None:
        """Return the optimizer's state from the latest earlier inner round on the examples of `load`."""
        for file in self._list_optimizers(before=(self._round, self._inner_round)):
            header, moments = self._read(file)
            if header:
                return OptimizerState(moments, header["steps"])
        return None

    def save_state(self, state: TrainingState) -> None:
        """Replace the inner round's checkpoint with the state of its unfinished training."""
        fields = {name: value for name, value in vars(state).items() if name not in ("weights", "optimizer")}
        header = {"state": fields, "steps": state.optimizer.steps}
        self._write(self._file, header, [state.weights, *state.optimizer.moments])

    def save_result(self, result: Update, optimizer: OptimizerState | None) -> None:
        """Replace the inner round's checkpoint with its result, and keep the optimizer's state, if any."""
        latest = self._task_folder / f"{self._round}-{self._inner_round}.optimizer"
        # First, because a result is replayed without training. Until then, a retry needs the earlier state.
        if optimizer is not None:
            self._write(latest, {"steps": optimizer.steps}, optimizer.moments)
        self._write(self._file, {"metrics": result.metrics, "result_id": result.result_id}, [result.adapter])
        with self._logging_errors():
            kept = [latest, *self._list_optimizers(before=(self._round, 1))[:1]]
            for file in set(self._task_folder.glob("*.optimizer")).difference(kept):
                file.unlink(missing_ok=True)

    def delete(self, *, keeps_round: bool) -> None:
        """Delete the expired checkpoints of any task, and unless `keeps_round`, those of this round."""
        with self._logging_errors(), suppress(FileNotFoundError), locked_folder(self._root):
            for folder in filter(_has_expired, list(self._root.iterdir())):
                shutil.rmtree(folder)
            if not keeps_round:
                shutil.rmtree(self._folder)

    def delete_task(self) -> None:
        """Delete all that is kept for the task, once it has ended."""
        with self._logging_errors():
            delete_checkpoints(self._root.parent, self._task_folder.name)

    def _prune(self) -> None:
        others = [folder for folder in list_newest_first(self._root) if folder != self._task_folder]
        current = [each for each in others if not _has_expired(each)][: MAX_TASKS - 1]
        for folder in {*others, *self._task_folder.glob("*/")} - {*current, self._folder}:
            shutil.rmtree(folder)

    def _list_optimizers(self, before: tuple[int, int]) -> list[Path]:
        """List the optimizer's states from before a round and inner round, the latest first."""
        matches = ((file, _OPTIMIZER_NAME.fullmatch(file.name)) for file in self._task_folder.glob("*"))
        files = {(int(match[1]), int(match[2])): file for file, match in matches if match}
        return [files[position] for position in sorted(files, reverse=True) if position < before]

    def _list_remaining(self, extension: str) -> list[Path]:
        """List the files of this and later inner rounds."""
        files = self._folder.glob(f"*.{extension}")
        return [file for file in files if file.stem.isdecimal() and int(file.stem) >= self._inner_round]

    def _read_receipt(self, file: Path) -> _Receipt | None:
        try:
            return _Receipt.model_validate_json(file.read_bytes())
        except FileNotFoundError:
            return None
        except (OSError, ValueError):
            self._log(f"ignored the damaged checkpoint receipt {file}")
            return None

    def _find_own_receipt(self) -> _Receipt | None:
        receipt = self._read_receipt(self._receipt_file)
        return receipt if receipt and receipt.request_digest == self._request_digest else None

    def _write_receipt(self, steps: int, retries: int) -> None:
        receipt = _Receipt(request_digest=self._request_digest, steps=steps, retries=retries)
        atomic_write(self._receipt_file, receipt.model_dump_json().encode(), is_private=True)

    def _read(self, path: Path) -> tuple[dict[str, Any], list[Tensors]]:
        """Return a file's header and tensors, or empty ones. Delete it if it is damaged or out of date."""
        try:
            with path.open("rb") as file:
                data = map_file(file)
                body, checksum = data[:-_CHECKSUM_BYTES], int.from_bytes(data[-_CHECKSUM_BYTES:])
                if not body or reduce(_update_checksum, split_buffer(body), 0) != checksum:
                    raise ValueError("its checksum is wrong")
                header = json.loads(line := file.readline())
            if header["examples"] == self._examples_digest:
                size = self._manifest.file_bytes
                starts = range(len(line), len(body), size)
                return header, [self._manifest.decode(body[start : start + size]) for start in starts]
            self._log(f"discarded the checkpoint {path}, because the training records have changed")
        except FileNotFoundError:
            return {}, []
        except (OSError, ValueError, ProtocolError) as error:
            self._log(f"discarded the damaged checkpoint {path}: {error}")
        with self._logging_errors():
            path.unlink()
        return {}, []

    def _write(self, path: Path, header: dict[str, Any], tensors: Sequence[Tensors]) -> None:
        keys = {"request": self._request_digest, "examples": self._examples_digest}
        line = json.dumps(header | keys).encode()
        line += b" " * (-(len(line) + 1) % _ALIGNMENT_BYTES) + b"\n"
        needed_bytes = (len(tensors) + _RESERVED_ADAPTERS) * self._manifest.file_bytes + _RESERVED_BYTES
        with self._logging_errors(), locked_folder(self._root):
            if self._find_own_receipt() is None:
                # A withdrawal or a newer request has made this work obsolete.
                return
            if shutil.disk_usage(self._folder).free < needed_bytes:
                raise OSError(f"{needed_bytes >> 20} MiB of free disk space are needed")
            checksum = 0
            with atomic_writer(path, is_private=True) as file:
                for chunk in chain([line], *map(self._manifest.iter_chunks, tensors)):
                    checksum = _update_checksum(checksum, chunk)
                    file.write(chunk)
                file.write(checksum.to_bytes(_CHECKSUM_BYTES))

    @contextmanager
    def _logging_errors(self) -> Iterator[None]:
        try:
            yield
        except (OSError, ProtocolError) as error:
            self._log(f"cannot update the checkpoints in {self._root}, so a retry may start anew: {error}")


def delete_checkpoints(state_folder: Path, task_digest: str = "") -> None:
    """Delete a site's checkpoints of one task, or by default of all. Running work on them stores no more.

    Raises:
        OSError: They cannot be deleted.
    """
    root = state_folder / CHECKPOINTS_FOLDER
    if root.exists():
        with locked_folder(root):
            for folder in root.glob(f"{task_digest}*"):
                shutil.rmtree(folder)


def list_optimizer_files(state_folder: Path) -> list[Path]:
    """List the only checkpoints of a site that a later round reads."""
    return list((state_folder / CHECKPOINTS_FOLDER).glob("*/*.optimizer"))


def _update_checksum(checksum: int, chunk: Buffer) -> int:
    # It only has to detect damage. SHA-256 can take longer than a large adapter's transfer.
    return zlib.crc32(chunk, checksum)


def _has_expired(folder: Path) -> bool:
    return folder.stat().st_mtime < time.time() - MAX_AGE_S
