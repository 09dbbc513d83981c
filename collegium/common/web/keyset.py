"""Keyset pagination: a page starts after a sort key, so concurrent inserts cannot shift it."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

Item = TypeVar("Item")
Mapped = TypeVar("Mapped")

Key = tuple[int | str, ...]
"""An item's sort key."""

NEWEST = (1 << 63) - 1
"""Start key for lists that are sorted by descending id."""


@dataclass(frozen=True)
class Page(Generic[Item]):
    """One page of items. `next_key` is the last item's key if more follow, otherwise None."""

    items: tuple[Item, ...]
    next_key: Key | None

    @classmethod
    def from_rows(cls, found: Sequence[Item], limit: int, key: Callable[[Item], Key]) -> "Page[Item]":
        """Build a page from the result of a query for `limit + 1` rows.

        Args:
            found: Sorted rows; an extra row signals that another page follows.
            limit: Page size.
            key: Returns a row's sort key.
        """
        items = tuple(found[:limit])
        return cls(items, key(items[-1]) if len(found) > limit and items else None)

    def map(self, convert: Callable[[Item], Mapped]) -> "Page[Mapped]":
        """Return the same page with `convert` applied to each item."""
        return Page(tuple(convert(item) for item in self.items), self.next_key)
