"""The site's side of a plugin's trainer, which runs in the plugin's environment and a sandbox of its own.

The trainer can read the base model and the records that the policy permits, but not the site's data folder,
keys or state, and it has no network access. Its result leaves through the policy enforcer like any other.
"""

import json
import os
import random
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from collegium.common.system.processes import ProcessTree, kill_group
from contracts.adapter.manifest import Tensors
from contracts.aggregation.ranks import match_parent_rank
from contracts.errors import ProtocolError
from contracts.sanitize import sanitize_excerpt
from contracts.task import TaskSpec
from contracts.task.training import PLACEHOLDER
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InnerRoundError, JobFailedError, PolicyRefusalError, explain_gpu_error
from tier_local.common.rules import Rule
from tier_local.learning.data.records import Record
from tier_local.learning.data.trainer_columns import format_for_trainer, select_validation
from tier_local.learning.plugins.context import TrainerError, find_key_prefix
from tier_local.learning.plugins.process import start_isolated
from tier_local.learning.plugins.store import Plugin
from tier_local.learning.training.task_model import AnyExample, ModelLoader

if TYPE_CHECKING:
    pass

_RECORDS_FILE, _VALIDATION_FILE = "train.jsonl", "valid.jsonl"
"""In the trainer's own folder. It has no access to the site's files."""
_POLL_SECONDS = 0.1
_SHOWN_OUTPUT_BYTES = 3000
_WITHHELD = "its message could quote a record, so only `collegium simulate` shows it"


@dataclass(frozen=True, kw_only=True)
class TrainerSetup:
    """The inputs of a trainer that stay the same in a round. `TrainingContext` describes most of them.

    Attributes:
        records: The record of each of the `examples`.
        steps: The value of `{steps}`.
        gpu_memory_fraction: The policy's limit.
        show_output: Let an error have the trainer's message and the end of its output, and describe the
            tensors that it returned. All of these may quote records.
    """

    spec: TaskSpec
    site: str
    model_folder: Path | None
    records: Sequence[Record]
    examples: Sequence[AnyExample]
    steps: int
    compute: ComputeOptions
    label_offsets: Sequence[float] | None = None
    gpu_memory_fraction: float | None = None
    show_output: bool = False


@dataclass(frozen=True)
class TrainerRound:
    """The inputs of a trainer for one inner round, which `TrainingContext` describes."""

    round_index: int
    parent: Tensors
    seed: int
    learning_rates: Sequence[float]


class TrainerProcess:
    """A plugin's trainer for one round at one site. Call `close` at the end.

    The process starts with the first inner round. Between inner rounds it is suspended, so that it works only
    while the site checks the policy.
    """

    def __init__(self, plugin: Plugin, kind: ModelLoader[Any], setup: TrainerSetup) -> None:
        self.setup, self._plugin, self._kind = setup, plugin, kind
        self._resources = ExitStack()
        self._connection: _Connection | None = None

    def train(self, inner_round: TrainerRound, progress: Callable[[int], None]) -> Tensors:
        """Run one inner round, and return the validated adapter.

        If the task averages LoRA products (`aggregation.space` is `updates`), the trainer may return any
        rank. A prefix that it puts before all names is removed.

        Args:
            inner_round: The adapter to start from, and the steps.
            progress: Called ten times a second with the steps done. May raise to stop the work.

        Raises:
            JobFailedError: The trainer failed, or took more steps than it has learning rates. Or its tensors
                are not finite, or do not have the task's names and shapes.
            InvalidInputError: The records lack the columns that it reads.
            PolicyRefusalError: It ran out of memory.
        """
        # Imported late, so that refusals do not wait for it.
        import torch

        spec, parent, converter = self.setup.spec, inner_round.parent, None
        is_function = self._plugin.wheel.trainers[spec.training.trainer].interface == "function"
        if spec.adapter.method == "full" and not is_function:
            converter = self._kind.load_model(spec, ComputeOptions(torch.device("cpu"))).adapter
            parent = converter.to_state_dict(parent)
        prefixed = {spec.training.trainer_key_prefix + name: each for name, each in parent.items()}
        tensors = self._exchange(inner_round, prefixed, progress, is_probe=False)
        progress(len(inner_round.learning_rates))
        prefix = find_key_prefix(tensors, parent)
        tensors = {name.removeprefix(prefix): each for name, each in tensors.items()}
        try:
            if converter is not None:
                tensors = converter.from_state_dict(tensors)
            if spec.aggregation.space == "updates":
                tensors = match_parent_rank(inner_round.parent, tensors)
            spec.manifest.check(tensors)
        except (ProtocolError, InnerRoundError) as error:
            cause = error if self.setup.show_output else _WITHHELD
            raise JobFailedError(
                f"the trainer {spec.training.trainer} gave unusable tensors: {cause}"
            ) from None
        return tensors

    def probe(self, inner_round: TrainerRound) -> tuple[object, list[Any]]:
        """Let a script train its own model instead of a parent. Raises as `train` does.

        Returns:
            An unvalidated description of the model, and some of the single examples that it got as inputs.
        """
        inputs = self._exchange(inner_round, {}, lambda _: None, is_probe=True)
        assert self._connection is not None
        if self._connection.model is None:
            # The script looks up the parent's tensors by name, so it has sent its own to start from.
            self.close()
            inputs = self._exchange(inner_round, inputs, lambda _: None, is_probe=True)
        return self._connection.model, list(inputs.values())

    @property
    def steps_taken(self) -> int:
        """The optimizer steps that the trainer has reported in the latest inner round."""
        return self._connection.steps if self._connection else 0

    def close(self) -> None:
        """Kill the process, and delete its folder."""
        self._connection = None
        self._resources.close()

    def _exchange(
        self, inner_round: TrainerRound, parent: Tensors, progress: Callable[[int], None], *, is_probe: bool
    ) -> Tensors:
        while True:
            is_new = self._connection is None
            connection = self._connection = self._connection or self._start(inner_round, is_probe)
            try:
                if (tensors := connection.exchange(inner_round, parent, progress)) is not None:
                    return tensors
                if is_new:
                    raise TrainerError("it ended without a result")
            except TrainerError as error:
                text = connection.read_output().replace(f"{self._plugin.folder}/", "")
                message = f"the trainer {self.setup.spec.training.trainer} failed: {error}"
                self.close()
                raise JobFailedError(f"{message}; its last output:\n{text}" if text else message) from None
            except BaseException:
                # It would go on working without a permit.
                self.close()
                raise
            # A script without a loop ends after each inner round.
            self.close()

    def _start(self, first: TrainerRound, is_probe: bool) -> "_Connection":
        enter, setup, plugin = self._resources.enter_context, self.setup, self._plugin
        # It will hold records. A site empties its temporary folder when it starts, as after a power cut.
        folder = Path(enter(tempfile.TemporaryDirectory(prefix="trainer-"))).resolve()
        described = _write_inputs(plugin, self._kind, setup, first, folder) | {"is_probe": is_probe}
        return _Connection(self._resources, plugin, setup, folder, described)


