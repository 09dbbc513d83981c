"""Parsing of `Range` and `Content-Range` headers (RFC 9110, section 14)."""

import re

from fastapi import Request

from collegium.common.web.errors import UnprocessableError
from orchestrator.artifacts.ports import UploadRange
from orchestrator.common.errors import ChunkLengthError

_RANGE = re.compile(r"bytes=(\d{0,18})-(\d{0,18})")
_CONTENT_RANGE = re.compile(r"bytes (?:(\d{1,18})-(\d{1,18})|\*)/(\d{1,18})")


def parse_range(request: Request, tag: str, size_bytes: int) -> range | None:
    """Parse the byte range that a download requests.

    Args:
        request: The request, with optional `Range` and `If-Range` headers.
        tag: The artifact's entity tag.
        size_bytes: The artifact's size.

    Returns:
        The range, which is empty if it cannot be satisfied. None means the whole artifact, also for multiple
        ranges or an `If-Range` that does not match.
    """
    match = _RANGE.fullmatch(request.headers.get("Range", "").strip())
    if match is None or request.headers.get("If-Range", tag) != tag or match[1] == match[2] == "":
        return None
    if match[1] == "":
        return range(max(0, size_bytes - int(match[2])), size_bytes)
    start = int(match[1])
    last = size_bytes - 1 if match[2] == "" else int(match[2])
    if match[2] != "" and last < start:
        return None
    return range(min(start, size_bytes), min(last + 1, size_bytes))


def parse_content_range(request: Request) -> UploadRange | None:
    """Parse an upload's `Content-Range`. Return None if the body is the whole artifact.

    Raises:
        UnprocessableError: The header is malformed.
        ChunkLengthError: It contradicts `Content-Length`.
    """
    header = request.headers.get("Content-Range")
    if header is None:
        return None
    match = _CONTENT_RANGE.fullmatch(header.strip())
    if match is None:
        raise UnprocessableError(
            "Content-Range is `bytes FIRST-LAST/TOTAL`, or `bytes */TOTAL` to query the progress",
            code="invalid_content_range",
        )
    total_bytes = int(match[3])
    upload_range = (
        UploadRange(None, total_bytes, total_bytes)
        if match[1] is None
        else UploadRange(int(match[1]), int(match[2]) + 1, total_bytes)
    )
    if upload_range.start is not None and not upload_range.start < upload_range.stop <= total_bytes:
        raise UnprocessableError(
            "Content-Range names no bytes of an artifact of that size", code="invalid_content_range"
        )
    length_bytes = content_length(request)
    if length_bytes is not None and length_bytes != upload_range.max_bytes:
        raise ChunkLengthError("Content-Length and Content-Range do not agree")
    return upload_range


def content_length(request: Request) -> int | None:
    """Return the request's `Content-Length`, or None if it is missing or invalid."""
    text = request.headers.get("Content-Length", "")
    return int(text) if re.fullmatch(r"\d{1,18}", text) else None
