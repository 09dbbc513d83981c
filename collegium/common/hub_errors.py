"""Errors of the REST client."""


class HubError(Exception):
    """Base class of all errors from requests to the hub. The message is suitable to show to a user.

    Attributes:
        status: The HTTP status, or 0 if there was no error response.
        code: The stable error code from the hub's problem document (RFC 9457), or one set by the client.
        correlation_id: The ID of the request in the hub's log, if the hub sent one.

    Example:
        ```python
        try:
            hub.task(7)
        except HubError as error:
            print(error.status, error.code, error)
        ```
    """

    def __init__(
        self, message: str, status: int = 0, code: str = "unreachable", correlation_id: str | None = None
    ) -> None:
        super().__init__(message)
        self.status = status
        self.code = code
        self.correlation_id = correlation_id


class HubUnavailableError(HubError):
    """The hub is unreachable or busy, or its response cannot be parsed. Retrying may help.

    Example:
        ```python
        try:
            tasks = list(hub.tasks())
        except HubUnavailableError:
            tasks = []  # try again later
        ```
    """


class HubRejectedError(HubError):
    """The hub rejected the request, or sent data that does not match its digest. Retrying will not help.

    Example:
        ```python
        try:
            hub.task(7)
        except HubRejectedError as error:
            if error.status == 404:
                print("no such task")
        ```
    """
