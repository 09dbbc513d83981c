"""Entry point of a server's or site's main process.

Replaces: running NVFlare's `server_train` or `client_train` module directly. It takes the same arguments.

Why: the patches must be applied before NVFlare creates its first cell.

Tests: `tests/integration/tier_local/nvflare/runners/test_production.py`.
"""

import argparse
import gc
import sys
import threading
from pathlib import Path

from nvflare.fuel.f3.mpm import MainProcessMonitor

from collegium.common.system.forking import keep_fork_server
from tier_local.nvflare.driver import register_driver
from tier_local.nvflare.launchers import launch_jobs_as_forks
from tier_local.nvflare.patches.filtered_cell import apply_patches
from tier_local.nvflare.provisioning.kit import Kit, KitRole
from tier_local.nvflare.provisioning.offer_channel import follow_offers
from tier_local.site.settings import SiteFile


def load_kit_from_arguments() -> Kit:
    """Load the NVFlare startup kit (certificates and settings) from the command line's `-m` folder."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("-m", required=True, type=Path)
    folder: Path = parser.parse_known_args()[0].m
    return Kit.load(folder)


def tune_garbage_collector() -> None:
    """Make full garbage collections frequent and cheap, to keep a server process's memory small.

    A sent message and its future form a reference cycle that holds an adapter chunk until the next full
    collection. Freezing excludes everything imported so far from those collections.
    """
    gc.freeze()
    # A full collection needs 25% growth. This one resets the baseline to exclude frozen objects.
    gc.collect()
    gc.set_threshold(300, 2, 2)


def main() -> int:
    """Apply Collegium's security patches to NVFlare, run its server or site, and return the exit code.

    The startup kit named on the command line (`-m`) decides which of the two runs.
    """
    keep_fork_server()
    launch_jobs_as_forks()
    kit = load_kit_from_arguments()
    apply_patches(kit)
    register_driver(kit, "main")
    if kit.role is KitRole.SERVER:
        from nvflare.private.fed.app.server import server_train as process

        tune_garbage_collector()
    else:
        from nvflare.private.fed.app.client import client_train as process

        site = SiteFile.load(kit.site_files_folder, kit.name)
        threading.Thread(target=follow_offers, args=(kit, site), name="offers", daemon=True).start()

    arguments = process.parse_arguments()
    return int(
        MainProcessMonitor.run(main_func=process.main, run_dir=arguments.workspace, args=arguments) or 0
    )


if __name__ == "__main__":
    sys.exit(main())
