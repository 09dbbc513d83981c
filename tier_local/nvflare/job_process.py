"""Entry point of a job's process on the server or at a site; the kit says which.

Replaces: running NVFlare's `runner_process` or `worker_process` module directly.

Why: each job process needs the patches too. This also saves seconds per task: it skips NVFlare's
three-second sleep at exit, and a site imports torch while it connects. On the server it blocks the import of
torch and collects garbage more often, to keep memory small.

Tests: `tests/unit/tier_local/nvflare/test_server_memory.py` and
`tests/integration/tier_local/nvflare/runners/test_production.py`.
"""

import os
import sys
import threading
from contextlib import suppress
from importlib import import_module

from nvflare.fuel.f3.mpm import MainProcessMonitor
from nvflare.fuel.utils import waiter_utils

from collegium.common.system.garbage_collection import reduce_full_collections, restore_full_collections
from collegium.common.system.patching import patch
from tier_local.common.errors import InnerRoundError
from tier_local.nvflare.driver import register_driver
from tier_local.nvflare.main_process import load_kit_from_arguments, tune_garbage_collector
from tier_local.nvflare.patches.filtered_cell import apply_patches
from tier_local.nvflare.provisioning.kit import KitRole
from tier_local.site.policy.resources import hide_gpus
from tier_local.site.policy.schema import read_policy
from tier_local.site.settings import load_site_file

_ABORT_CHECK_SECONDS = 1.0
"""Interval at which a pending request checks whether the job was aborted. NVFlare uses 0.1 s."""


def main() -> int:
    """Apply Collegium's security patches to NVFlare, run one job's process, and return the exit code.

    A site starts importing torch in the background, after hiding the GPUs if its policy permits none. The
    server blocks the import of torch, to save memory.
    """
    reduce_full_collections()
    kit = load_kit_from_arguments()
    apply_patches(kit)
    register_driver(kit, "job")
    patch(waiter_utils, "_SMALL_WAIT", "aa87a92b60f8").replace(_ABORT_CHECK_SECONDS)
    if kit.role is KitRole.SITE:
        from nvflare.private.fed.app.client import worker_process as process

        # Finish the imports that both threads need before the second thread starts.
        import tier_local.nvflare.executor  # noqa: F401

        _preload_learner(kit.name)
    else:
        # At the end of a job NVFlare would import torch, only to clean up tensor downloads that we never
        # make.
        sys.modules["torch"] = None  # type: ignore[assignment]
        from nvflare.private.fed.app.server import runner_process as process

        from tier_local.nvflare.patches.long_polling import enable_long_polling

        enable_long_polling()
        tune_garbage_collector()
    arguments = process.parse_arguments()
    run_folder = os.path.join(arguments.workspace, arguments.job_id)
    code = MainProcessMonitor.run(
        main_func=process.main, run_dir=run_folder, shutdown_grace_time=0, args=arguments
    )
    return int(code or 0)


def _preload_learner(site: str) -> None:
    """Import the training libraries in a thread, unless the site has no policy and will refuse."""
    with suppress(InnerRoundError):
        # Must happen before torch can initialize CUDA.
        hide_gpus(read_policy(load_site_file(site).policy_file).resources)
        threading.Thread(target=_load_learner, name="load-learner").start()


def _load_learner() -> None:
    import_module("tier_local.learning.training.learner")
    restore_full_collections()


if __name__ == "__main__":
    sys.exit(main())
