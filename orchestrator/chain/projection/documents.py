"""Documents with a version for each block that changed them.

What is preserved:

* A key has one current version: that without a ``replaced_block``.
* The rows depend on the chain alone, not on how many blocks were saved at a time.
"""

from collections.abc import Collection, Iterable, Mapping
from functools import cache
from typing import Any, TypeVar

from pydantic import TypeAdapter, ValidationError
from sqlalchemy import (
    ColumnElement,
    Select,
    bindparam,
    delete,
    func,
    intersect,
    literal,
    select,
    text,
    tuple_,
    update,
)
from sqlalchemy.orm import Session

from orchestrator.chain.projection.document_kinds import KINDS, Label, extract_labels
from orchestrator.chain.projection.state import Projected, build_state_key
from orchestrator.chain.projection.tables import DOCUMENTS, LABELS
from orchestrator.common.errors import DatabaseUnavailableError

Body = TypeVar("Body")

_IS_CURRENT = (DOCUMENTS.c.kind == bindparam("of_kind")) & DOCUMENTS.c.replaced_block.is_(None)
_CURRENT = select(DOCUMENTS.c.body).where(_IS_CURRENT).order_by(DOCUMENTS.c.key)
_OF_KEYS = _CURRENT.where(DOCUMENTS.c.key.in_(bindparam("keys")))
_REPLACE = update(DOCUMENTS).where(_IS_CURRENT, DOCUMENTS.c.key == bindparam("of_key"))
# As text, which both databases take alike: SQLAlchemy has ON CONFLICT only for each of them apart.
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
    """The documents of one session. Reading one that does not fit its type raises DatabaseUnavailableError."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._in_memory: dict[type, dict[str, Any]] = {}

    def keep_in_memory(self, *kinds: type) -> None:
        """Read all of some kinds in one statement, and answer from that. For a session that only reads."""
        query = select(DOCUMENTS.c.kind, DOCUMENTS.c.key, DOCUMENTS.c.body).order_by(DOCUMENTS.c.key)
        current = DOCUMENTS.c.kind.in_([KINDS[kind] for kind in kinds]) & DOCUMENTS.c.replaced_block.is_(None)
        rows = self._session.execute(query.where(current)).all()
        for kind in kinds:
            bodies = {key: body for name, key, body in rows if name == KINDS[kind]}
            self._in_memory[kind] = dict(zip(bodies, _parse(kind, bodies.values()), strict=True))

    def get(self, kind: type[Body], key: str) -> Body | None:
        """The current version of a key."""
        return next(iter(self.get_many(kind, [key])), None)

    def get_many(self, kind: type[Body], keys: Iterable[str]) -> list[Body]:
        """The current versions of some keys, as far as there are any, by key."""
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
        """Current versions by key: after a key, whose keys begin with the part ``under``, with all labels.

        A label whose value is None is not asked for.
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
        """Whether any document has a label with that value."""
        query = select(LABELS.c.key).filter_by(label=label, value=value).limit(1)
        return self._session.scalar(query) is not None

    def newest(self, kind: type[Body], label: Label, value: str, under: str | None, limit: int) -> list[Body]:
        """The current versions of the documents that got a label last, newest first."""
        keys = _keys(kind, label, value).where(_within(LABELS.c.key, under))
        query = keys.with_only_columns(_body(LABELS.c.key)).order_by(LABELS.c.block.desc(), LABELS.c.key)
        return _parse(kind, self._session.scalars(query.limit(limit), {"of_kind": KINDS[kind]}))

    def find_newest_page(
        self, kind: type[Body], label: Label, value: str, *, under: str | None, after: str | None, limit: int
    ) -> list[Body]:
        """A page of the documents with a label, from the last that got it to the first; after a key."""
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
        """A label's values at the keys that begin with a part."""
        query = select(LABELS.c.value).where(LABELS.c.label == label, _within(LABELS.c.key, under))
        return frozenset(self._session.scalars(query))

    def list_labels(
        self, *labels: Label, values: Collection[str] | None = None
    ) -> list[tuple[str, str, str]]:
        """Return label, key and value of some labels, optionally only with some values; reads no document."""
        query = select(LABELS.c.label, LABELS.c.key, LABELS.c.value).where(LABELS.c.label.in_(labels))
        query = query if values is None else query.where(LABELS.c.value.in_(values))
        return [(label, key, value) for label, key, value in self._session.execute(query)]

    def count(self, label: Label) -> dict[str, int]:
        """How many documents have a label, by its value."""
        query = select(LABELS.c.value, func.count()).where(LABELS.c.label == label).group_by(LABELS.c.value)
        return {value: int(count) for value, count in self._session.execute(query)}

    def save(self, states: Iterable[Projected]) -> None:
        """Add versions, oldest first and none older than the current one; of one block the last counts."""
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
        """Go back to the end of a block, which is not below what was pruned."""
        for table in (DOCUMENTS, LABELS):
            self._session.execute(delete(table).where(table.c.block > block))
        self._session.execute(
            update(DOCUMENTS).where(DOCUMENTS.c.replaced_block > block).values(replaced_block=None)
        )

    def prune(self, block: int) -> None:
        """Forget the versions that only a rewind to below that block would need."""
        self._session.execute(delete(DOCUMENTS).where(DOCUMENTS.c.replaced_block <= block))


def _keys(kind: type, label: Label, value: str) -> Select[Any]:
    return select(LABELS.c.key).filter_by(label=label, value=value, kind=KINDS[kind])


def _body(key: ColumnElement[str]) -> ColumnElement[Any]:
    # No join: without statistics, as after a rebuild, PostgreSQL compares each key with each document.
    return select(DOCUMENTS.c.body).where(_IS_CURRENT, DOCUMENTS.c.key == key).scalar_subquery()


def _within(key: ColumnElement[str], under: str | None, after: str = "") -> ColumnElement[bool]:
    # A range, because LIKE would not use the index: "0" is the character after "/".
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
            f"a stored {KINDS[kind]} cannot be read by this version; run `collegium projection rebuild`"
        ) from error
