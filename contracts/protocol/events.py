"""The contracts' events as dataclasses, and a decoder for their logs.

Fields are filled by position, in the order of the Solidity parameters; a test checks that the names match.
Addresses are checksummed, digests and contexts are ``0x`` hex, amounts are in the token's base units, times
in Unix seconds and scores in micronats. Events of inherited OpenZeppelin contracts are not included.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, get_args

from eth_abi.abi import decode
from eth_utils.abi import collapse_if_tuple, event_abi_to_log_topic

from contracts.errors import ProtocolError
from contracts.protocol import abi
from contracts.protocol.codec import DECODING_ERRORS, SolidityString, from_abi_value
from contracts.protocol.deployment import Deployment
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Fault, Standing
from contracts.protocol.terms import Terms
from contracts.sanitize import sanitize_excerpt

# Council events


@dataclass(frozen=True)
class ActionExecuted:
    """The council executed a governance action. Precedes the events of the call that it makes."""

    digest: str
    target: str
    call: str
    salt: str
    expiry_unix_s: int
    signers: tuple[str, ...]
    signatures: tuple[str, ...]


@dataclass(frozen=True)
class CouncilChanged:
    """The council's complete membership and threshold, after a change or at deployment."""

    members: tuple[str, ...]
    threshold: int


# Registry events


@dataclass(frozen=True)
class NodeAdmitted:
    """A node was admitted, or re-admitted after a dismissal."""

    node: str
    signer: str
    group: int
    admitted_unix_s: int


@dataclass(frozen=True)
class NodeDismissed:
    """A node was dismissed and gets no seat in later rounds."""

    node: str


@dataclass(frozen=True)
class SignerRotated:
    """A node replaced its signing key."""

    node: str
    signer: str
    nonce: int
    expiry_unix_s: int
    signature: str


@dataclass(frozen=True)
class ConsentGiven:
    """The group's owner, ``node``, consents to one admission of ``member``."""

    node: str
    group: int
    member: str
    signer: str
    nonce: int
    expiry_unix_s: int
    signature: str


@dataclass(frozen=True)
class PayeeChanged:
    """The group's owner, ``node``, names the account that is paid."""

    node: str
    group: int
    payee: str
    nonce: int
    expiry_unix_s: int
    signature: str


@dataclass(frozen=True)
class OwnerChanged:
    """``node`` transfers the group to ``owner``, which also becomes its payee."""

    node: str
    group: int
    owner: str
    nonce: int
    expiry_unix_s: int
    signature: str


@dataclass(frozen=True)
class HelperNamed:
    """The council named the account that may request rounds and end phases early."""

    helper: str


@dataclass(frozen=True)
class PayWeightSet:
    """The council set a group's pay weight, for the rounds that close from now on."""

    group: int
    weight_percent: int


# Tasks events


@dataclass(frozen=True)
class TaskCreated:
    """The council created a task."""

    task: int
    spec_digest: str
    terms: Terms
    created_unix_s: int


@dataclass(frozen=True)
class Approved:
    """A node approved a task."""

    task: int
    node: str
    policy_digest: str
    nonce: int
    expiry_unix_s: int
    signature: str


@dataclass(frozen=True)
class Revoked:
    """A node revoked its approval of a task."""

    task: int
    node: str
    nonce: int
    expiry_unix_s: int
    signature: str


@dataclass(frozen=True)
class TaskPauseChanged:
    """A task was paused or unpaused."""

    task: int
    is_paused: bool


@dataclass(frozen=True)
class TaskCancelled:
    """The council cancelled a task. It ends once no round is open."""

    task: int


@dataclass(frozen=True)
class TaskStoppedEarly:
    """Too many rounds in a row did not improve the model. ``TaskEnded`` follows."""

    task: int


@dataclass(frozen=True)
class TaskEnded:
    """A task ended. No further rounds can be requested."""

    task: int
    ended_unix_s: int


# Rounds events


@dataclass(frozen=True)
class RoundRequested:
    """A round was requested, and its seats were fixed."""

    task: int
    round: int
    parent_digest: str
    seed_block: int
    deadline_unix_s: int
    seats: tuple[str, ...]