def _write_inputs(
    plugin: Plugin, kind: ModelLoader[Any], setup: TrainerSetup, first: TrainerRound, folder: Path
) -> dict[str, Any]:
    """Write the trainer's files, and return the setup that describes them to `runtime`."""
    spec, model_folder = setup.spec, setup.model_folder and setup.model_folder.resolve()
    entry, args = plugin.wheel.trainers[spec.training.trainer], spec.training.trainer_args
    pairs = list(zip(setup.records, setup.examples, strict=True))
    if entry.interface != "function":
        _copy_data_files(plugin, folder)
        # A script that fixes its seed would otherwise begin every round with the same batches.
        random.Random(first.seed).shuffle(pairs)
    files = {name: folder / name for name in (_RECORDS_FILE, _VALIDATION_FILE, "examples.jsonl", "arrays")}
    if "{valid}" in "".join(args) or _VALIDATION_FILE in "".join([*args, plugin.read_source()]):
        flagged = list(zip(select_validation([record for record, _ in pairs]), pairs, strict=True))
        pairs = [pair for is_chosen, pair in flagged if not is_chosen]
        chosen = (record for is_chosen, (record, _) in flagged if is_chosen)
        _write_lines(files[_VALIDATION_FILE], (format_for_trainer(each, spec.data) for each in chosen))
    _write_lines(files[_RECORDS_FILE], (format_for_trainer(record, spec.data) for record, _ in pairs))
    # NVFlare's examples look for their files in DATA_ROOT/SITE_NAME.
    with suppress(FileExistsError):
        (folder / setup.site).symlink_to(".")
    examples = [window for _, example in pairs for window in kind.split_example(example)]
    if "{examples}" in "".join(args):
        _write_lines(files["examples.jsonl"], (each.to_json() for each in examples))
    names = [name for name, value in vars(examples[0]).items() if isinstance(value, np.ndarray)]
    with files["arrays"].open("wb") as file:
        for array in (getattr(each, name) for each in examples for name in names):
            np.save(file, array)
    values = {
        "records": files[_RECORDS_FILE],
        "valid": files[_VALIDATION_FILE],
        "examples": files["examples.jsonl"],
        "model": model_folder,
        "scratch": folder,
        "steps": setup.steps,
        "batch_size": spec.training.batch_size,
        "learning_rate": max(first.learning_rates),
        "seed": first.seed,
    }
    context = {
        "task": json.loads(spec.canonical_bytes()),
        "args": [PLACEHOLDER.sub(lambda found: str(values[found[1]]), each) for each in args],
        "site": setup.site,
        "threads": setup.compute.threads,
        "attn_implementation": setup.compute.attn_implementation,
        "label_offsets": setup.label_offsets,
    }
    return vars(entry) | {
        "context": context,
        "code_folder": plugin.code_folder,
        "folder": folder,
        "model_folder": model_folder,
        "device": setup.compute.device.type,
        "gpu_memory_fraction": setup.gpu_memory_fraction,
        "records_file": files[_RECORDS_FILE],
        "arrays_file": files["arrays"],
        "example_arrays": names,
        "strata": [each.stratum for each in examples],
    }


