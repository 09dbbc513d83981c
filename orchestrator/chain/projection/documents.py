"""A document store with one version per block that changed a document, so that it can be rewound.

Invariants:

* Each key has one current version, whose ``replaced_block`` is NULL.
* The rows depend only on the chain, not on how many blocks were saved at a time.
"""

from collections.abc import Collection, Iterable, Mapping
from functools import cache
from typing import Any, TypeVar

from pydantic import TypeAdapter, ValidationError
from sqlalchemy import (
    ColumnElement,
    Row,
    Select,
    bindparam,
    delete,
    func,
    intersect,
    literal,
    or_,
    select,
    text,
    true,
    tuple_,
    update,
)
from sqlalchemy.orm import Session

from collegium.common.web.errors import DatabaseUnavailableError
from orchestrator.chain.projection.document_kinds import KINDS, Label, extract_labels
from orchestrator.chain.projection.state import Projected, build_state_key
from orchestrator.chain.projection.tables import CURSOR, DOCUMENTS, LABELS

Body = TypeVar("Body")

_IS_CURRENT = (DOCUMENTS.c.kind == bindparam("of_kind")) & DOCUMENTS.c.replaced_block.is_(None)
_CURRENT = select(DOCUMENTS.c.body).where(_IS_CURRENT).order_by(DOCUMENTS.c.key)
_OF_KEYS = _CURRENT.where(DOCUMENTS.c.key.in_(bindparam("keys")))
_REPLACE = update(DOCUMENTS).where(_IS_CURRENT, DOCUMENTS.c.key == bindparam("of_key"))
# Raw SQL that works in both databases; SQLAlchemy's ON CONFLICT is specific to each dialect.
_ADD_VERSION = text(
    "INSERT INTO chain_documents (kind, key, block, replaced_block, body)"
    " VALUES (:kind, :key, :block, :replaced_block, :body) ON CONFLICT (kind, key, block)"
    " DO UPDATE SET replaced_block = excluded.replaced_block, body = excluded.body"
)
_ADD_LABEL = text(
    "INSERT INTO chain_labels (label, value, kind, key, block)"
    " VALUES (:label, :value, :kind, :key, :block) ON CONFLICT DO NOTHING"
)


