"""The contracts' events, typed: one dataclass for each, decoded by their ABI.

Fields stand in the order of the event's parameters, which is how they are filled; a test holds their names to
Solidity's. Addresses are checksummed, digests and contexts 0x text, amounts base units of the token, times
unix seconds, scores micronats. Events that OpenZeppelin's parts emit are not among them.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from typing import get_args

from eth_abi.abi import decode
from eth_utils.crypto import keccak

from contracts.errors import ProtocolError
from contracts.protocol import abi
from contracts.protocol.codec import DECODING_ERRORS, abi_type, format_signature, from_abi_value
from contracts.protocol.deployment import Deployment
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Fault, Standing
from contracts.protocol.terms import Terms
from contracts.sanitize import sanitize_excerpt

# Of the council.


@dataclass(frozen=True)
class ActionExecuted:
    """Stands before the events of the call that it makes."""

    digest: str
    target: str
    call: str
    salt: str
    expiry_unix_s: int
    signers: tuple[str, ...]
    signatures: tuple[str, ...]


@dataclass(frozen=True)
class CouncilChanged:
    """The whole council from now on; also at its creation."""

    members: tuple[str, ...]
    threshold: int


# Of the registry.


@dataclass(frozen=True)
class NodeAdmitted:
    """Also when a dismissed node is admitted again."""

    node: str
    signer: str
    group: int
    admitted_unix_s: int


@dataclass(frozen=True)
class NodeDismissed:
    node: str


@dataclass(frozen=True)
class SignerRotated:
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
    helper: str


# Of the tasks.


@dataclass(frozen=True)
class TaskCreated:
    task: int
    spec_digest: str
    terms: Terms
    created_unix_s: int


@dataclass(frozen=True)
class Approved:
    task: int
    node: str
    policy_digest: str
    nonce: int
    expiry_unix_s: int
    signature: str


@dataclass(frozen=True)
class Revoked:
    task: int
    node: str
    nonce: int
    expiry_unix_s: int
    signature: str


@dataclass(frozen=True)
class TaskPauseChanged:
    task: int
    is_paused: bool


@dataclass(frozen=True)
class TaskCancelled:
    task: int


@dataclass(frozen=True)
class TaskEnded:
    """No round will be opened any more."""

    task: int
    ended_unix_s: int


# Of the rounds.


@dataclass(frozen=True)
class RoundRequested:
    task: int
    round: int
    parent_digest: str
    seed_block: int
    deadline_unix_s: int
    seats: tuple[str, ...]


@dataclass(frozen=True)
class Drawn:
    """In the order of the draw."""

    task: int
    round: int
    seed: str
    proposers: tuple[str, ...]
    voters: tuple[str, ...]


@dataclass(frozen=True)
class PhaseChanged:
    """At every change after Requested, closing ones included; the deadline is 0 where there is none."""

    task: int
    round: int
    phase: Phase
    context: str
    deadline_unix_s: int


@dataclass(frozen=True)
class Proposed:
    task: int
    round: int
    node: str
    seal: str
    signature: str


@dataclass(frozen=True)
class Opened:
    task: int
    round: int
    node: str
    adapter_digest: str
    report_digest: str


@dataclass(frozen=True)
class Committed:
    task: int
    round: int
    node: str
    commitment: str
    signature: str


@dataclass(frozen=True)
class Revealed:
    task: int
    round: int
    node: str
    scores_micronats: tuple[int, ...]
    salt: str


@dataclass(frozen=True)
class Tallied:
    """Arrays follow the opened proposals, ascending by node."""

    task: int
    round: int
    nodes: tuple[str, ...]
    standings: tuple[Standing, ...]
    effects_micronats: tuple[int, ...]


@dataclass(frozen=True)
class Attested:
    task: int
    round: int
    node: str
    aggregate_digest: str
    score_micronats: int
    signature: str


@dataclass(frozen=True)
class Settled:
    """At every close; only nodes with points or a fault, ascending."""

    task: int
    round: int
    nodes: tuple[str, ...]
    points: tuple[int, ...]
    faults: tuple[Fault, ...]


@dataclass(frozen=True)
class RoundClosed:
    """``parent_digest`` is what the next round starts from."""

    task: int
    round: int
    phase: Phase
    parent_digest: str
    closed_unix_s: int


@dataclass(frozen=True)
class RoundVoided:
    """Its points are taken back; its model and its faults stay."""

    task: int
    round: int


@dataclass(frozen=True)
class RelaySkipped:
    """An item of a batch was refused; ``reason`` is the selector of its error."""

    index: int
    message_hash: str
    reason: str


# Of the treasury.


@dataclass(frozen=True)
class Funded:
    task: int
    funder: str
    amount: int


@dataclass(frozen=True)
class Deposited:
    task: int
    node: str
    amount: int


@dataclass(frozen=True)
class Withdrawn:
    task: int
    node: str
    amount: int


@dataclass(frozen=True)
class Fined:
    """``amount`` left the collateral; the council may waive it before the appeal ends."""

    task: int
    round: int
    node: str
    fault: Fault
    amount: int
    appeal_until_unix_s: int


@dataclass(frozen=True)
class RoundBooked:
    """Stands after the round's fines."""

    task: int
    round: int


