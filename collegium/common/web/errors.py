"""Exceptions of the REST APIs, each with a stable error code and an HTTP status."""

from http import HTTPStatus


class ApiError(Exception):
    """Base class of errors that an API reports to its clients.

    Args:
        message: One sentence for the user.
        code: A more specific error code than the class's. Subclasses exist only where they are caught.
    """

    code = "internal"
    status = HTTPStatus.INTERNAL_SERVER_ERROR

    def __init__(self, message: str, *, code: str | None = None) -> None:
        super().__init__(message)
        self.code = code or self.code


class NotFoundError(ApiError):
    """The resource does not exist, or has not been indexed yet."""

    code = "not_found"
    status = HTTPStatus.NOT_FOUND


class NotAllowedError(ApiError):
    """The caller lacks permission."""

    code = "not_allowed"
    status = HTTPStatus.FORBIDDEN


class UnauthenticatedError(ApiError):
    """The request has no valid credential."""

    code = "unauthenticated"
    status = HTTPStatus.UNAUTHORIZED


class ConflictError(ApiError):
    """The request conflicts with the current state."""

    code = "conflict"
    status = HTTPStatus.CONFLICT


class UnprocessableError(ApiError):
    """The request is well-formed but semantically invalid."""

    code = "unprocessable"
    status = HTTPStatus.UNPROCESSABLE_ENTITY


class TooLargeError(ApiError):
    """A request body or artifact exceeds its size limit."""

    code = "too_large"
    status = HTTPStatus.REQUEST_ENTITY_TOO_LARGE


class TooManyRequestsError(ApiError):
    """A rate limit or quota was exceeded. `retry_after_s` becomes the `Retry-After` header."""

    code = "too_many_requests"
    status = HTTPStatus.TOO_MANY_REQUESTS

    def __init__(self, message: str, retry_after_s: int, *, code: str | None = None) -> None:
        super().__init__(message, code=code)
        self.retry_after_s = retry_after_s


class RequestTimeoutError(ApiError):
    """The request body did not arrive in time."""

    code = "too_slow"
    status = HTTPStatus.REQUEST_TIMEOUT


class UnavailableError(ApiError):
    """A service that the API depends on is not responding. A retry may succeed."""

    code = "unavailable"
    status = HTTPStatus.SERVICE_UNAVAILABLE


class DatabaseUnavailableError(ApiError):
    """The database is temporarily unavailable."""

    code = "unavailable"
    status = HTTPStatus.SERVICE_UNAVAILABLE
