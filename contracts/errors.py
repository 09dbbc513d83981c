"""Exceptions for violations of the protocol's rules."""


class ProtocolError(ValueError):
    """Base class for input that violates a rule that every party enforces.

    Args:
        message: One sentence for humans.
        code: A stable, machine-readable identifier that is more specific than the class's.
    """

    code = "contract_violation"

    def __init__(self, message: str, code: str | None = None) -> None:
        super().__init__(message)
        self.code = code or self.code


class InvalidTaskSpecError(ProtocolError):
    """A task spec does not match the schema."""

    code = "invalid_task_spec"


class InvalidPluginError(ProtocolError):
    """A wheel is no valid plugin, or lacks what a task needs."""

    code = "invalid_plugin"


class InvalidMessageError(ProtocolError):
    """A protocol message is malformed, out of range or has an invalid signature."""

    code = "invalid_message"


class InvalidAdapterError(ProtocolError):
    """An adapter file or its tensors do not match the manifest or the expected digest."""

    code = "invalid_adapter"


class NonFiniteError(InvalidAdapterError):
    """A tensor contains NaN or infinity."""

    code = "not_finite"


class FloatingPointModeError(RuntimeError):
    """This process does not follow IEEE 754, so its aggregates would differ from other parties'."""
