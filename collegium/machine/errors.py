"""The failures that a node or a hospital reports to its operator."""

from collegium.cli.exit_codes import ExitCode


class MachineCommandError(Exception):
    """An expected failure of an operation on a node or a hospital.

    Args:
        message: The cause and the remedy.
        exit_code: The exit code of a command.
        code: A stable error code. Defaults to the exit code's name.
    """

    def __init__(
        self, message: str, exit_code: ExitCode = ExitCode.BAD_INPUT, code: str | None = None
    ) -> None:
        super().__init__(message)
        self.message, self.exit_code, self.code = message, exit_code, code or exit_code.name.lower()


class NotFoundError(MachineCommandError):
    """The named task, hospital, token or job does not exist."""

    def __init__(self, message: str) -> None:
        super().__init__(message, code="not_found")


class ConflictError(MachineCommandError):
    """The machine's current state does not allow the operation."""

    def __init__(self, message: str, code: str) -> None:
        super().__init__(message, ExitCode.REFUSED, code)


class TierError(Exception):
    """Base class of both tiers' errors, which commands and APIs report without importing a tier."""

    def for_operator(self) -> MachineCommandError:
        """Return the failure as the machine's own operator sees it. It may hold local details."""
        return MachineCommandError(str(self), ExitCode.FAILED)
