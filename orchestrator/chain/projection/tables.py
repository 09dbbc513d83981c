"""Database tables of the projection, which can be rebuilt from the chain, and of display names."""

from sqlalchemy import BigInteger, Column, Index, String, Table, Text, text
from sqlalchemy.orm import Mapped, mapped_column

from collegium.common.database.base import Base, DigestText

# Lists are paged by key, so PostgreSQL must sort bytewise and not by the server's locale.
DocumentKey = String(100).with_variant(String(100, collation="C"), "postgresql")
_CURRENT, _REPLACED = text("replaced_block IS NULL"), text("replaced_block IS NOT NULL")

CURSOR = Table(
    "chain_cursor",
    Base.metadata,
    Column("id", BigInteger, primary_key=True, autoincrement=False),
    Column("number", BigInteger, nullable=False),
    Column("hash", DigestText, nullable=False),
    Column("parent_hash", DigestText, nullable=False),
    Column("timestamp_unix_s", BigInteger, nullable=False),
    Column("final_number", BigInteger, nullable=False),
)
"""The last indexed block; one row."""

BLOCKS = Table(
    "chain_blocks",
    Base.metadata,
    Column("number", BigInteger, primary_key=True, autoincrement=False),
    Column("hash", DigestText, nullable=False),
)
"""The hashes of the newest indexed blocks."""

DOCUMENTS = Table(
    "chain_documents",
    Base.metadata,
    Column("kind", String(20), primary_key=True),
    Column("key", DocumentKey, primary_key=True),
    Column("block", BigInteger, primary_key=True, index=True),
    Column("replaced_block", BigInteger),
    Column("body", Text, nullable=False),
    Index(
        "ix_chain_documents_current",
        "kind",
        "key",
        unique=True,
        sqlite_where=_CURRENT,
        postgresql_where=_CURRENT,
    ),
    Index(
        "ix_chain_documents_replaced", "replaced_block", sqlite_where=_REPLACED, postgresql_where=_REPLACED
    ),
)
"""Document versions: the JSON that is valid from the end of ``block`` until ``replaced_block``."""

LABELS = Table(
    "chain_labels",
    Base.metadata,
    Column("label", String(20), primary_key=True),
    Column("value", String(100), primary_key=True),
    Column("kind", String(20), primary_key=True),
    Column("key", DocumentKey, primary_key=True),
    Column("block", BigInteger, nullable=False, index=True),
    Index("ix_chain_labels_key", "label", "key"),
)
"""The documents' secondary index; each label applies from ``block`` on."""

PROJECTION_TABLES = (CURSOR, BLOCKS, DOCUMENTS, LABELS)


class NameRow(Base):
    """The display name of a node (keyed by address) or of a task (keyed by spec digest)."""

    __tablename__ = "names"

    subject: Mapped[str] = mapped_column(DigestText, primary_key=True)
    name: Mapped[str] = mapped_column(String(100))
