"""The hub's exceptions, each with a stable error code and an HTTP status."""

from http import HTTPStatus


class OrchestratorError(Exception):
    """Base class of errors that the hub reports to its clients.

    Args:
        message: One sentence for the user.
        code: A more specific error code than the class's. Subclasses exist only where the hub catches them.
    """

    code = "internal"
    status = HTTPStatus.INTERNAL_SERVER_ERROR

    def __init__(self, message: str, *, code: str | None = None) -> None:
        super().__init__(message)
        self.code = code or self.code


class NotFoundError(OrchestratorError):
    """The resource does not exist, or has not been indexed yet."""

    code = "not_found"
    status = HTTPStatus.NOT_FOUND


class NotAllowedError(OrchestratorError):
    """The caller lacks permission."""

    code = "not_allowed"
    status = HTTPStatus.FORBIDDEN


class UnauthenticatedError(OrchestratorError):
    """The request has no valid credential."""

    code = "unauthenticated"
    status = HTTPStatus.UNAUTHORIZED


class ConflictError(OrchestratorError):
    """The request conflicts with the current state."""

    code = "conflict"
    status = HTTPStatus.CONFLICT


class UnprocessableError(OrchestratorError):
    """The request is well-formed but semantically invalid."""

    code = "unprocessable"
    status = HTTPStatus.UNPROCESSABLE_ENTITY


class BadSignatureError(UnprocessableError):
    """The message was not signed by the required key."""

    code = "bad_signature"


class DigestMismatchError(UnprocessableError):
    """An uploaded artifact does not match its digest."""

    code = "digest_mismatch"


class WebhookRefusedError(UnprocessableError):
    """The webhook's URL is not allowed."""

    code = "webhook_refused"


class TooLargeError(OrchestratorError):
    """A request body or artifact exceeds its size limit."""

    code = "too_large"
    status = HTTPStatus.REQUEST_ENTITY_TOO_LARGE


class TooManyRequestsError(OrchestratorError):
    """A rate limit or quota was exceeded. `retry_after_s` becomes the `Retry-After` header."""

    code = "too_many_requests"
    status = HTTPStatus.TOO_MANY_REQUESTS

    def __init__(self, message: str, retry_after_s: int, *, code: str | None = None) -> None:
        super().__init__(message, code=code)
        self.retry_after_s = retry_after_s


class RequestTimeoutError(OrchestratorError):
    """The request body did not arrive in time."""

    code = "too_slow"
    status = HTTPStatus.REQUEST_TIMEOUT


class UnavailableError(OrchestratorError):
    """A service that the hub depends on is not responding. A retry may succeed."""

    code = "unavailable"
    status = HTTPStatus.SERVICE_UNAVAILABLE


class DatabaseUnavailableError(OrchestratorError):
    """The database is temporarily unavailable."""

    code = "unavailable"
    status = HTTPStatus.SERVICE_UNAVAILABLE
