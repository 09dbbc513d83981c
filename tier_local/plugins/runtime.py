"""The main module of a trainer's process: `python -m tier_local.plugins.runtime REQUEST`.

`trainers` writes the request and starts this process. It reports events as JSON lines through one inherited
file descriptor, and writes the trained arrays to another.
"""

import io
import json
import os
import random
import resource
import sys
import traceback
from collections import Counter
from collections.abc import Callable, Mapping
from pathlib import Path
from pkgutil import resolve_name
from types import SimpleNamespace
from typing import Any

import numpy as np
import torch
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook
from torch.utils.data import DataLoader

from collegium.system.sandbox import is_isolated
from tier_local.errors import is_out_of_memory
from tier_local.plugins.context import TrainerError, TrainingContext


def _load_context(request: Mapping[str, Any]) -> TrainingContext:
    fields = request["context"]
    with open(request["arrays_file"], "rb") as file:
        parent = {name: np.load(file) for name in request["parent_names"]}
        examples = [
            SimpleNamespace(stratum=stratum, **{name: np.load(file) for name in request["example_arrays"]})
            for stratum in request["strata"]
        ]
    with open(request["records_file"]) as lines:
        records = list(map(json.loads, lines))
    return TrainingContext(
        **fields,
        model_folder=request["model_folder"] and Path(request["model_folder"]),
        parent=parent,
        examples=examples,
        records=records,
        device=torch.device(request["device"]),
        folder=Path.cwd(),
    )


def _prepare_torch(context: TrainingContext, gpu_memory_fraction: float | None) -> None:
    for seed in (random.seed, np.random.seed, torch.manual_seed):
        seed(context.seed)
    torch.set_num_threads(context.threads)
    if context.device.type == "cuda" and gpu_memory_fraction is not None:
        torch.cuda.set_per_process_memory_fraction(gpu_memory_fraction)
    iterate = DataLoader.__iter__

    def iterate_without_workers(loader: "DataLoader[Any]") -> Any:
        # Workers need shared memory and Unix sockets, which the sandbox denies.
        loader.num_workers, loader.timeout = 0, 0
        return iterate(loader)

    DataLoader.__iter__ = iterate_without_workers  # type: ignore[method-assign]


def _count_steps(on_step: Callable[[int], None]) -> None:
    """Report the steps of any PyTorch optimizer. Optimizers that step side by side count once."""
    steps, depths = Counter[object](), Counter[object]()

    def after_step(optimizer: torch.optim.Optimizer, *_: object) -> None:
        # A subclass that calls `super().step()` runs the hooks twice.
        depths[optimizer] -= 1
        if not depths[optimizer]:
            del depths[optimizer]
            # By parameter, because a script may create a new optimizer for each epoch.
            steps.update({id(each) for group in optimizer.param_groups for each in group["params"]})
            on_step(max(steps.values()))

    register_optimizer_step_pre_hook(lambda optimizer, *_: depths.update([optimizer]))
    register_optimizer_step_post_hook(after_step)


def _train_flock_model(target: str, context: TrainingContext) -> Any:
    arguments = {}
    for name, _, value in (each.partition("=") for each in context.args):
        try:
            arguments[name] = json.loads(value)
        except ValueError:
            arguments[name] = value
    model = resolve_name(target)(**arguments)
    (dataset := context.folder / "dataset.json").write_text(json.dumps(context.records))
    model.init_dataset(str(dataset))
    torch.save({name: torch.tensor(each) for name, each in context.parent.items()}, parent := io.BytesIO())
    return torch.load(io.BytesIO(model.train(parent.getvalue())), map_location="cpu", weights_only=True)


def _train(interface: str, target: str, context: TrainingContext) -> Any:
    if interface == "nvflare_script":
        from tier_local.plugins.nvflare_script import run_script

        return run_script(target, context)
    if interface == "flock_model":
        return _train_flock_model(target, context)
    return resolve_name(target)(context)


def _to_array(values: Any) -> Any:
    if isinstance(values, torch.Tensor):
        values = values.detach().float().cpu()
    return np.asarray(values, dtype=np.float32)


def _describe(error: BaseException, code_folder: str) -> list[str]:
    if isinstance(error, Exception) and is_out_of_memory(error):
        return ["out_of_memory", "gpu" if type(error).__name__ == "OutOfMemoryError" else "memory"]
    if isinstance(error, TrainerError | ImportError):
        return ["failure", str(error)]
    # Any other message may quote a record.
    frames = traceback.extract_tb(error.__traceback__)
    frame = ([each for each in frames if each.filename.startswith(code_folder)] or frames)[-1]
    return ["failure", f"{type(error).__name__} in {Path(frame.filename).name} line {frame.lineno}"]


def _main(request: Mapping[str, Any]) -> None:
    def report(*event: object) -> None:
        os.write(request["events_fd"], json.dumps(event).encode() + b"\n")

    # A core dump would write records to a disk.
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    try:
        if not is_isolated():
            raise TrainerError("a plugin runs only in its sandbox")
        context = _load_context(request)
        _prepare_torch(context, request["gpu_memory_fraction"])
        _count_steps(lambda done: report("steps", done))
        sys.path.insert(0, request["code_folder"])
        trained = _train(request["interface"], request["target"], context)
        if not isinstance(trained, Mapping):
            raise TrainerError(f"it returned a {type(trained).__name__}, not tensors by name")
        with open(request["result_fd"], "wb") as file:
            for values in trained.values():
                np.save(file, _to_array(values))
        report("result", list(trained))
    except BaseException as error:  # Third-party code can raise anything, or call `sys.exit`.
        traceback.print_exc(limit=0 if isinstance(error, SystemExit) else -4, chain=False)
        report(*_describe(error, request["code_folder"]))


if __name__ == "__main__":
    _main(json.loads(Path(sys.argv[1]).read_bytes()))