@dataclass(frozen=True)
class Drawn:
    """A round's proposers and voters were drawn. Both are in draw order."""

    task: int
    round: int
    seed: str
    proposers: tuple[str, ...]
    voters: tuple[str, ...]


@dataclass(frozen=True)
class PhaseChanged:
    """A round entered any phase after Requested. The deadline is 0 if the round closed."""

    task: int
    round: int
    phase: Phase
    context: str
    deadline_unix_s: int


@dataclass(frozen=True)
class EarlyEndAnnounced:
    """The helper announced that it may end a phase before its deadline."""

    task: int
    round: int
    phase: Phase
    earliest_end_unix_s: int


@dataclass(frozen=True)
class DeadlineKept:
    """A node whose message is missing cancelled the announced early end of a phase."""

    task: int
    round: int
    phase: Phase
    node: str


@dataclass(frozen=True)
class PhaseEndedEarly:
    """The helper ended a phase before its deadline. The messages that it lacks are not faults."""

    task: int
    round: int
    phase: Phase


@dataclass(frozen=True)
class Proposed:
    """A proposer submitted its seal."""

    task: int
    round: int
    node: str
    seal: str
    signature: str


@dataclass(frozen=True)
class Opened:
    """A proposer disclosed the digests behind its seal."""

    task: int
    round: int
    node: str
    adapter_digest: str
    report_digest: str


@dataclass(frozen=True)
class Committed:
    """A voter committed to its scores."""

    task: int
    round: int
    node: str
    commitment: str
    signature: str


@dataclass(frozen=True)
class Revealed:
    """A voter revealed its scores."""

    task: int
    round: int
    node: str
    scores_micronats: tuple[int, ...]
    salt: str


@dataclass(frozen=True)
class Tallied:
    """The votes were counted. There is one entry per opened proposal, sorted by node address."""

    task: int
    round: int
    nodes: tuple[str, ...]
    standings: tuple[Standing, ...]
    effects_micronats: tuple[int, ...]


@dataclass(frozen=True)
class Attested:
    """A voter attested an aggregate."""

    task: int
    round: int
    node: str
    aggregate_digest: str
    score_micronats: int
    signature: str


@dataclass(frozen=True)
class Settled:
    """A closed round's points and faults, for the nodes that have either, sorted by address."""

    task: int
    round: int
    nodes: tuple[str, ...]
    points: tuple[int, ...]
    faults: tuple[Fault, ...]


@dataclass(frozen=True)
class RoundClosed:
    """A round closed. The next round starts from ``parent_digest``."""

    task: int
    round: int
    phase: Phase
    parent_digest: str
    closed_unix_s: int


@dataclass(frozen=True)
class RoundVoided:
    """The council took back a round's points and restored its parent. Its faults remain.

    The later final and rejected rounds are voided with it. Each has its own event, newest first.
    """

    task: int
    round: int


@dataclass(frozen=True)
class PointsWithheld:
    """The council withheld a group's past and future points in a task, or released them."""

    task: int
    group: int
    is_withheld: bool
    reason: SolidityString


@dataclass(frozen=True)
class RelaySkipped:
    """A call in a relayed batch reverted. ``reason`` is the selector of its error."""

    index: int
    message_hash: str
    reason: str


# Treasury events


@dataclass(frozen=True)
class Funded:
    """Tokens were added to a task's reward pool."""

    task: int
    funder: str
    amount: int


@dataclass(frozen=True)
class Deposited:
    """A node's collateral was topped up."""

    task: int
    node: str
    amount: int


@dataclass(frozen=True)
class Withdrawn:
    """Collateral was returned to a node."""

    task: int
    node: str
    amount: int


@dataclass(frozen=True)
class Fined:
    """A fine was deducted from a node's collateral. The council can waive it until the appeal deadline."""

    task: int
    round: int
    node: str
    fault: Fault
    amount: int
    appeal_until_unix_s: int


@dataclass(frozen=True)
class RoundBooked:
    """The treasury applied a closed round's fines. Follows that round's ``Fined`` events."""

    task: int
    round: int


@dataclass(frozen=True)
class Waived:
    """The council waived a fine, which restores the collateral."""

    task: int
    round: int
    node: str
    amount: int


@dataclass(frozen=True)
class Claimed:
    """A group was paid for its points."""

    task: int
    group: int
    payee: str
    amount: int


