"""The one error tree of the rules that every party applies."""


class ProtocolError(ValueError):
    """Something breaks a rule that every party applies.

    ``code`` is stable and machine-readable; the message is one sentence for a person.
    """

    code = "contract_violation"


class InvalidTaskSpecError(ProtocolError):
    """A task spec does not follow the schema."""

    code = "invalid_task_spec"


class InvalidMessageError(ProtocolError):
    """A protocol message is malformed, out of range, or carries a wrong signature."""

    code = "invalid_message"


class InvalidAdapterError(ProtocolError):
    """An adapter file or its tensors break the manifest."""

    code = "invalid_adapter"


class NotSafetensorsError(InvalidAdapterError):
    """The bytes are not a safetensors file."""

    code = "not_safetensors"


class NonCanonicalFileError(InvalidAdapterError):
    """The file holds the right tensors but is not in canonical form."""

    code = "not_canonical"


class MissingTensorError(InvalidAdapterError):
    """A tensor of the manifest is not in the adapter."""

    code = "tensor_missing"


class UnexpectedTensorError(InvalidAdapterError):
    """The adapter holds a tensor that the manifest does not name."""

    code = "tensor_unexpected"


class ShapeMismatchError(InvalidAdapterError):
    """A tensor has another shape than the manifest says."""

    code = "wrong_shape"


class DtypeMismatchError(InvalidAdapterError):
    """A tensor has another dtype than the manifest says."""

    code = "wrong_dtype"


class NonFiniteError(InvalidAdapterError):
    """A tensor holds NaN or an infinity."""

    code = "not_finite"


class AdapterDigestMismatchError(InvalidAdapterError):
    """The bytes do not have the digest that was promised."""

    code = "digest_mismatch"


class FloatingPointModeError(RuntimeError):
    """This process computes otherwise than IEEE 754 says, so that its bytes would be nobody else's."""


class UnchangedAdapterError(ProtocolError):
    """A proposal is the round's parent itself."""

    code = "wrong_parent"
