"""Cursor pagination: requests take `limit` and `cursor`, responses have `items` and `next_cursor`.

A cursor is opaque but not secret. It encodes the list's id and the last item's key, and is validated like
any other input.
"""

import base64
import binascii
import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Annotated, Any, TypeVar

from fastapi import Depends, Query, Request
from pydantic_core import from_json

from collegium.common.web.errors import UnprocessableError
from collegium.common.web.keyset import Key, Page
from contracts.api.base import Item, ListPage

MAX_ITEMS = 200
_DEFAULT_ITEMS = 50
_MAX_CURSOR_CHARACTERS = 400
_MAX_KEY_CHARACTERS = 100

Part = TypeVar("Part", int, str)


@dataclass(frozen=True)
class Paging:
    """A request for one page of a list.

    Attributes:
        list_id: Identifies the list and its filters, so that cursors of other lists are rejected.
        limit: Page size.
        cursor: The previous page's `next_cursor`, or None for the first page.
    """

    list_id: str
    limit: int
    cursor: str | None

    def after(self, *key_types: type[int] | type[str]) -> Key | None:
        """Decode the cursor into the previous page's last sort key; None for the first page.

        Raises:
            UnprocessableError: The cursor is of another list, or its key's parts do not have `key_types`.
        """
        if self.cursor is None:
            return None
        found = _decoded(self.cursor)
        key = tuple(found[1:]) if isinstance(found, list) else ()
        is_valid = tuple(map(type, key)) == key_types and all(map(_is_harmless, key))
        # Encoding the key again checks the list's id, and that the cursor is in canonical form.
        if is_valid and self.encode_cursor(key) == self.cursor:
            return key
        raise UnprocessableError(
            "the cursor does not belong to this list; start again without a cursor", code="invalid_cursor"
        )

    def number(self, beginning: int = 0) -> int:
        """Decode the cursor of a list sorted by one integer. Return `beginning` if there is no cursor."""
        key = self.after(int)
        return beginning if key is None else int(key[0])

    def encode_cursor(self, key: Key) -> str:
        """Encode the sort key of a page's last item as the cursor of the next page."""
        text = json.dumps([self.list_id, *key], separators=(",", ":"))
        return base64.urlsafe_b64encode(text.encode()).rstrip(b"=").decode()

    def respond(self, page: Page[Item]) -> ListPage[Item]:
        """Convert a page into the API's response, with the cursor for the next page."""
        cursor = None if page.next_key is None else self.encode_cursor(page.next_key)
        return ListPage(items=page.items, next_cursor=cursor)

    def by_key(
        self, items: Iterable[Item], key: Callable[[Item], Part], key_type: type[Part]
    ) -> ListPage[Item]:
        """Sort an in-memory collection by a unique key, and return the requested page of it."""
        after = self.after(key_type)
        left = [item for item in sorted(items, key=key) if after is None or (key(item),) > after]
        return self.respond(Page.from_rows(left, self.limit, lambda item: (key(item),)))

    def by_position(self, items: Sequence[Item]) -> ListPage[Item]:
        """Return the requested page of a sequence that has no sort key."""
        return self.respond(self.select_indexes(len(items)).map(lambda index: items[index]))

    def select_indexes(self, total: int) -> Page[int]:
        """Return the indexes of the requested page in a list of `total` items."""
        return Page.from_rows(range(self.number(), total), self.limit, lambda index: (index + 1,))


def derive_list_id(path: str, query: Mapping[str, str]) -> str:
    """Return a short hash of a list's URL path and filters."""
    filters = sorted(each for each in query.items() if each[0] not in ("limit", "cursor"))
    return sha256(json.dumps([path, filters]).encode()).hexdigest()[:16]


def _paging(
    request: Request,
    limit: Annotated[
        int, Query(ge=1, le=MAX_ITEMS, description="page size", examples=[_DEFAULT_ITEMS])
    ] = _DEFAULT_ITEMS,
    cursor: Annotated[
        str | None,
        Query(max_length=_MAX_CURSOR_CHARACTERS, description="`next_cursor` of the page before this one"),
    ] = None,
) -> Paging:
    return Paging(derive_list_id(request.scope["path"], request.query_params), limit, cursor)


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