@dataclass(frozen=True)
class Refunded:
    """A funder received its share of the unearned pool."""

    task: int
    funder: str
    amount: int


CouncilEvent = ActionExecuted | CouncilChanged
GroupEvent = ConsentGiven | PayeeChanged | OwnerChanged
"""The signed messages of a group's owner."""
RegistryEvent = NodeAdmitted | NodeDismissed | SignerRotated | GroupEvent | HelperNamed | PayWeightSet
TasksEvent = (
    TaskCreated | Approved | Revoked | TaskPauseChanged | TaskCancelled | TaskStoppedEarly | TaskEnded
)
RoundsEvent = (
    RoundRequested
    | Drawn
    | PhaseChanged
    | EarlyEndAnnounced
    | DeadlineKept
    | PhaseEndedEarly
    | Proposed
    | Opened
    | Committed
    | Revealed
    | Tallied
    | Attested
    | Settled
    | RoundClosed
    | RoundVoided
    | PointsWithheld
    | RelaySkipped
)
TreasuryEvent = Funded | Deposited | Withdrawn | Fined | RoundBooked | Waived | Claimed | Refunded
ContractEvent = CouncilEvent | RegistryEvent | TasksEvent | RoundsEvent | TreasuryEvent

EVENTS: Mapping[abi.ContractName, tuple[type[ContractEvent], ...]] = {
    "Council": get_args(CouncilEvent),
    "Registry": get_args(RegistryEvent),
    "Tasks": get_args(TasksEvent),
    "Rounds": get_args(RoundsEvent),
    "Treasury": get_args(TreasuryEvent),
}
"""The events of each contract."""


def emitter_addresses(deployment: Deployment) -> list[str]:
    """Return the addresses of the contracts that emit protocol events, for an ``eth_getLogs`` filter."""
    return [address for name, address in deployment.addresses.items() if name in EVENTS]


class InvalidLogError(ProtocolError):
    """A log's topics or data do not match the event that its first topic identifies."""

    code = "invalid_log"


class EventDecoder:
    """Decodes the logs of one deployment's contracts."""

    def __init__(self, deployment: Deployment) -> None:
        self._events: dict[tuple[str, bytes], tuple[type[ContractEvent], Any]] = {}
        for contract, address in deployment.addresses.items():
            for kind in EVENTS.get(contract, ()):
                entry = abi.load(contract).entries("event")[kind.__name__]
                self._events[address.lower(), event_abi_to_log_topic(entry)] = kind, entry

    @property
    def state_changing_topics(self) -> list[str]:
        """The signature hashes (topic 0) of the protocol events that change state, for filtering logs.

        Only ``RelaySkipped`` is left out, which anyone can emit without limit.
        """
        return [
            "0x" + topic.hex() for (_, topic), (kind, _) in self._events.items() if kind is not RelaySkipped
        ]

    def decode(self, address: str, topics: Sequence[bytes], data: bytes) -> ContractEvent | None:
        """Decode a log into its event.

        Args:
            address: The contract that emitted the log.
            topics: The log's topics, of 32 bytes each.
            data: The log's data.

        Returns:
            The event, or None if it is unknown.

        Raises:
            InvalidLogError: The log is malformed.
        """
        if not topics or (known := self._events.get((address.lower(), bytes(topics[0])))) is None:
            return None
        kind, entry = known
        indexed = [collapse_if_tuple(each) for each in entry["inputs"] if each["indexed"]]
        plain = [collapse_if_tuple(each) for each in entry["inputs"] if not each["indexed"]]
        if len(topics) - 1 != len(indexed):
            raise InvalidLogError(f"{kind.__name__} has {len(indexed)} topics, the log {len(topics) - 1}")
        try:
            in_topics, in_data = iter(decode(indexed, b"".join(topics[1:]))), iter(decode(plain, bytes(data)))
            values = tuple(next(in_topics if each["indexed"] else in_data) for each in entry["inputs"])
            event: ContractEvent = from_abi_value(kind, values)
        except DECODING_ERRORS as error:
            raise InvalidLogError(f"malformed {kind.__name__} log: {sanitize_excerpt(str(error))}") from error
        return event
