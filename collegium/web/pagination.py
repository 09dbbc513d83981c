"""Cursor pagination: requests take `limit` and `cursor`, responses have `items` and `next_cursor`.

A cursor is opaque but not secret. It encodes the list's name and the last item's key, and is validated like
any other input.
"""

import base64
import binascii
import json
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Annotated, Any

from fastapi import Depends, Query
from pydantic_core import from_json

from collegium.web.errors import UnprocessableError
from collegium.web.keyset import Key, Page
from contracts.api.base import Item, ListPage

MAX_ITEMS = 200
_DEFAULT_ITEMS = 50
_MAX_CURSOR_CHARACTERS = 400
_MAX_KEY_CHARACTERS = 100


@dataclass(frozen=True)
class Listing:
    """Encodes and decodes the cursors of one list.

    Attributes:
        name: Identifies the list and its filters, so that cursors of other lists are rejected.
        key_types: The type of each part of the sort key.
    """

    name: str
    key_types: tuple[type[int] | type[str], ...]

    def to_response(self, page: Page[Item]) -> ListPage[Item]:
        """Convert a page into the API's response, with the cursor for the next page."""
        return ListPage(items=page.items, next_cursor=self.cursor(page.next_key))

    def cursor(self, key: Key | None) -> str | None:
        """Encode the sort key of a page's last item as an opaque pagination cursor. None stays None."""
        if key is None:
            return None
        text = json.dumps([self.name, *key], separators=(",", ":"))
        return base64.urlsafe_b64encode(text.encode()).rstrip(b"=").decode()

    def key(self, cursor: str) -> Key:
        """Decode a cursor into a sort key, or raise `UnprocessableError`."""
        found = _decoded(cursor)
        if isinstance(found, list) and found[:1] == [self.name]:
            key = tuple(found[1:])
            # Require the canonical encoding, so that an altered cursor is noticed.
            if self._fits(key) and self.cursor(key) == cursor:
                return key
        raise UnprocessableError(
            "the cursor does not belong to this list; start again without a cursor", code="invalid_cursor"
        )

    def _fits(self, key: tuple[Any, ...]) -> bool:
        return len(key) == len(self.key_types) and all(
            type(part) is kind and _is_harmless(part) for part, kind in zip(key, self.key_types, strict=True)
        )


@dataclass(frozen=True)
class Paging:
    """The `limit` and `cursor` query parameters of a request."""

    limit: int
    cursor: str | None

    def after(self, listing: Listing) -> Key | None:
        """Decode the request's cursor into the previous page's last sort key; None for the first page.

        Raises `UnprocessableError` if the cursor is not valid for `listing`.
        """
        return None if self.cursor is None else listing.key(self.cursor)

    def number(self, listing: Listing, beginning: int = 0) -> int:
        """Decode the cursor of a list sorted by one integer. Return `beginning` if there is no cursor."""
        return beginning if self.cursor is None else int(listing.key(self.cursor)[0])

    def paginate(self, listing: Listing, items: Iterable[Item], key: Callable[[Item], Key]) -> ListPage[Item]:
        """Sort an in-memory collection by `key`, and return the requested page of it."""
        after = self.after(listing)
        left = [item for item in sorted(items, key=key) if after is None or key(item) > after]
        return listing.to_response(Page.from_rows(left, self.limit, key))


def _paging(
    limit: Annotated[
        int, Query(ge=1, le=MAX_ITEMS, description="page size", examples=[_DEFAULT_ITEMS])
    ] = _DEFAULT_ITEMS,
    cursor: Annotated[
        str | None,
        Query(max_length=_MAX_CURSOR_CHARACTERS, description="`next_cursor` of the page before this one"),
    ] = None,
) -> Paging:
    return Paging(limit, cursor)


PagingDep = Annotated[Paging, Depends(_paging)]


def _decoded(cursor: str) -> Any:
    try:
        return from_json(base64.b64decode(cursor + "=" * (-len(cursor) % 4), altchars=b"-_", validate=True))
    except (binascii.Error, ValueError):
        return None


def _is_harmless(part: int | str) -> bool:
    if isinstance(part, str):
        return len(part) <= _MAX_KEY_CHARACTERS and part.isprintable()
    return 0 <= part < 1 << 63
