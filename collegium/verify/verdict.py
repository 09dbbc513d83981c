"""The result of a verification."""

from enum import StrEnum

from pydantic import BaseModel, ConfigDict, Field

from contracts.api.tasks import WorkEvidence
from contracts.digests import Digest
from contracts.protocol.views import RoundView

MISSING = "missing"
"""The ``found`` value for an artifact that the store does not have."""


class _Part(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")


class Suspect(StrEnum):
    """The party most likely responsible for a wrong fact."""

    ENDPOINT = "endpoint"
    """The contracts cannot produce this data, so the endpoint's responses were altered."""
    STORE = "store"
    DEPLOYMENT = "deployment"
    SIGNERS = "signers"
    """The chain shows another council, key or wallet than the validator's signers file."""
    NODE = "node"
    """Nodes signed something that cannot be right."""
    STORE_OR_NODE = "store_or_node"
    """An artifact is too large to hash, so it is unknown whether it is the one that nodes signed."""
    HUB = "hub"
    """The audit log in a bundle was altered."""
    BUNDLE = "bundle"
    """A bundle's chain data differs from the chain, or fails a check without the chain."""

    @property
    def advice(self) -> str:
        """A message that says who probably caused a verification mismatch, and what to do next."""
        return _ADVICE[self]


_ADVICE = {
    Suspect.ENDPOINT: "the RPC endpoint, not a member: its data is inconsistent. Try another endpoint.",
    Suspect.STORE: "the artifact store, not a member. Try another store.",
    Suspect.DEPLOYMENT: "the deployment file, or the RPC endpoint. Ask the council for its file.",
    Suspect.SIGNERS: "the RPC endpoint, or your signers file. Ask the council or the node, not the hub.",
    Suspect.NODE: "the nodes that signed it. Ask them.",
    Suspect.STORE_OR_NODE: "the artifact store, or the nodes that signed it. Try another store first.",
    Suspect.BUNDLE: "whoever wrote or kept the bundle, or your signers file. Try another copy of each.",
    Suspect.HUB: "the hub, or whoever passed the bundle on. Download it again, and try another endpoint.",
}


class WrongFact(_Part):
    """The first reported value that differs from the recomputed one."""

    fact: str
    round: int | None
    node: str | None
    expected: str
    found: str
    suspect: Suspect

    @property
    def message(self) -> str:
        """A sentence that names the value that failed verification, what was expected and what was found."""
        return (
            f"{format_fact(self.fact, self.round, self.node)} should be {self.expected}, but is {self.found}"
        )


def format_fact(fact: str, round_number: int | None, node: str | None) -> str:
    """Return the label of a compared value for messages, such as ``round 3: the signature of 0x12…``.

    Args:
        fact: The bare name.
        round_number: The round that it belongs to, if any.
        node: The node that it belongs to, if any.
    """
    where = f"round {round_number}: " if round_number is not None else ""
    whose = f" of {node}" if node is not None else ""
    return f"{where}{fact}{whose}"


class Checkpoint(_Part):
    """A task's model after a round, and the block that closed the round."""

    round: int
    block: int
    block_hash: Digest
    model_digest: Digest


class EarlyEnd(_Part):
    """A phase that the hub ended before its deadline, and the nodes whose messages it went without."""

    round: int
    phase: str
    seconds_left: int
    absent: tuple[str, ...]


class AuditLogFacts(_Part):
    """The number of rows in a bundle's audit log, and how many of them match on-chain anchors."""

    rows: int
    anchored_rows: int


class Verdict(_Part):
    """The outcome of verifying one task.

    Example:
        ```python
        verdict = verify_task(rpc_url, "artifacts/", "deployment.json", task=1)
        if verdict.wrong is not None:
            print(verdict.wrong.message, verdict.wrong.suspect)
        elif not verdict.ok:
            print("correct only if", verdict.condition)
        ```
    """

    task: int
    block: int
    """The number of the block at which the task was verified."""
    block_time_unix_s: int
    pinned: tuple[str, ...]
    """Which of "council" and "nodes" had keys that the validator knew independently of the endpoint."""
    wrong: WrongFact | None
    """The first wrong fact, or None if everything agrees."""
    replayed_block: int | None = Field(default=None, exclude=True)
    """The block at which the replay of the events stopped, or None if it did not start."""
    actions: int = 0
    """The number of governance actions whose signatures were verified."""
    signatures: int = 0
    """The number of node messages whose signatures were verified."""
    facts_compared: int
    facts_unchecked: int = 0
    """The number of facts that could not be checked; ``notes`` has the reasons."""
    rounds: tuple[RoundView, ...] = ()
    """The verified rounds, starting with the first. The last may still be open."""
    discarded_rounds: tuple[int, ...] = ()
    """The rounds whose model the council has voided. Such a model may be wrong."""
    unconfirmed_rounds: tuple[int, ...] = ()
    """The rounds that may have ended with another model if all queried endpoints hide attestations."""
    early_ends: tuple[EarlyEnd, ...] = ()
    withheld: dict[int, str] = {}
    """The council's reason for each group whose points it withholds."""
    work_evidence: WorkEvidence | None = None
    """The evidence of new work, if a round has closed and nothing is wrong. It never affects ``ok``."""
    checkpoints: tuple[Checkpoint, ...] = ()
    """The model after each closed round as the chain reports it, whether verified or not."""
    facts: tuple[str, ...] = ()
    """A description of each fact that agrees, if ``list_facts`` was set."""
    notes: tuple[str, ...] = ()
    """What could not be checked, and why."""
    audit_log: AuditLogFacts | None = None
    """The audit log's row counts, if a bundle was verified and nothing is wrong."""
    audit_conditions: tuple[str, ...] = ()
    """The assumptions under which that audit log is complete."""
    is_offline: bool = False
    """Whether the chain data came from a bundle and not from an endpoint. Such a verdict is never ``ok``."""

    @property
    def ok(self) -> bool:
        """Whether verification found no mismatch, and that result rests on no unproven assumption."""
        return self.wrong is None and not self.condition

    @property
    def condition(self) -> str:
        """The assumptions that verification could not confirm, as one phrase; empty if there are none."""
        rounds = ", ".join(map(str, self.unconfirmed_rounds))
        of_rounds = [f"no attestation of round {rounds} is hidden"] if rounds else []
        offline = ["the bundle's events are all that the chain had"] if self.is_offline else []
        return " and ".join([*offline, *of_rounds, *self.audit_conditions])
