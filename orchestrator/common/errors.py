"""Why the control plane says no: a shallow tree, each error with a stable code, a status and a sentence."""

from http import HTTPStatus


class OrchestratorError(Exception):
    """The control plane cannot do what was asked; the message is one sentence for a person.

    ``code`` tells programs the reason, where the class's own is too coarse. A reason has a class only where
    the hub itself catches it.
    """

    code = "internal"
    status = HTTPStatus.INTERNAL_SERVER_ERROR

    def __init__(self, message: str, *, code: str | None = None) -> None:
        super().__init__(message)
        self.code = code or self.code


class NotFoundError(OrchestratorError):
    """What was asked for does not exist, or not yet."""

    code = "not_found"
    status = HTTPStatus.NOT_FOUND


class NotAllowedError(OrchestratorError):
    """Whoever asks may not do this."""

    code = "not_allowed"
    status = HTTPStatus.FORBIDDEN


class UnauthenticatedError(OrchestratorError):
    """The request carries no valid token."""

    code = "unauthenticated"
    status = HTTPStatus.UNAUTHORIZED


class ConflictError(OrchestratorError):
    """The request contradicts what is already recorded."""

    code = "conflict"
    status = HTTPStatus.CONFLICT


class UnprocessableError(OrchestratorError):
    """The request is well formed, and what it says is wrong."""

    code = "unprocessable"
    status = HTTPStatus.UNPROCESSABLE_ENTITY


class BadSignatureError(UnprocessableError):
    """The signature is not by the key that must sign such a message."""

    code = "bad_signature"


class DigestMismatchError(UnprocessableError):
    """The bytes do not have the digest they were sent under."""

    code = "digest_mismatch"


class WebhookRefusedError(UnprocessableError):
    """A webhook may not go to that address."""

    code = "webhook_refused"


class TooLargeError(OrchestratorError):
    """A body or an artifact is larger than its limit."""

    code = "too_large"
    status = HTTPStatus.REQUEST_ENTITY_TOO_LARGE


class TooManyRequestsError(OrchestratorError):
    """Whoever asks has asked too often; ``retry_after_s`` says when asking again makes sense."""

    code = "too_many_requests"
    status = HTTPStatus.TOO_MANY_REQUESTS

    def __init__(self, message: str, retry_after_s: int, *, code: str | None = None) -> None:
        super().__init__(message, code=code)
        self.retry_after_s = retry_after_s


class RequestTimeoutError(OrchestratorError):
    """The body did not come in time."""

    code = "too_slow"
    status = HTTPStatus.REQUEST_TIMEOUT


class UnavailableError(OrchestratorError):
    """Something the control plane depends on does not answer; trying again may help."""

    code = "unavailable"
    status = HTTPStatus.SERVICE_UNAVAILABLE


class DatabaseUnavailableError(OrchestratorError):
    """The database cannot be used at the moment."""

    code = "unavailable"
    status = HTTPStatus.SERVICE_UNAVAILABLE
