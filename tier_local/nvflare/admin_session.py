"""Admin sessions with a federation's server, with NVFlare's errors translated to ours."""

import contextlib
import io
import logging
from collections.abc import Iterator
from importlib import import_module
from typing import Any

from tier_local.common.errors import InvalidInputError, JobFailedError, ServerUnavailableError
from tier_local.nvflare.provisioning.kit import Kit, KitRole

CONNECT_SECONDS = 10.0
_COMMAND_SECONDS = 30.0
"""Timeout of one command. NVFlare's default of five seconds is too short for a busy server."""


# NVFlare logs every failed connection attempt. Without a handler, Python would print those to stderr.
logging.getLogger("nvflare").addHandler(logging.NullHandler())


def preload_admin_api() -> None:
    """Import NVFlare's admin API and TCP driver, and the client of standing jobs. Starts no thread.

    Otherwise each of a node's forks would import them again, along with aiohttp and gRPC.
    """
    from tier_local.nvflare.patches.admin_client import skip_config_search
    from tier_local.nvflare.patches.drivers import load_only_tcp_driver

    skip_config_search()
    import_module("nvflare.fuel.flare_api.flare_api")
    import_module("tier_local.nvflare.dispatcher_rpc")
    load_only_tcp_driver()


@contextlib.contextmanager
def admin_session(kit: Kit, connect_seconds: float = CONNECT_SECONDS) -> Iterator[Any]:
    """Log in to the network's NVFlare server with an admin's startup kit, and yield the session.

    The session is closed when the block ends. NVFlare's errors, also from inside the block, are converted to
    those below.

    Raises:
        InvalidInputError: The kit is not an admin kit.
        ServerUnavailableError: The server does not respond.
        JobFailedError: The server rejects the login or a command.
    """
    # Imported late, because it takes a second and reporting invalid input does not need it.
    from nvflare.apis.fl_exception import FLCommunicationError
    from nvflare.fuel.flare_api import api_spec
    from nvflare.fuel.flare_api.flare_api import new_secure_session

    from tier_local.nvflare.patches.admin_client import skip_config_search
    from tier_local.nvflare.patches.private_keys import skip_own_key_validation

    skip_config_search()
    skip_own_key_validation()
    if kit.role is not KitRole.ADMIN:
        raise InvalidInputError(f"{kit.folder} is the kit of a {kit.role}, not of an admin")
    host, port = kit.server_address()
    try:
        # NVFlare prints while it connects.
        with contextlib.redirect_stdout(io.StringIO()):
            session = new_secure_session(
                kit.name, str(kit.folder), timeout=connect_seconds, command_timeout=_COMMAND_SECONDS
            )
        try:
            yield session
        finally:
            session.close()
    except (
        api_spec.AuthenticationError,
        api_spec.AuthorizationError,
        api_spec.InvalidJobDefinition,
        api_spec.SubmitTokenConflict,
        api_spec.SubmitTokenJobDeleted,
        api_spec.JobNotFound,
    ) as error:
        raise JobFailedError(
            f"the federation's server at {host}:{port} rejected the request: {error}"
        ) from error
    except (
        api_spec.NoConnection,
        api_spec.SessionClosed,
        # A server that is busy or just starting: NVFlare has no error of its own for it.
        api_spec.InternalError,
        FLCommunicationError,
        RuntimeError,
    ) as error:
        raise ServerUnavailableError(
            f"the federation's server at {host}:{port} does not respond: {error}"
        ) from error