@dataclass(frozen=True)
class Waived:
    task: int
    round: int
    node: str
    amount: int


@dataclass(frozen=True)
class Claimed:
    task: int
    group: int
    payee: str
    amount: int


@dataclass(frozen=True)
class Refunded:
    task: int
    funder: str
    amount: int


CouncilEvent = ActionExecuted | CouncilChanged
GroupEvent = ConsentGiven | PayeeChanged | OwnerChanged
"""The signed messages of a group's owner."""
RegistryEvent = NodeAdmitted | NodeDismissed | SignerRotated | GroupEvent | HelperNamed
TasksEvent = TaskCreated | Approved | Revoked | TaskPauseChanged | TaskCancelled | TaskEnded
RoundsEvent = (
    RoundRequested
    | Drawn
    | PhaseChanged
    | Proposed
    | Opened
    | Committed
    | Revealed
    | Tallied
    | Attested
    | Settled
    | RoundClosed
    | RoundVoided
    | RelaySkipped
)
TreasuryEvent = Funded | Deposited | Withdrawn | Fined | RoundBooked | Waived | Claimed | Refunded
Event = CouncilEvent | RegistryEvent | TasksEvent | RoundsEvent | TreasuryEvent

EVENTS: Mapping[abi.ContractName, tuple[type[Event], ...]] = {
    "Council": get_args(CouncilEvent),
    "Registry": get_args(RegistryEvent),
    "Tasks": get_args(TasksEvent),
    "Rounds": get_args(RoundsEvent),
    "Treasury": get_args(TreasuryEvent),
}
"""The events of each contract."""


def emitter_addresses(deployment: Deployment) -> list[str]:
    """The addresses of the contracts that have events."""
    return [address for name, address in deployment.addresses.items() if name in EVENTS]


class InvalidLogError(ProtocolError):
    """A log does not have the shape of the event that its topic names."""

    code = "invalid_log"


class EventDecoder:
    """Decodes the logs of one deployment's contracts."""

    def __init__(self, deployment: Deployment) -> None:
        self._layouts = {
            (address.lower(), topic): layout
            for contract, address in deployment.addresses.items()
            if contract in EVENTS
            for topic, layout in _load_layouts(contract).items()
        }

    @property
    def state_changing_topics(self) -> list[str]:
        """First topics of all events but ``RelaySkipped``: anybody can cause those without end, and none
        changes anything.
        """
        return [
            "0x" + topic.hex()
            for (_, topic), layout in self._layouts.items()
            if layout.event is not RelaySkipped
        ]

    def decode(
        self, address: str, topics: Sequence[bytes], data: bytes, only: type[Event] | None = None
    ) -> Event | None:
        """The event in a log, or None if it is not one of this module's, or not the ``only`` one wanted.

        Raises:
            InvalidLogError: it does not have the event's shape.
        """
        if not topics:
            return None
        layout = self._layouts.get((address.lower(), bytes(topics[0])))
        if layout is None or (only is not None and layout.event is not only):
            return None
        return layout.decode(topics[1:], data)


@dataclass(frozen=True)
class _EventLayout:
    """One event: its dataclass, and of each parameter the ABI type and whether it is indexed."""

    event: type[Event]
    parameters: tuple[tuple[str, bool], ...]

    def decode(self, topics: Sequence[bytes], data: bytes) -> Event:
        indexed = [kind for kind, is_indexed in self.parameters if is_indexed]
        plain = [kind for kind, is_indexed in self.parameters if not is_indexed]
        if len(topics) != len(indexed):
            raise InvalidLogError(f"{self.event.__name__} has {len(indexed)} topics, the log {len(topics)}")
        try:
            topic_values = (
                decode([kind], bytes(topic))[0] for kind, topic in zip(indexed, topics, strict=True)
            )
            data_values = iter(decode(plain, bytes(data)))
            values = tuple(
                next(topic_values if is_indexed else data_values) for _, is_indexed in self.parameters
            )
            event: Event = from_abi_value(self.event, values)
        except DECODING_ERRORS as error:
            raise InvalidLogError(
                f"a log is no {self.event.__name__}: {sanitize_excerpt(str(error))}"
            ) from error
        return event


@cache
def _load_layouts(contract: abi.ContractName) -> Mapping[bytes, _EventLayout]:
    """Shape by first topic, of a contract's events."""
    entries = {entry["name"]: entry for entry in abi.load(contract).abi if entry["type"] == "event"}
    layouts: dict[bytes, _EventLayout] = {}
    for event in EVENTS[contract]:
        entry = entries[event.__name__]
        parameters = tuple((abi_type(each), each["indexed"]) for each in entry["inputs"])
        layouts[keccak(text=format_signature(entry))] = _EventLayout(event, parameters)
    return layouts