class DocumentStore:
    """Access to the documents within one session.

    Reads raise DatabaseUnavailableError if a stored document does not match its type.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._in_memory: dict[type, dict[str, Any]] = {}

    def preload(self, *kinds: type) -> Row[Any] | None:
        """Cache all current state objects of these types in one query. Use only in a read-only session.

        Returns:
            A row with the columns of `CURSOR`, or None if there is no cursor or no such object.
        """
        columns = select(DOCUMENTS.c.kind, DOCUMENTS.c.key, DOCUMENTS.c.body, CURSOR)
        query = columns.outerjoin_from(DOCUMENTS, CURSOR, true()).order_by(DOCUMENTS.c.key)
        current = DOCUMENTS.c.kind.in_([KINDS[kind] for kind in kinds]) & DOCUMENTS.c.replaced_block.is_(None)
        rows = self._session.execute(query.where(current)).all()
        for kind in kinds:
            bodies = {key: body for name, key, body, *_ in rows if name == KINDS[kind]}
            self._in_memory[kind] = dict(zip(bodies, _parse(kind, bodies.values()), strict=True))
        return rows[0] if rows and rows[0].number is not None else None

    def get(self, kind: type[Body], key: str) -> Body | None:
        """Return the current state object of type `kind`, such as a task or round, under `key`; else None."""
        return next(iter(self.get_many(kind, [key])), None)

    def get_many(self, kind: type[Body], keys: Iterable[str]) -> list[Body]:
        """Return the current state objects of type `kind` for those keys that exist, ordered by key."""
        if (cached := self._in_memory.get(kind)) is not None:
            return [cached[key] for key in sorted(cached.keys() & set(keys))]
        return _parse(kind, self._session.scalars(_OF_KEYS, {"of_kind": KINDS[kind], "keys": list(keys)}))

    def find(
        self,
        kind: type[Body],
        labels: Mapping[Label, int | str | None] | None = None,
        *,
        under: str | None = None,
        after: str = "",
        limit: int | None = None,
    ) -> list[Body]:
        """Return the matching documents (current states of tasks, rounds and so on), ordered by key.

        Args:
            kind: The documents' type.
            labels: The required value in each secondary index. Entries whose value is None are ignored.
            under: Search only below this parent key, such as a task's key for its rounds.
            after: Return only keys greater than this.
            limit: Maximum number of documents.
        """
        labelled = [
            _keys(kind, label, str(value)).where(_within(LABELS.c.key, under, after))
            for label, value in (labels or {}).items()
            if value is not None
        ]
        if not labelled and under is None and (cached := self._in_memory.get(kind)) is not None:
            return [body for key, body in cached.items() if key > after][:limit]
        if labelled:
            keys = intersect(*labelled).order_by("key").limit(limit).subquery()
            query = select(_body(keys.c.key)).select_from(keys).order_by(keys.c.key)
        else:
            query = _CURRENT.where(_within(DOCUMENTS.c.key, under, after)).limit(limit)
        return _parse(kind, self._session.scalars(query, {"of_kind": KINDS[kind]}))

    def has(self, label: Label, value: str) -> bool:
        """Return whether the secondary index `label` has an entry with this value."""
        query = select(LABELS.c.key).filter_by(label=label, value=value).limit(1)
        return self._session.scalar(query) is not None

    def newest(self, kind: type[Body], label: Label, value: str, limit: int) -> list[Body]:
        """Return the state objects (documents) indexed under `label` = `value`, latest indexed first.

        Args:
            kind: The documents' type.
            label: The secondary index to search.
            value: The label's value.
            limit: Maximum number of documents.
        """
        keys = _keys(kind, label, value)
        query = keys.with_only_columns(_body(LABELS.c.key)).order_by(LABELS.c.block.desc(), LABELS.c.key)
        return _parse(kind, self._session.scalars(query.limit(limit), {"of_kind": KINDS[kind]}))

    def find_newest_page(
        self, kind: type[Body], label: Label, value: str, *, under: str | None, after: str | None, limit: int
    ) -> list[Body]:
        """Return a page of the state objects (documents) with `label` = `value`, latest indexed first.

        Args:
            kind: The documents' type.
            label: The secondary index to search.
            value: The label's value.
            under: Search only below this parent key, such as a task's key for its rounds; None searches all.
            after: The key of the previous page's last document, or None for the first page.
            limit: The page size.
        """
        keys = _keys(kind, label, value).add_columns(LABELS.c.block).where(_within(LABELS.c.key, under))
        if after is not None:
            block = keys.with_only_columns(LABELS.c.block).where(LABELS.c.key == after).correlate(None)
            keys = keys.where(
                tuple_(LABELS.c.block, LABELS.c.key) < tuple_(block.scalar_subquery(), literal(after))
            )
        page = keys.order_by(LABELS.c.block.desc(), LABELS.c.key.desc()).limit(limit).subquery()
        query = select(_body(page.c.key)).select_from(page).order_by(page.c.block.desc(), page.c.key.desc())
        return _parse(kind, self._session.scalars(query, {"of_kind": KINDS[kind]}))

    def label_values(self, label: Label, *, under: str) -> frozenset[str]:
        """Return the distinct values in the secondary index `label`, among keys with the prefix `under`."""
        query = select(LABELS.c.value).where(LABELS.c.label == label, _within(LABELS.c.key, under))
        return frozenset(self._session.scalars(query))

    def list_labels(self, wanted: Mapping[Label, Collection[str] | None]) -> list[tuple[str, str, str]]:
        """Return the secondary index's (label, document key, value) rows. No document is loaded.

        Args:
            wanted: For each label, the values to return; None for all.
        """
        conditions = (
            (LABELS.c.label == label) & (true() if values is None else LABELS.c.value.in_(values))
            for label, values in wanted.items()
        )
        query = select(LABELS.c.label, LABELS.c.key, LABELS.c.value).where(or_(*conditions))
        return [(label, key, value) for label, key, value in self._session.execute(query)]

    def count(self, label: Label) -> dict[str, int]:
        """Count the stored state objects, such as rounds, for each value in the secondary index `label`."""
        query = select(LABELS.c.value, func.count()).where(LABELS.c.label == label).group_by(LABELS.c.value)
        return {value: int(count) for value, count in self._session.execute(query)}

    def save(self, states: Iterable[Projected]) -> None:
        """Store state objects as new document versions, mark the previous ones as replaced, and index them.

        Of several versions of a document in the same block, only the last is stored.

        The states must be given oldest first, and none may be older than its stored version.
        """
        bodies: dict[tuple[str, str], dict[int, object]] = {}
        labels: dict[tuple[str, str, str, str], int] = {}
        for state in states:
            kind, key = KINDS[type(state)], build_state_key(state)
            bodies.setdefault((kind, key), {})[state.changed_block] = state
            for label, value in extract_labels(state):
                labels.setdefault((label.value, value, kind, key), state.changed_block)
        replaced = [
            {"of_kind": kind, "of_key": key, "replaced_block": min(by_block)}
            for (kind, key), by_block in bodies.items()
        ]
        versions = [
            {"kind": kind, "key": key, "block": block, "replaced_block": next_block, "body": _json(body)}
            for (kind, key), by_block in bodies.items()
            for (block, body), next_block in zip(by_block.items(), [*by_block, None][1:], strict=True)
        ]
        labelled = [
            {"label": label, "value": value, "kind": kind, "key": key, "block": block}
            for (label, value, kind, key), block in labels.items()
        ]
        for statement, rows in ((_REPLACE, replaced), (_ADD_VERSION, versions), (_ADD_LABEL, labelled)):
            if rows:
                self._session.execute(statement, rows)

    def rewind(self, block: int) -> None:
        """Undo all document versions and index entries after `block`, for a chain reorganisation.

        The block must not be older than the last pruning.
        """
        for table in (DOCUMENTS, LABELS):
            self._session.execute(delete(table).where(table.c.block > block))
        self._session.execute(
            update(DOCUMENTS).where(DOCUMENTS.c.replaced_block > block).values(replaced_block=None)
        )

    def prune(self, block: int) -> None:
        """Delete old versions of tasks, rounds and other states that were replaced in `block` or earlier.

        Afterwards, `rewind` can go back no further than `block`.
        """
        self._session.execute(delete(DOCUMENTS).where(DOCUMENTS.c.replaced_block <= block))


def _keys(kind: type, label: Label, value: str) -> Select[Any]:
    return select(LABELS.c.key).filter_by(label=label, value=value, kind=KINDS[kind])


def _body(key: ColumnElement[str]) -> ColumnElement[Any]:
    # A subquery, not a join: without statistics, as after a rebuild, PostgreSQL would compare every key with
    # every document.
    return select(DOCUMENTS.c.body).where(_IS_CURRENT, DOCUMENTS.c.key == key).scalar_subquery()


def _within(key: ColumnElement[str], under: str | None, after: str = "") -> ColumnElement[bool]:
    # A range, because LIKE would not use the index. "0" is the character after "/".
    return key > after if under is None else (key > max(after, f"{under}/")) & (key < f"{under}0")


@cache
def _adapter(name: str) -> TypeAdapter[Any]:
    return TypeAdapter(next(kind for kind in KINDS if KINDS[kind] == name))


def _json(body: object) -> str:
    return _adapter(KINDS[type(body)]).dump_json(body).decode()


def _parse(kind: type[Body], texts: Iterable[str]) -> list[Body]:
    try:
        return list(map(_adapter(KINDS[kind]).validate_json, texts))
    except ValidationError as error:
        raise DatabaseUnavailableError(
            f"a stored {KINDS[kind]} cannot be read by this version; run `collegium hub projection --rebuild`"
        ) from error
