"""The site's side of a plugin's trainer, which runs in the plugin's environment and a sandbox of its own.

The trainer can read the base model and the records that the policy permits, but not the site's data folder,
keys or state, and it has no network access. Its result leaves through the policy enforcer like any other.
"""

import json
import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import IO, Any

import numpy as np

from collegium.system.processes import ProcessTree, kill_group
from contracts.adapter.manifest import Tensors
from contracts.aggregation.ranks import match_parent_rank
from contracts.errors import ProtocolError
from contracts.sanitize import sanitize_excerpt
from contracts.task.training import PLACEHOLDER
from tier_local.errors import InnerRoundError, JobFailedError, PolicyRefusalError
from tier_local.plugins.context import TrainerError, TrainingContext
from tier_local.plugins.process import start_isolated
from tier_local.plugins.store import Plugin
from tier_local.rules import Rule
from tier_local.training.task_model import ModelLoader

_POLL_SECONDS = 0.1
_SHOWN_OUTPUT_BYTES = 3000
_WITHHELD = "the cause could quote a record, so only `collegium simulate` shows it"


def run_trainer(
    plugin: Plugin,
    kind: ModelLoader[Any],
    context: TrainingContext,
    progress: Callable[[int], None],
    *,
    gpu_memory_fraction: float | None = None,
    show_output: bool = False,
) -> Tensors:
    """Run the task's trainer for one inner round, and return the validated adapter.

    If the task averages LoRA products (`aggregation.space` is `updates`), the trainer may return any rank.

    Args:
        plugin: The task's plugin.
        kind: The task's kind.
        context: The trainer's input. Its `args` are filled in, and its `folder` must be empty and private.
        progress: Called ten times a second with the steps done. If it raises, the trainer is killed.
        gpu_memory_fraction: The policy's limit.
        show_output: Let an error have the trainer's message and the end of its output, and describe the
            tensors that it returned. All of these may quote records.

    Raises:
        JobFailedError: The trainer failed, or took more steps than it has learning rates. Or its tensors are
            not finite, or do not have the task's names and shapes.
        PolicyRefusalError: It ran out of memory.
    """
    # Imported late, so that refusals do not wait for it.
    import torch

    spec = context.spec
    entry = plugin.wheel.trainers[spec.training.trainer]
    needs_state_dict = entry.interface != "function" and spec.adapter.method == "full"
    converter = kind.load_model(spec, torch.device("cpu"), None).adapter if needs_state_dict else None
    parent = converter.to_state_dict(context.parent) if converter else context.parent
    request = _write_inputs(context, parent) | vars(entry) | {"gpu_memory_fraction": gpu_memory_fraction}
    tensors = _run_process(plugin, context, request, progress, show_output)
    try:
        if converter is not None:
            tensors = converter.from_state_dict(tensors)
        if spec.aggregation.space == "updates":
            tensors = match_parent_rank(context.parent, tensors)
        spec.manifest.check(tensors)
    except (ProtocolError, InnerRoundError) as error:
        cause = error if show_output else _WITHHELD
        raise JobFailedError(f"the trainer {spec.training.trainer} gave unusable tensors: {cause}") from None
    return tensors


def _write_inputs(context: TrainingContext, parent: Tensors) -> dict[str, Any]:
    """Write the trainer's files, and return the request that describes them to `runtime`."""
    folder, model_folder = context.folder.resolve(), context.model_folder and context.model_folder.resolve()
    records_file, examples_file, arrays_file = (
        folder / name for name in ("train.jsonl", "examples.jsonl", "arrays")
    )
    names = [name for name, value in vars(context.examples[0]).items() if isinstance(value, np.ndarray)]
    with arrays_file.open("wb") as file:
        for array in (
            *parent.values(),
            *(getattr(each, name) for each in context.examples for name in names),
        ):
            np.save(file, array)
    _write_lines(records_file, context.records)
    if any("{examples}" in each for each in context.args):
        _write_lines(examples_file, (each.to_json() for each in context.examples))
    values = {
        "records": records_file,
        "examples": examples_file,
        "model": model_folder,
        "scratch": folder,
        "steps": len(context.learning_rates),
        "batch_size": context.spec.training.batch_size,
        "learning_rate": max(context.learning_rates),
        "seed": context.seed,
    }
    args = [PLACEHOLDER.sub(lambda found: str(values[found[1]]), each) for each in context.args]
    plain = ("task", "site", "round_index", "seed", "learning_rates", "threads", "attn_implementation")
    return {
        "context": {name: getattr(context, name) for name in plain}
        | {"args": args, "label_offsets": context.label_offsets},
        "model_folder": model_folder,
        "device": context.device.type,
        "records_file": records_file,
        "arrays_file": arrays_file,
        "parent_names": list(parent),
        "example_arrays": names,
        "strata": [each.stratum for each in context.examples],
    }


