"""Conditional requests (RFC 9110, 13): ``ETag`` and ``If-None-Match`` on reads, ``If-Match`` on edits."""

import re
from hashlib import sha256
from http import HTTPStatus
from typing import Annotated

from fastapi import Depends, Header, Request, Response

from collegium.common.web.errors import UnprocessableError

_TAG = re.compile(r'(W/)?"([\x21\x23-\x7e]{0,100})"')
_TAG_CHARACTERS = 32
_MAX_HEADER_CHARACTERS = 2_000


def entity_tag(version: str) -> str:
    """Format a version as an `ETag` header value."""
    return f'"{version}"'


def apply_etag(request: Request, response: Response) -> Response:
    """Add an `ETag` to a successful GET response, or replace it by 304 if the client's copy is current.

    Raises:
        UnprocessableError: `If-None-Match` is malformed.
    """
    if request.method != "GET" or response.status_code != HTTPStatus.OK:
        return response
    if "etag" not in response.headers:
        if not response.headers.get("Content-Type", "").startswith("application/json"):
            return response
        response.headers["ETag"] = entity_tag(sha256(response.body).hexdigest()[:_TAG_CHARACTERS])
    if not matches_if_none_match(request, response.headers["ETag"]):
        return response
    kept = {name: response.headers[name] for name in ("ETag", "Cache-Control") if name in response.headers}
    return Response(status_code=HTTPStatus.NOT_MODIFIED, headers=kept)


def matches_if_none_match(request: Request, tag: str) -> bool:
    """Return whether the request's `If-None-Match` header matches an entity tag; False if it is absent.

    Raises:
        UnprocessableError: The header is malformed.
    """
    given = request.headers.get("If-None-Match")
    if given is None:
        return False
    known = _tags("If-None-Match", given)
    return known is None or tag.strip('"') in {version for _, version in known}


def _expected(
    if_match: Annotated[
        str | None,
        Header(
            alias="If-Match",
            max_length=_MAX_HEADER_CHARACTERS,
            description="`ETag` of what you read; 412 when it was changed since",
        ),
    ] = None,
) -> frozenset[str] | None:
    """Parse `If-Match` into the acceptable versions; None accepts any."""
    tags = None if if_match is None else _tags("If-Match", if_match)
    # If-Match uses strong comparison, so weak tags never match.
    return None if tags is None else frozenset(version for is_weak, version in tags if not is_weak)


ExpectedVersions = Annotated[frozenset[str] | None, Depends(_expected)]


def _tags(header: str, value: str) -> list[tuple[bool, str]] | None:
    """Parse a header into `(is_weak, version)` pairs, or None for `*`."""
    if value.strip() == "*":
        return None
    found = [_TAG.fullmatch(part.strip()) for part in value[:_MAX_HEADER_CHARACTERS].split(",")]
    tags = [(match[1] is not None, match[2]) for match in found if match is not None]
    if len(tags) < len(found):
        raise UnprocessableError(
            f'{header} holds entity tags, "…", separated by commas, or *', code="invalid_entity_tag"
        )
    return tags
