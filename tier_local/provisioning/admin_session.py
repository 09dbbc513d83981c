"""A session with a federation's server with an admin's kit; NVFlare's errors become ours."""

import contextlib
import io
from collections.abc import Iterator
from typing import Any

from tier_local.errors import InvalidInputError, JobFailedError
from tier_local.provisioning.kit import Kit, Role

CONNECT_SECONDS = 10.0
_COMMAND_SECONDS = 30.0
"""How long a busy server may take to answer a command; by default NVFlare gives it up after five seconds."""


class ServerUnavailableError(JobFailedError):
    """The federation's server does not answer now; it may in a moment."""


@contextlib.contextmanager
def admin_session(kit: Kit, connect_seconds: float = CONNECT_SECONDS) -> Iterator[Any]:
    """NVFlare's session with the server that the kit names.

    Raises:
        InvalidInputError: it is not an admin's kit.
        ServerUnavailableError: the server does not answer.
        JobFailedError: the server refuses; all calls of the session raise these too.
    """
    # Late: the import takes a second, and bad input is reported without it.
    from nvflare.apis.fl_exception import FLCommunicationError
    from nvflare.fuel.flare_api import api_spec
    from nvflare.fuel.flare_api.flare_api import new_secure_session

    if kit.role is not Role.ADMIN:
        raise InvalidInputError(f"{kit.folder} is the kit of a {kit.role}, not of an admin")
    host, port = kit.server_address()
    try:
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
        raise JobFailedError(f"the federation's server at {host}:{port} refuses: {error}") from error
    except (
        api_spec.NoConnection,
        api_spec.SessionClosed,
        # A server that is busy or just starting: NVFlare has no error of its own for it.
        api_spec.InternalError,
        FLCommunicationError,
        RuntimeError,
    ) as error:
        raise ServerUnavailableError(
            f"the federation's server at {host}:{port} does not answer: {error}"
        ) from error


def list_connected_sites(kit: Kit) -> tuple[str, ...]:
    """The names of the sites that are connected with the server now; errors as ``admin_session``."""
    # NVFlare prints while it connects.
    with contextlib.redirect_stdout(io.StringIO()), admin_session(kit) as session:
        return tuple(sorted(str(client.name) for client in session.get_connected_client_list()))
