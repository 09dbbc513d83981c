"""Keyset pagination: a page starts after a sort key, so concurrent inserts cannot shift it."""

from collections.abc import Callable, Iterable, Sequence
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

    @classmethod
    def paginate(
        cls, items: Iterable[Item], after: Key | None, limit: int, key: Callable[[Item], Key]
    ) -> "Page[Item]":
        """Sort an in-memory collection and return one page of it.

        Args:
            items: All items, in any order.
            after: Key to start after, or None for the first page.
            limit: Page size.
            key: Returns an item's sort key.
        """
        sorted_items = sorted(items, key=key)
        left = [item for item in sorted_items if after is None or key(item) > after]
        return cls.from_rows(left[: limit + 1], limit, key)

    def map(self, convert: Callable[[Item], Mapped]) -> "Page[Mapped]":
        """Return the same page with `convert` applied to each item."""
        return Page(tuple(convert(item) for item in self.items), self.next_key)
