"""The node's SQLite database of stored replies, aggregates, failures and refused app bundles.

These invariants hold even if the process is killed at any point:

* A reply is stored before it is sent. In particular, a vote's salt is stored before its commitment leaves.
* A stored reply never changes. A second one with the same key is dropped, and the first is returned.

Messages are stored unsigned, and are signed on sending with the key that the node has then.

The key of a reply is (task, round, kind, context), because after a chain reorganisation the same round can
recur with another context and then needs a new reply.
"""

import sqlite3
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Literal, Self, TypeVar

from pydantic import BaseModel, ConfigDict, TypeAdapter

from contracts.api.rounds import VoterMetric
from contracts.digests import Digest
from contracts.protocol.messages import Attestation, Commit, Opening, Reveal
from contracts.task.label_correction import StatedMixes
from tier_global.rounds.stages import Stage

Kind = Literal["proposal", "vote", "attestation"]

_SCHEMA = """
CREATE TABLE IF NOT EXISTS replies (
    task INTEGER NOT NULL,
    round INTEGER NOT NULL,
    kind TEXT NOT NULL,
    context TEXT NOT NULL,
    body TEXT NOT NULL,
    stored_at TEXT NOT NULL DEFAULT (strftime('%Y-%m-%dT%H:%M:%fZ', 'now')),
    PRIMARY KEY (task, round, kind, context)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS refused_bundles (
    digest TEXT PRIMARY KEY,
    messages INTEGER NOT NULL,
    refused_at TEXT NOT NULL
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS failures (
    task INTEGER NOT NULL,
    round INTEGER NOT NULL,
    stage TEXT NOT NULL,
    code TEXT NOT NULL,
    reason TEXT NOT NULL,
    failed_at TEXT NOT NULL,
    PRIMARY KEY (task, round, stage)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS aggregates (
    task INTEGER NOT NULL,
    round INTEGER NOT NULL,
    inputs_digest TEXT NOT NULL,
    digest TEXT NOT NULL,
    PRIMARY KEY (task, round)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS stated_mixes (
    task INTEGER NOT NULL,
    model_digest TEXT NOT NULL,
    body TEXT NOT NULL,
    PRIMARY KEY (task, model_digest)
) WITHOUT ROWID
"""
MAX_FAILURES = 50
"""How many of the newest failures are kept."""
MAX_REASON_CHARACTERS = 500
MAX_REFUSED_BUNDLES = 50
"""How many of the newest refused bundles are kept; a hostile hub can invent any number."""
_BUSY_TIMEOUT_S = 10.0
_MIXES: TypeAdapter[StatedMixes] = TypeAdapter(StatedMixes)