def _write_lines(file: Path, rows: Iterable[Mapping[str, Any]]) -> None:
    with file.open("w") as lines:
        lines.writelines(json.dumps(row) + "\n" for row in rows)


def _run_process(
    plugin: Plugin,
    context: TrainingContext,
    request: dict[str, Any],
    progress: Callable[[int], None],
    show_output: bool,
) -> Tensors:
    folder, model_folder = context.folder.resolve(), request["model_folder"]
    # The files are opened here, so that the trainer cannot replace one with a link to a file of the site.
    with (
        tempfile.TemporaryFile(dir=folder) as events,
        tempfile.TemporaryFile(dir=folder) as result,
        tempfile.TemporaryFile(dir=folder) as output,
        ProcessTree(scratch_folder=folder) as tree,
    ):
        request |= {
            "events_fd": events.fileno(),
            "result_fd": result.fileno(),
            "code_folder": plugin.code_folder,
        }
        (request_file := folder / "request.json").write_text(json.dumps(request, default=str))
        process = start_isolated(
            tree,
            [plugin.environment.python, "-I", "-u", "-m", "tier_local.plugins.runtime", request_file],
            plugin_folder=plugin.folder,
            model_folder=model_folder,
            scratch_folder=folder,
            gpu_index=(context.device.index or 0) if context.device.type == "cuda" else None,
            threads=context.threads,
            stdout=output if show_output else subprocess.DEVNULL,
            pass_fds=(events.fileno(), result.fileno()),
        )
        try:
            names = _follow(process, events, len(context.learning_rates), progress, show_output)
        except TrainerError as error:
            output.seek(max(0, output.seek(0, os.SEEK_END) - _SHOWN_OUTPUT_BYTES))
            text = output.read().decode(errors="replace").replace(f"{plugin.folder}/", "").strip()
            message = f"the trainer {context.spec.training.trainer} failed: {error}"
            raise JobFailedError(f"{message}; its last output:\n{text}" if text else message) from None
        finally:
            kill_group(process)
        result.seek(0)
        return {name: np.load(result, allow_pickle=False) for name in names}


def _follow(
    process: "subprocess.Popen[bytes]",
    events: IO[bytes],
    max_steps: int,
    progress: Callable[[int], None],
    show_output: bool,
) -> Sequence[str]:
    """Report the trainer's progress until it has a result, and return the names of that result's tensors."""
    offset = done = 0
    while True:
        has_exited = process.poll() is not None
        *lines, _ = os.pread(events.fileno(), os.fstat(events.fileno()).st_size - offset, offset).split(b"\n")
        for line in lines:
            offset += len(line) + 1
            match json.loads(line):
                case ["steps", int(steps)] if steps <= max_steps:
                    done = steps
                case ["steps", _]:
                    raise TrainerError(
                        f"it took more than the {max_steps} optimizer steps of an inner round; pass it "
                        "{steps}, or remove training.epochs and raise training.steps"
                    )
                case ["out_of_memory", "gpu" | "memory" as rule]:
                    raise PolicyRefusalError(Rule(rule), "the trainer reached its memory limit")
                case ["failure", str(message)]:
                    raise TrainerError(sanitize_excerpt(message) if show_output else _WITHHELD)
                case ["result", [*names]]:
                    progress(max_steps)
                    return names
        if has_exited:
            raise TrainerError(f"its process ended with exit code {process.returncode}")
        progress(done)
        time.sleep(_POLL_SECONDS)
