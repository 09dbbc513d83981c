"""Why the hub did not do what was asked."""


class HubError(Exception):
    """The hub did not do what was asked; the message is one sentence for a person.

    ``status``, ``code`` and ``correlation_id`` are those of its problem document, where it gave one.
    """

    def __init__(
        self, message: str, status: int = 0, code: str = "unreachable", correlation_id: str | None = None
    ) -> None:
        super().__init__(message)
        self.status = status
        self.code = code
        self.correlation_id = correlation_id


class HubUnavailableError(HubError):
    """The hub is away or busy, or what it answers cannot be read; trying again may help."""


class HubRejectedError(HubError):
    """The hub said no, or gave other bytes than those of a digest; asking again will not help."""
