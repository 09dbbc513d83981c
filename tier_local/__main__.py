"""`python -m tier_local serve`: the network's server, as a subprocess of its node."""

import argparse
import signal
import sys

from collegium.common.system.garbage_collection import reduce_full_collections
from collegium.common.system.processes import ParentExitedError, die_with_parent


def _follow_parent() -> None:
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--exit-with-parent", type=int)
    parent: int | None = parser.parse_known_args()[0].exit_with_parent
    if parent is None:
        return
    try:
        die_with_parent(parent, signal.SIGKILL)
    except ParentExitedError as gone:
        sys.exit(f"error: {gone}")


if __name__ == "__main__":
    # Before the slow imports, so that a parent that dies during them leaves no orphan.
    _follow_parent()
    reduce_full_collections()
    from tier_local.cli.jobs import app

    app(prog_name="python -m tier_local")
