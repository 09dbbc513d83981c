"""Preparation of a process that logs in to NVFlare as an admin.

Replaces: `CommConfigurator`'s search for a `comm_config` file, and the imports during the first login.

Why: an admin client searches the whole tree below its working directory for that file. This takes seconds,
and whoever plants one can name code to import. The first login also imports aiohttp and gRPC, which each of a
node's forks would do again.

Tests: `tests/integration/deploy/node/test_inner_backend.py`.
"""

from importlib import import_module

from nvflare.fuel.f3.comm_config import CommConfigurator

from tier_local.nvflare.patches.drivers import load_only_tcp_driver


def skip_config_search() -> None:
    """Make NVFlare use its default transport settings in this process, without searching for a file."""
    CommConfigurator._config_loaded = True


def preload_admin_api() -> None:
    """Import NVFlare's admin API and TCP driver, and the client of standing jobs. Starts no thread."""
    skip_config_search()
    import_module("nvflare.fuel.flare_api.flare_api")
    import_module("tier_local.nvflare.patches.dispatcher_rpc")
    load_only_tcp_driver()
