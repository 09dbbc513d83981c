"""The main module of a trainer's process: `python -m tier_local.learning.plugins.runtime SETUP`."""

import json
import random
import resource
import runpy
import sys
import traceback
from collections.abc import Mapping
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

import numpy as np
import torch
from torch.utils.data import DataLoader

from collegium.common.system.sandbox import is_isolated
from tier_local.common.errors import explain_gpu_error, is_out_of_memory
from tier_local.learning.plugins.context import TrainerError
from tier_local.learning.plugins.runtime.flock import provide_flock_sdk, serve_flock_model
from tier_local.learning.plugins.runtime.probe import ProbeSession
from tier_local.learning.plugins.runtime.session import TrainerSession, parse_keywords
from tier_local.learning.plugins.runtime.vision import make_torchvision_importable


def _run(session: TrainerSession, setup: Mapping[str, Any]) -> None:
    """Serve inner rounds. Returns only if a script ends by itself after it has sent a result."""
    context, target = session.receive(), setup["target"]
    _prepare_torch(context.threads, setup["gpu_memory_fraction"] if context.device.type == "cuda" else None)
    _seed(context.seed)
    sys.path.insert(0, setup["code_folder"])
    make_torchvision_importable(sys.path)
    if setup["interface"] == "function":
        while True:
            _seed(session.receive().seed)
            session.send(resolve_name(target)(session.receive()))
    provide_flock_sdk(partial(serve_flock_model, session))
    if setup["interface"] == "flock_model":
        serve_flock_model(session, resolve_name(target)(**parse_keywords(context)))
    _run_script(session, target, Path(setup["code_folder"]))


def _run_script(session: TrainerSession, module: str, code_folder: Path) -> None:
    from tier_local.learning.plugins.runtime.client_api import provide_client_api

    provide_client_api(session)
    sys.argv[1:] = session.receive().args
    # As for any script, the files next to it are importable.
    if (found := find_spec(module)) and found.origin:
        sys.path.insert(1, str(Path(found.origin).parent))
    try:
        variables = runpy.run_module(module, run_name="__main__", alter_sys=True)
    except SystemExit as error:
        if error.code or not session.is_idle:
            raise
    if session.is_idle:
        return
    if "flwr" not in sys.modules:
        raise TrainerError(
            "the script ended without calling flare.send or FlockSDK.run, and has no ClientApp"
        )
    from tier_local.learning.plugins.runtime.flower import serve_client_app

    serve_client_app(session, variables.values(), code_folder)


def _seed(seed: int) -> None:
    for function in (random.seed, np.random.seed, torch.manual_seed):
        function(seed)


def _prepare_torch(threads: int, gpu_memory_fraction: float | None) -> None:
    torch.set_num_threads(threads)
    if gpu_memory_fraction is not None:
        torch.cuda.set_per_process_memory_fraction(gpu_memory_fraction)
    iterate = DataLoader.__iter__

    def iterate_without_workers(loader: "DataLoader[Any]") -> Any:
        # Workers need shared memory and Unix sockets, which the sandbox denies.
        loader.num_workers, loader.timeout = 0, 0
        return iterate(loader)

    DataLoader.__iter__ = iterate_without_workers  # type: ignore[method-assign]


def _describe(error: BaseException, code_folder: str) -> list[str]:
    if isinstance(error, Exception) and is_out_of_memory(error):
        return ["out_of_memory", "gpu" if type(error).__name__ == "OutOfMemoryError" else "memory"]
    if isinstance(error, TrainerError | ImportError):
        return ["failure", str(error)]
    # Any other message may quote a record.
    frames = traceback.extract_tb(error.__traceback__)
    frame = ([each for each in frames if each.filename.startswith(code_folder)] or frames)[-1]
    where = f"{Path(frame.filename).name} line {frame.lineno}"
    return ["failure", f"{type(error).__name__} in {where}{explain_gpu_error(str(error))}"]


def _main(setup: Mapping[str, Any]) -> None:
    # A core dump would write records to a disk.
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    session = ProbeSession(setup) if setup["is_probe"] else TrainerSession(setup)
    try:
        if not is_isolated():
            raise TrainerError("a plugin runs only in its sandbox")
        _run(session, setup)
    except BaseException as error:  # Third-party code can raise anything, or call `sys.exit`.
        if isinstance(session, ProbeSession) and isinstance(error, KeyError) and session.recover(error):
            return
        traceback.print_exc(limit=0 if isinstance(error, SystemExit) else -4, chain=False)
        session.report(*_describe(error, setup["code_folder"]))
    else:
        session.report("finished")


if __name__ == "__main__":
    _main(json.loads(Path(sys.argv[1]).read_bytes()))
