"""Exceptions for violations of the protocol's rules."""


class ProtocolError(ValueError):
    """Base class for input that violates a rule that every party enforces.

    ``code`` is a stable, machine-readable identifier; the message is for humans.
    """

    code = "contract_violation"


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
    """An adapter file or its tensors do not match the manifest."""

    code = "invalid_adapter"


class NotSafetensorsError(InvalidAdapterError):
    """The bytes are not a safetensors file."""

    code = "not_safetensors"


class NonCanonicalFileError(InvalidAdapterError):
    """An adapter file's header or size differs from the canonical form."""

    code = "not_canonical"


class MissingTensorError(InvalidAdapterError):
    """The adapter lacks a tensor that the manifest lists."""

    code = "tensor_missing"


class UnexpectedTensorError(InvalidAdapterError):
    """The adapter contains a tensor that the manifest does not list."""

    code = "tensor_unexpected"


class ShapeMismatchError(InvalidAdapterError):
    """A tensor's shape differs from the manifest."""

    code = "wrong_shape"


class DtypeMismatchError(InvalidAdapterError):
    """A tensor's dtype differs from the manifest."""

    code = "wrong_dtype"


class NonFiniteError(InvalidAdapterError):
    """A tensor contains NaN or infinity."""

    code = "not_finite"


class InvalidScaleError(InvalidAdapterError):
    """A scale in a compressed proposal is out of range."""

    code = "invalid_scale"


class AdapterDigestMismatchError(InvalidAdapterError):
    """An adapter's SHA-256 differs from the expected digest."""

    code = "digest_mismatch"


class FloatingPointModeError(RuntimeError):
    """This process does not follow IEEE 754, so its aggregates would differ from other parties'."""


class UnchangedAdapterError(ProtocolError):
    """A proposed adapter is identical to the round's parent."""

    code = "wrong_parent"
