"""The exceptions that only the hub raises. The general ones are in `collegium.common.web.errors`."""

from http import HTTPStatus

from collegium.common.web.errors import ApiError, UnprocessableError


class BadSignatureError(UnprocessableError):
    """The message was not signed by the required key."""

    code = "bad_signature"


class DigestMismatchError(UnprocessableError):
    """An uploaded artifact does not match its digest."""

    code = "digest_mismatch"


class ProposalDeletedError(ApiError):
    """A proposal was not accepted, and its file was deleted after the appeal period."""

    code = "proposal_deleted"
    status = HTTPStatus.GONE

    def __init__(self, digest: str) -> None:
        super().__init__(
            f"the proposal {digest} was not accepted, so the hub keeps it only until the appeal period ends; "
            "verification does not need it"
        )


class StorageFullError(ApiError):
    """The store's quota is used up, or its disk is full."""

    code = "storage_full"
    status = HTTPStatus.INSUFFICIENT_STORAGE


class ChunkLengthError(UnprocessableError):
    """The request body's length does not match its `Content-Range`."""

    code = "wrong_chunk_length"
