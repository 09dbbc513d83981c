"""Preparation of a process that logs in to NVFlare as an admin.

Replaces: `CommConfigurator`'s search for a `comm_config` file.

Why: an admin client searches the whole tree below its working directory for that file. This takes seconds,
and whoever plants one can name code to import.

Tests: `tests/integration/deploy/node/test_inner_backend.py`.
"""

from nvflare.fuel.f3.comm_config import CommConfigurator

from collegium.common.system.patching import patch


def skip_config_search() -> None:
    """Make NVFlare use its default transport settings in this process, without searching for a file."""
    patch(CommConfigurator, "_config_loaded", "c486f59e4b02").replace(True)
