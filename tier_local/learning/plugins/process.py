"""Starting the only kind of process in which a plugin's code, or that of its dependencies, may run."""

import os
import subprocess
from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import Any

from collegium.common.system.environment import inherit_environment
from collegium.common.system.processes import ProcessTree
from collegium.common.system.sandbox import Sandbox
from tier_local.common.compile_cache import IN_PROCESS_COMPILATION
from tier_local.learning.models.mapped_weights import exempt_from_memory_limit


def start_isolated(
    tree: ProcessTree,
    command: Sequence[str | Path],
    *,
    read: Sequence[Path],
    model_folder: Path | None,
    scratch_folder: Path,
    gpu_index: int | None,
    threads: int,
    **popen: Any,
) -> "subprocess.Popen[bytes]":
    """Start a command without a network, and without any of the hospital's files. End it with `kill_group`.

    Args:
        tree: Kills the process if this one dies.
        command: The program and its arguments.
        read: The paths that it can read, such as the installed plugin.
        model_folder: The task's base model, which it can read.
        scratch_folder: Its working directory, `HOME` and `TMPDIR`. It can write nowhere else.
        gpu_index: The only GPU that it sees, if any.
        threads: Its number of CPU threads.
        **popen: Passed to `subprocess.Popen`.
    """
    sandbox = Sandbox(
        read=(*read, *([model_folder] if model_folder else [])),
        write=(scratch_folder,),
        isolated=True,
        gpus=gpu_index is not None,
    )
    environment = inherit_environment() | {
        **dict.fromkeys(("HOME", "TMPDIR"), str(scratch_folder)),
        # Lightning and the Transformers Trainer would spread over all GPUs that they see.
        "CUDA_VISIBLE_DEVICES": "" if gpu_index is None else _name_gpu(gpu_index),
        "OMP_NUM_THREADS": str(threads),
        "TOKENIZERS_PARALLELISM": "false",
        "HF_HUB_OFFLINE": "1",
        "WANDB_MODE": "disabled",
        **IN_PROCESS_COMPILATION,
    }
    # The process inherits the memory limit that this one has when it starts.
    with exempt_from_memory_limit(model_folder) if model_folder else nullcontext():
        return tree.start(
            sandbox.command(list(map(str, command))),
            env=environment,
            cwd=scratch_folder,
            start_new_session=True,
            stdin=subprocess.DEVNULL,
            stderr=subprocess.STDOUT,
            **popen,
        )


def _name_gpu(index: int) -> str:
    visible = os.environ.get("CUDA_VISIBLE_DEVICES")
    return visible.split(",")[index] if visible else str(index)
