"""Issuing, authentication, expiry and cascading revocation of stored credentials.

Every credential has a column ``issuers``: all that it was derived from, directly or not, as labels such as
``token:5``. Revoking a credential deletes every row that lists it or a token that is deleted with it. Expiry
deletes only the expired row.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Self

from sqlalchemy import JSON, MetaData, String, Text, cast, delete, inspect, select
from sqlalchemy.orm import Mapped, Session, mapped_column

from collegium.common.database.base import DataclassTable, RowNumber
from collegium.common.web.errors import UnauthenticatedError
from collegium.common.web.tokens import generate_secret, hash_secret

_TOKENS_TABLE, TOKEN_KIND = "api_tokens", "token"
UNIQUE_IDS = {"sqlite_autoincrement": True}
"""Options of an issuer's table. Ids are never reused, because ``issuers`` refers to them."""


class DerivedRecord(DataclassTable):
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

    def is_expired(self, now_unix_s: int) -> bool:
        """Return whether its lifetime is over."""
        return self.expires_unix_s <= now_unix_s

    @classmethod
    def remove_expired(cls, unit: Session, now_unix_s: int) -> None:
        """Delete the table's expired credentials. Needs a write transaction."""
        unit.execute(delete(cls).where(cls.expires_unix_s <= now_unix_s))


class ApiToken(Credential):
    """A bearer token of the hub, a node or a hospital. Each API adds the columns for its permissions."""

    __abstract__ = True
    __tablename__ = _TOKENS_TABLE
    __table_args__ = UNIQUE_IDS

    @classmethod
    def issue(cls, unit: Session, now_unix_s: int, **columns: Any) -> tuple[Self, str]:
        """Store a new token, delete the expired ones, and return the token and its secret."""
        cls.remove_expired(unit, now_unix_s)
        token = cls(secret_hash="", **columns)
        secret = token.replace_secret()
        unit.add(token)
        unit.flush()
        return token, secret

    @classmethod
    def authenticate(cls, unit: Session, secrets: Iterable[str], now_unix_s: int) -> dict[str, Self]:
        """Return the unexpired tokens by their secrets. The lookup is by hash, so its timing reveals none."""
        by_hash = {hash_secret(secret): secret for secret in secrets}
        found = unit.scalars(select(cls).where(cls.secret_hash.in_(by_hash)))
        return {by_hash[each.secret_hash]: each for each in found if not each.is_expired(now_unix_s)}

    def replace_secret(self) -> str:
        """Give the token a new secret, and return it. Only its hash is stored."""
        self.secret_hash = hash_secret(secret := generate_secret())
        return secret


@dataclass(frozen=True)
class CredentialTree:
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

    def collect_issuers(
        self, unit: Session, sources: Iterable[DataclassTable | None], now_unix_s: int
    ) -> list[str]:
        """Return the ``issuers`` of a credential that is derived from `sources`.

        Leaves out deleted ones, so that the list stays short when each token creates its successor.

        Raises:
            UnauthenticatedError: A source has expired, or is None because it was revoked. A client can delay
                its request's body until then, so load them in the transaction that stores the credential.
        """
        labels: set[str] = set()
        for source in sources:
            if source is None or (isinstance(source, Credential) and source.is_expired(now_unix_s)):
                raise UnauthenticatedError("your token or session is no longer valid; get a new one")
            labels.add(self.format_label(source))
            labels.update(source.issuers if isinstance(source, DerivedRecord) else ())
        kept: list[str] = []
        for table, kind in self.kinds.items():
            if ids := [int(each.partition(":")[2]) for each in labels if each.startswith(f"{kind}:")]:
                kept += (f"{kind}:{each}" for each in unit.scalars(select(table.id).where(table.id.in_(ids))))
        return sorted(kept)

    def revoke(self, unit: Session, issuer: Any, keep: Collection[Any] = ()) -> None:
        """Like `revoke_derived`, but also delete `issuer` itself."""
        self.revoke_derived(unit, issuer, keep)
        unit.delete(issuer)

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
                    if table.name == _TOKENS_TABLE:
                        # Rotation gives a token issuers that its earlier descendants do not list.
                        pending += (f"{TOKEN_KIND}:{each}" for each in deleted)
        # The issuer may have loaded some of the deleted rows, as a user does its passkeys.
        for name in inspect(issuer).mapper.relationships.keys():  # noqa: SIM118
            unit.expire(issuer, [name])
