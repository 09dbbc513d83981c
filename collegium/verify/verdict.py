"""What a verification found, for people and for JSON."""

from enum import StrEnum

from pydantic import BaseModel, ConfigDict

from contracts.digests import Digest
from contracts.protocol.views import RoundView

MISSING = "missing"
"""What is found of an artifact that the store does not have."""


class _Part(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")


class Suspect(StrEnum):
    """Who has most likely made a fact wrong."""

    ENDPOINT = "endpoint"
    """What the chain's contracts rule out: somebody changed the endpoint's answers."""
    STORE = "store"
    DEPLOYMENT = "deployment"
    SIGNERS = "signers"
    """The chain shows another council, key or wallet than the validator's file has."""
    NODE = "node"
    """What nodes signed cannot be right."""
    STORE_OR_NODE = "store_or_node"
    """An artifact is too large to hash, so it is unknown whether it is the one that nodes signed."""
    HUB = "hub"
    """The audit log in a bundle is not as it was written."""

    @property
    def advice(self) -> str:
        """Whom to ask next."""
        return _ADVICE[self]


_ADVICE = {
    Suspect.ENDPOINT: "the RPC endpoint, no partner: its events do not fit the rest. Ask another endpoint.",
    Suspect.STORE: "the artifact store, no partner. Ask another store.",
    Suspect.DEPLOYMENT: "the deployment file, or the RPC endpoint. Ask the council for its file.",
    Suspect.SIGNERS: "the RPC endpoint, or your signers file. Ask the council or the node, not the hub.",
    Suspect.NODE: "the nodes that signed it. Ask them.",
    Suspect.STORE_OR_NODE: "the artifact store, or the nodes that signed it. Ask another store first.",
    Suspect.HUB: "the hub, or whoever handed the bundle on. Fetch it again, and ask another endpoint.",
}


class WrongFact(_Part):
    """The first fact that differs from what everybody can recompute."""

    fact: str
    round: int | None
    node: str | None
    expected: str
    found: str
    suspect: Suspect

    @property
    def message(self) -> str:
        """The fact in one sentence."""
        return (
            f"{format_fact(self.fact, self.round, self.node)} should be {self.expected}, but is {self.found}"
        )


def format_fact(fact: str, round_number: int | None, node: str | None) -> str:
    """A fact with its round and its node, where it has them."""
    where = f"round {round_number}: " if round_number is not None else ""
    whose = f" of {node}" if node is not None else ""
    return f"{where}{fact}{whose}"


class Checkpoint(_Part):
    """A task's model from a certain block on, which closed a round: what a validator signs."""

    round: int
    block: int
    block_hash: Digest
    model_digest: Digest


class AuditLogFacts(_Part):
    """How many rows a bundle's audit log has, and how many of them are as anchored on chain."""

    rows: int
    anchored_rows: int


class Verdict(_Part):
    """The outcome of verifying one task."""

    task: int
    block: int
    """The height that was verified."""
    block_time_unix_s: int
    pinned: tuple[str, ...]
    """Of "council" and "nodes", whose keys the validator knew without the endpoint."""
    wrong: WrongFact | None
    actions: int = 0
    """Orders that are signed by enough members."""
    signatures: int = 0
    """Messages that are signed by their node."""
    facts_compared: int
    facts_unchecked: int = 0
    """Facts that could not be checked; ``notes`` say why."""
    rounds: tuple[RoundView, ...] = ()
    """Those that agree, from the first on; the last may be open."""
    unconfirmed_rounds: tuple[int, ...] = ()
    """Those that may have ended with another model, if every endpoint that was asked hides attestations."""
    checkpoints: tuple[Checkpoint, ...] = ()
    """Checked or not."""
    facts: tuple[str, ...] = ()
    """Each fact that agrees, if that was asked for."""
    notes: tuple[str, ...] = ()
    """What could not be checked, and why that is no fault."""
    audit_log: AuditLogFacts | None = None
    """Of a bundle in which nothing is wrong."""
    audit_conditions: tuple[str, ...] = ()
    """What has to be so for that log to be whole."""

    @property
    def ok(self) -> bool:
        """Whether all that was compared agrees, under no condition."""
        return self.wrong is None and not self.condition

    @property
    def condition(self) -> str:
        """What has to be so for the unconfirmed rounds and the audit log to be right; empty for nothing."""
        rounds = ", ".join(map(str, self.unconfirmed_rounds))
        of_rounds = [f"no attestation of round {rounds} is hidden"] if rounds else []
        return " and ".join([*of_rounds, *self.audit_conditions])