def _copy_data_files(plugin: Plugin, folder: Path) -> None:
    """Let a script open its folder's files by relative paths. Code runs only from where it is verified."""
    for name, data in plugin.wheel.files.items():
        if not name.endswith(".py") and ".dist-info/" not in name:
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_bytes(data)


def _write_lines(file: Path, rows: Iterable[Mapping[str, Any]]) -> None:
    with file.open("w") as lines:
        lines.writelines(json.dumps(row) + "\n" for row in rows)


class _Connection:
    """A running trainer, whose `runtime.session` has the other end. All that it writes is untrusted."""

    def __init__(
        self,
        resources: ExitStack,
        plugin: Plugin,
        setup: TrainerSetup,
        folder: Path,
        described: Mapping[str, Any],
    ) -> None:
        self.steps, self._offset, self._show_output = 0, 0, setup.show_output
        self.model: object = None
        # The files are opened here, so that the trainer cannot replace one with a link to a file of the site.
        self._request, self._result, self._events, self._output = (
            resources.enter_context(tempfile.TemporaryFile(dir=folder, buffering=0))  # noqa: SIM115
            for _ in range(4)
        )
        wakeup_fd, self._wake_fd = os.pipe()
        for descriptor in (wakeup_fd, self._wake_fd):
            resources.callback(os.close, descriptor)
        descriptors = {
            "wakeup_fd": wakeup_fd,
            "request_fd": self._request.fileno(),
            "result_fd": self._result.fileno(),
            "events_fd": self._events.fileno(),
        }
        (setup_file := folder / "collegium-setup.json").write_text(
            json.dumps({**described, **descriptors}, default=str)
        )
        self._process = start_isolated(
            resources.enter_context(ProcessTree(scratch_folder=folder)),
            [plugin.environment.python, "-I", "-u", "-m", "tier_local.learning.plugins.runtime", setup_file],
            read=[plugin.folder],
            model_folder=described["model_folder"],
            scratch_folder=folder,
            gpu_index=(setup.compute.device.index or 0) if setup.compute.device.type == "cuda" else None,
            threads=setup.compute.threads,
            stdout=self._output if setup.show_output else subprocess.DEVNULL,
            pass_fds=tuple(descriptors.values()),
        )
        resources.callback(kill_group, self._process)

    def exchange(
        self, inner_round: TrainerRound, parent: Tensors, progress: Callable[[int], None]
    ) -> Tensors | None:
        """Return the result of an inner round; None if the script has ended before it asked for one."""
        self._request.seek(0)
        self._request.write(json.dumps(vars(inner_round) | {"parent": list(parent)}).encode() + b"\n")
        for array in parent.values():
            np.save(self._request, array)
        os.write(self._wake_fd, b"\n")
        self._signal(signal.SIGCONT)
        names = self._follow(len(inner_round.learning_rates), progress)
        self._signal(signal.SIGSTOP)
        if names is None:
            return None
        self._result.seek(0)
        try:
            return {str(name): np.load(self._result, allow_pickle=False) for name in names}
        except (ValueError, EOFError):
            raise TrainerError("its result is malformed") from None

    def read_output(self) -> str:
        """Return the end of what the process has printed, if that may be shown."""
        descriptor = self._output.fileno()
        start = max(0, os.fstat(descriptor).st_size - _SHOWN_OUTPUT_BYTES)
        return os.pread(descriptor, _SHOWN_OUTPUT_BYTES, start).decode(errors="replace").strip()

    def _signal(self, number: int) -> None:
        # The sandbox keeps every descendant in this process group.
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, number)

    def _follow(self, max_steps: int, progress: Callable[[int], None]) -> Sequence[object] | None:
        """Report the trainer's progress until it has a result, and return the names of its tensors."""
        events, self.steps = self._events.fileno(), 0
        while True:
            has_exited = self._process.poll() is not None
            *lines, _ = os.pread(events, max(0, os.fstat(events).st_size - self._offset), self._offset).split(
                b"\n"
            )
            for line in lines:
                self._offset += len(line) + 1
                match json.loads(line):
                    case ["steps", int(steps)] if steps <= max_steps:
                        self.steps = steps
                    case ["steps", _]:
                        raise TrainerError(
                            f"it took more than the {max_steps} optimizer steps of an inner round; pass it "
                            "{steps}, or remove training.epochs and raise training.steps"
                        )
                    case ["out_of_memory", "gpu" | "memory" as rule]:
                        raise PolicyRefusalError(Rule(rule), "the trainer reached its memory limit")
                    case ["failure", str(message)]:
                        withheld = f"it raised an error{explain_gpu_error(message)}; {_WITHHELD}"
                        raise TrainerError(sanitize_excerpt(message) if self._show_output else withheld)
                    case ["model", description]:
                        self.model = description
                    case ["result", [*names]]:
                        return names
                    case ["finished"]:
                        return None
            if has_exited:
                raise TrainerError(f"its process ended with exit code {self._process.returncode}")
            progress(self.steps)
            time.sleep(_POLL_SECONDS)
