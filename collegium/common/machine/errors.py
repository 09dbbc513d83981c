"""The failures that a node or a hospital reports to its operator."""

from collections.abc import Iterator
from contextlib import contextmanager

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError, bad_input
from collegium.common.hub_errors import HubRejectedError, HubUnavailableError
from collegium.common.web.errors import DatabaseUnavailableError
from contracts.errors import ProtocolError


class UnknownItemError(CommandError):
    """The named task, hospital, token or job does not exist."""

    def __init__(self, message: str) -> None:
        super().__init__(message, code="not_found", exit_code=ExitCode.BAD_INPUT)


class MachineStateError(CommandError):
    """The machine's current state does not allow the operation."""

    def __init__(self, message: str, code: str) -> None:
        super().__init__(message, code=code, exit_code=ExitCode.REFUSED)


class TierError(Exception):
    """Base class of both tiers' errors, which commands and APIs report without importing a tier."""

    def for_operator(self) -> CommandError:
        """Return the failure as the machine's own operator sees it. It may hold local details."""
        return CommandError(str(self))


@contextmanager
def translate_errors() -> Iterator[None]:
    """Re-raise both tiers' errors, and protocol, hub, database and OS errors, as ``CommandError``."""
    try:
        yield
    except TierError as error:
        raise error.for_operator() from error
    except ProtocolError as error:
        raise bad_input(str(error), error.code) from error
    except HubRejectedError as error:
        raise CommandError(f"the hub rejected the request: {error}", exit_code=ExitCode.REFUSED) from error
    except HubUnavailableError as error:
        raise CommandError(f"{error}; run this command again once that is fixed") from error
    except DatabaseUnavailableError as error:
        message = f"{error}: it is locked or damaged, or the disk is full"
        raise CommandError(message, code=error.code) from error
    except OSError as error:
        raise bad_input(f"{error.filename}: {error.strerror}") from error
