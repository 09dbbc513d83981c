"""The signer's own validation, which protects the node if the message handler is compromised.

These invariants hold for any caller, and even if the process is killed at any point:

* A signed message is this node's and matches the task, round, context and phase currently on chain. The node
  was drawn for that role and has approved the task.
* Only one message is signed per kind, task, round and context. The same message may be signed repeatedly.
* A message's digest is on disk before its signature is returned.

The signer does not judge adapters or scores; that is up to the node and the other voters. It does not check
what a seal hides either: the chain opens a seal only with the round's own parent.
"""

import logging
import sqlite3
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from collegium.common.system.clock import Clock
from contracts.digests import format_digest
from contracts.protocol.messages import Attestation, Commit, Domain, Proposal
from contracts.protocol.phase import Phase
from tier_global.errors import NodeRefusalError
from tier_global.rounds.chain_view import JsonRpcChainView
from tier_global.rounds.checks import NodeChecks
from tier_global.signer.signing import SignedRoundMessage, Signer

_SCHEMA = """
CREATE TABLE IF NOT EXISTS signed (
    kind TEXT NOT NULL,
    task INTEGER NOT NULL,
    round INTEGER NOT NULL,
    context TEXT NOT NULL,
    digest TEXT NOT NULL,
    PRIMARY KEY (kind, task, round, context)
) WITHOUT ROWID
"""
_BUSY_TIMEOUT_S = 10.0
_PHASES = {Proposal: Phase.TRAINING, Commit: Phase.COMMITTING, Attestation: Phase.ATTESTING}

log = logging.getLogger("collegium.signer")


class SignatureLog:
    """Crash-safe SQLite log of the signed messages' digests, which prevents double signing."""

    def __init__(self, path: Path) -> None:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._connection = sqlite3.connect(path, timeout=_BUSY_TIMEOUT_S, isolation_level=None)
        path.chmod(0o600)
        self._connection.execute("PRAGMA journal_mode = WAL")
        self._connection.execute("PRAGMA synchronous = FULL")
        self._connection.execute(_SCHEMA)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self._connection.close()

    def store(self, message: SignedRoundMessage, digest: str) -> str:
        """Durably record the digest of a message about to be signed, unless one is recorded for it already.

        There is one entry per message type, task, round and on-chain state of the round (its context).

        Returns:
            The stored digest. If it differs from ``digest``, a conflicting message was signed earlier.
        """
        key = (type(message).__name__, message.task, message.round, message.context)
        self._connection.execute(
            "INSERT INTO signed VALUES (?, ?, ?, ?, ?) ON CONFLICT DO NOTHING", (*key, digest)
        )
        row = self._connection.execute(
            "SELECT digest FROM signed WHERE kind = ? AND task = ? AND round = ? AND context = ?", key
        ).fetchone()
        stored: str = row[0]
        return stored


@dataclass
class ValidatingSigner:
    """``Signer`` that validates each message against the chain and never signs conflicting ones.

    Attributes:
        signer: The signer that holds the key.
        domain: EIP-712 domain of the Rounds contract.
        chain: The signer's own view of the chain.
        clock: Time source for deadlines.
        signature_log: The log of signed messages.
    """

    signer: Signer
    domain: Domain
    chain: JsonRpcChainView
    clock: Clock
    signature_log: SignatureLog

    def __post_init__(self) -> None:
        self.node = self.signer.node
        self._checks = NodeChecks(self.signer.node, self.chain, self.clock)

    def address(self) -> str:
        """Return the address of the signing key, or of the contract wallet that it signs for."""
        return self.signer.address()

    def sign(self, message: SignedRoundMessage) -> str:
        """Check a proposal, commitment or attestation against the chain, and return its EIP-712 signature.

        The message must be this node's and fit the round's current state, and the node must be drawn for that
        role and have approved the task. Its digest is written to disk first, so that no conflicting message
        is ever signed.

        Raises:
            NodeRefusalError: The message is invalid or conflicts with one signed earlier.
            ChainUnavailableError: The chain cannot be read.
        """
        self._validate(message)
        digest = format_digest(message.digest(self.domain))
        try:
            stored = self.signature_log.store(message, digest)
        except sqlite3.Error as error:
            log.warning("cannot write the signature log: %s", error)
            raise NodeRefusalError("signer_unavailable", "the signature log cannot be written") from error
        if stored != digest:
            raise NodeRefusalError(
                "signed_another",
                f"another {type(message).__name__.lower()} was already signed for round {message.round} "
                f"of task {message.task}",
            )
        return self.signer.sign(message)

    def identify(self, task: int, round_number: int, challenge: str) -> str:
        """Sign the round coordinator's random challenge to prove the node's identity, if the round is open.

        Args:
            task: The task's number.
            round_number: The round's number within the task.
            challenge: The coordinator's 32 random bytes, as 0x-prefixed hex.

        Raises:
            NodeRefusalError: The round is not open.
            ChainUnavailableError: The chain cannot be read.
        """
        phase = self.chain.round(task, round_number).phase
        if phase is Phase.NONE or phase.closed:
            raise NodeRefusalError("wrong_phase", f"round {round_number} of task {task} is not open")
        return self.signer.identify(task, round_number, challenge)

    def _validate(self, message: SignedRoundMessage) -> None:
        if message.node != self.node:
            raise NodeRefusalError("foreign_node", f"this signer is for {self.node}, not for {message.node}")
        view = self.chain.round(message.task, message.round)
        wanted = _PHASES[type(message)]
        if view.phase is not wanted:
            raise NodeRefusalError(
                "wrong_phase", f"the round is in phase {view.phase.label}, not {wanted.label}"
            )
        self._checks.require_in_time(view)
        if message.context != view.context:
            raise NodeRefusalError("wrong_context", "the message's context differs from the round's")
        self._checks.require_drawn(view)
        if self.node not in self.chain.task(message.task).approved:
            raise NodeRefusalError("not_approved", f"{self.node} has not approved task {message.task}")
        self._checks.require_signing_key(self.address())