class _Stored(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid", ser_json_inf_nan="strings")


class StoredProposal(_Stored):
    """The result of training: the opening and the report. The adapter is in the round's folder."""

    opening: Opening
    report: str
    seconds: Mapping[str, float]


class StoredVote(_Stored):
    """The result of scoring: commitment, reveal, and every loss (including NaN) by candidate digest."""

    commit: Commit
    reveal: Reveal
    losses_nats: Mapping[Digest, float]
    seconds: Mapping[str, float]
    voter_metric: VoterMetric | None = None
    """The metric of the aggregate of all usable proposals, if the vote has evaluated that."""


class StoredAttestation(_Stored):
    """The node's attestation of a round's aggregate."""

    attestation: Attestation
    seconds: Mapping[str, float]
    voter_metric: VoterMetric | None = None


class ReplySummary(BaseModel):
    """A proposal, vote or attestation that the node has stored."""

    model_config = ConfigDict(frozen=True)

    task: int
    round: int
    kind: Kind
    stored_at: str


class FailureSummary(BaseModel):
    """Why the node failed in one stage of a round. ``reason`` is for its operator only."""

    model_config = ConfigDict(frozen=True)

    task: int
    round: int
    stage: Stage
    code: str
    reason: str
    failed_at: str


class RefusedBundle(BaseModel):
    """An app bundle that the hub used and that is not in ``allowed_bundles``."""

    model_config = ConfigDict(frozen=True)

    digest: Digest
    messages: int
    refused_at: str
    """When the last message with this bundle arrived."""


Stored = TypeVar("Stored", StoredProposal, StoredVote, StoredAttestation)

_KIND: dict[type[_Stored], Kind] = {
    StoredProposal: "proposal",
    StoredVote: "vote",
    StoredAttestation: "attestation",
}


class NodeDatabase:
    """The node's SQLite file, created if missing. Safe to use from several processes at once."""

    def __init__(self, path: Path) -> None:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._connection = sqlite3.connect(path, timeout=_BUSY_TIMEOUT_S, isolation_level=None)
        path.chmod(0o600)  # the votes' salts must stay secret until they are revealed
        self._connection.row_factory = sqlite3.Row
        self._connection.execute("PRAGMA journal_mode = WAL")
        self._connection.execute("PRAGMA synchronous = FULL")
        self._connection.executescript(_SCHEMA)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the database connection."""
        self._connection.close()

    def find(self, model: type[Stored], task: int, round_number: int, context: str) -> Stored | None:
        """Return the proposal, vote or attestation that the node stored for a round, or None.

        Args:
            model: The kind of reply: ``StoredProposal``, ``StoredVote`` or ``StoredAttestation``.
            task: The task's number.
            round_number: The round's number within the task.
            context: The on-chain hash of the round's state that the reply was made for.
        """
        row = self._connection.execute(
            "SELECT body FROM replies WHERE task = ? AND round = ? AND kind = ? AND context = ?",
            (task, round_number, _KIND[model], context),
        ).fetchone()
        return None if row is None else model.model_validate_json(row[0])

    def store(self, reply: Stored, task: int, round_number: int, context: str) -> Stored:
        """Durably store the node's proposal, vote or attestation for a round, and return the stored one.

        The first write wins: if one of this kind exists for the same round and context, it is returned
        instead.

        Args:
            reply: The result to store.
            task: The task's number.
            round_number: The round's number within the task.
            context: The on-chain hash of the round's state that the reply was made for.
        """
        with self._transaction():
            self._connection.execute(
                "INSERT INTO replies (task, round, kind, context, body) VALUES (?, ?, ?, ?, ?)"
                " ON CONFLICT DO NOTHING",
                (task, round_number, _KIND[type(reply)], context, reply.model_dump_json()),
            )
            stored = self.find(type(reply), task, round_number, context)
        assert stored is not None
        return stored

    def losses_nats(self, task: int, round_number: int) -> dict[str, float]:
        """Return the held-out loss, in nats, of each adapter that the node evaluated to vote in a round.

        The keys are ``Candidate.digest``. The result is empty if no vote is stored.
        """
        votes = self._list_votes(task, round_number)
        return {digest: loss for each in votes for digest, loss in each.losses_nats.items()}

    def find_voter_metric(self, task: int, round_number: int, aggregate_key: str) -> VoterMetric | None:
        """Return an aggregate's metric, if a vote has evaluated it. The key is its ``Candidate.digest``."""
        votes = self._list_votes(task, round_number)
        return next((each.voter_metric for each in votes if aggregate_key in each.losses_nats), None)

    def _list_votes(self, task: int, round_number: int) -> list[StoredVote]:
        rows = self._connection.execute(
            "SELECT body FROM replies WHERE task = ? AND round = ? AND kind = 'vote'", (task, round_number)
        )
        return [StoredVote.model_validate_json(body) for (body,) in rows]

    def store_mixes(self, task: int, model_digest: str, mixes: StatedMixes) -> None:
        """Store what the proposals behind a model have stated about labels."""
        self._connection.execute(
            "INSERT OR REPLACE INTO stated_mixes VALUES (?, ?, ?)",
            (task, model_digest, _MIXES.dump_json(mixes).decode()),
        )

    def find_mixes(self, task: int, model_digest: str) -> StatedMixes:
        """Return what `store_mixes` has stored for a model, or nothing."""
        row = self._connection.execute(
            "SELECT body FROM stated_mixes WHERE task = ? AND model_digest = ?", (task, model_digest)
        ).fetchone()
        return {} if row is None else _MIXES.validate_json(row[0])

    def store_aggregate(self, task: int, round_number: int, inputs_digest: str, digest: str) -> None:
        """Store the digest of an aggregate that the node computed from a parent that it had verified.

        Args:
            task: The task's number.
            round_number: The round's number within the task.
            inputs_digest: The result of ``hash_aggregate_inputs``.
            digest: The aggregate's digest; zero if the proposals have no valid aggregate.
        """
        self._connection.execute(
            "INSERT OR REPLACE INTO aggregates VALUES (?, ?, ?, ?)",
            (task, round_number, inputs_digest, digest),
        )

    def find_aggregate(self, task: int, round_number: int, inputs_digest: str) -> str | None:
        """Return the digest that the node computed for a round from these inputs, or None."""
        row = self._connection.execute(
            "SELECT digest FROM aggregates WHERE task = ? AND round = ? AND inputs_digest = ?",
            (task, round_number, inputs_digest),
        ).fetchone()
        return None if row is None else str(row[0])

    def last_aggregated_rounds(self) -> dict[int, int]:
        """Return, by task, the last round whose aggregate the node computed."""
        return dict(self._connection.execute("SELECT task, max(round) FROM aggregates GROUP BY task"))

    def list_replies(self) -> list[ReplySummary]:
        """List the node's stored proposals, votes and attestations, oldest first."""
        rows = self._connection.execute("SELECT task, round, kind, stored_at FROM replies ORDER BY stored_at")
        return [ReplySummary(**row) for row in rows]

    def record_failure(self, task: int, round_number: int, stage: Stage, code: str, reason: str) -> None:
        """Store why the node failed at one step of a round (train, commit, ...), for its operator.

        Replaces an earlier failure of the same step, and deletes all but the newest ``MAX_FAILURES`` entries.

        Args:
            task: The task's number.
            round_number: The round's number within the task.
            stage: The stage that failed.
            code: The refusal code that was sent to the hub.
            reason: Details for the operator, truncated to ``MAX_REASON_CHARACTERS``.
        """
        with self._transaction():
            self._connection.execute(
                "INSERT OR REPLACE INTO failures"
                " VALUES (?, ?, ?, ?, ?, strftime('%Y-%m-%dT%H:%M:%fZ', 'now'))",
                (task, round_number, stage, code, reason[:MAX_REASON_CHARACTERS]),
            )
            self._connection.execute(
                "DELETE FROM failures WHERE (task, round, stage) NOT IN"
                " (SELECT task, round, stage FROM failures ORDER BY failed_at DESC, round DESC LIMIT ?)",
                (MAX_FAILURES,),
            )

    def clear_failure(self, task: int, round_number: int, stage: Stage) -> None:
        """Delete the stored failure, if any, of one step of a round that has since succeeded.

        Args:
            task: The task's number.
            round_number: The round's number within the task.
            stage: The stage that succeeded.
        """
        self._connection.execute(
            "DELETE FROM failures WHERE task = ? AND round = ? AND stage = ?", (task, round_number, stage)
        )

    def failures(self) -> list[FailureSummary]:
        """Return the steps of rounds at which this node failed, with the reasons, oldest first."""
        rows = self._connection.execute("SELECT * FROM failures ORDER BY failed_at, round")
        return [FailureSummary(**row) for row in rows]

    def record_refused_bundle(self, digest: str) -> None:
        """Count one message that was refused because the Flower app bundle with this digest is not allowed.

        Deletes all but the ``MAX_REFUSED_BUNDLES`` most recently refused bundles.
        """
        with self._transaction():
            self._connection.execute(
                "INSERT INTO refused_bundles VALUES (?, 1, strftime('%Y-%m-%dT%H:%M:%fZ', 'now'))"
                " ON CONFLICT (digest) DO UPDATE SET"
                " messages = messages + 1, refused_at = excluded.refused_at",
                (digest,),
            )
            self._connection.execute(
                "DELETE FROM refused_bundles WHERE digest NOT IN"
                " (SELECT digest FROM refused_bundles ORDER BY refused_at DESC, digest LIMIT ?)",
                (MAX_REFUSED_BUNDLES,),
            )

    def refused_bundles(self) -> list[RefusedBundle]:
        """List the Flower app bundles that the node refused to run, least recently refused first."""
        rows = self._connection.execute("SELECT * FROM refused_bundles ORDER BY refused_at, digest")
        return [RefusedBundle(**row) for row in rows]

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        self._connection.execute("BEGIN IMMEDIATE")
        with self._connection:
            yield
