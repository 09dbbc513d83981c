"""Stored credentials, and their cascading revocation (ADR 0070).

Every credential has a column ``issuers``: all that it was derived from, directly or not, as labels such as
``token:5``. Revoking a credential deletes every row that lists it or a token that is deleted with it. Expiry
deletes only the expired row.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from sqlalchemy import JSON, MetaData, String, Text, cast, delete, select
from sqlalchemy.orm import Mapped, Session, mapped_column

from collegium.database.base import Record, RowNumber

TOKENS_TABLE, TOKEN_KIND = "api_tokens", "token"
UNIQUE_IDS = {"sqlite_autoincrement": True}
"""Options of an issuer's table. Ids are never reused, because ``issuers`` refers to them."""


class DerivedRecord(Record):
    """A credential that is revoked with any of its ``issuers``."""

    __abstract__ = True

    issuers: Mapped[list[str]] = mapped_column(JSON, default_factory=list, kw_only=True, sort_order=4)


class Credential(DerivedRecord):
    """A hashed secret that expires."""

    __abstract__ = True

    # `sort_order` keeps the columns in the order of the hub's released schema.
    id: Mapped[int] = mapped_column(RowNumber, primary_key=True, init=False, sort_order=1)
    secret_hash: Mapped[str] = mapped_column(String(64), unique=True, repr=False, sort_order=1)
    name: Mapped[str] = mapped_column(String(100), sort_order=1)
    expires_unix_s: Mapped[int] = mapped_column(kw_only=True, sort_order=3)


def remove_expired(unit: Session, table: type[Credential], now_unix_s: int) -> None:
    """Delete a table's expired credentials. Needs a write transaction."""
    unit.execute(delete(table).where(table.expires_unix_s <= now_unix_s))


@dataclass(frozen=True)
class Lineage:
    """Tracks which of an API's credentials derive from which.

    Attributes:
        kinds: The classes of the records that can issue credentials, each with the prefix of its labels.
        load_tables: Returns all tables. Those with a column ``issuers`` hold credentials.
    """

    kinds: Mapping[type[Any], str]
    load_tables: Callable[[], MetaData]

    def format_label(self, issuer: Any) -> str:
        """Return the ``kind:id`` string by which derived credentials refer to an issuer."""
        return f"{self.kinds[type(issuer)]}:{issuer.id}"

    def collect_issuers(self, unit: Session, sources: Iterable[Record]) -> list[str]:
        """Return the ``issuers`` of a credential that is derived from `sources`.

        Leaves out deleted ones, so that the list stays short when each token creates its successor.
        """
        labels: set[str] = set()
        for source in sources:
            labels.add(self.format_label(source))
            labels.update(source.issuers if isinstance(source, DerivedRecord) else ())
        kept: list[str] = []
        for table, kind in self.kinds.items():
            if ids := [int(each.partition(":")[2]) for each in labels if each.startswith(f"{kind}:")]:
                kept += (f"{kind}:{each}" for each in unit.scalars(select(table.id).where(table.id.in_(ids))))
        return sorted(kept)

    def revoke_derived(self, unit: Session, issuer: Any, keep: Collection[Any] = ()) -> None:
        """Delete every credential derived from `issuer`, directly or indirectly, but not `issuer` itself.

        Args:
            unit: A write transaction.
            issuer: The credential or user whose derived credentials are revoked.
            keep: Derived credentials that survive. What is derived from them does not.
        """
        pending = [self.format_label(issuer)]
        while pending:
            # A text search works on both databases; the quotes keep token:1 from matching token:12.
            pattern = f'"{pending.pop()}"'
            for table in self.load_tables().tables.values():
                if "issuers" in table.c:
                    kept = [each.id for each in (issuer, *keep) if each.__table__ is table]
                    rows = delete(table).where(
                        cast(table.c.issuers, Text).contains(pattern), table.c.id.not_in(kept)
                    )
                    deleted = unit.scalars(rows.returning(table.c.id)).all()
                    if table.name == TOKENS_TABLE:
                        # Rotation gives a token issuers that its earlier descendants do not list.
                        pending += (f"{TOKEN_KIND}:{each}" for each in deleted)
