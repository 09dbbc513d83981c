"""Result types of the contracts' view functions, and encoding and decoding of contract calls.

Each dataclass mirrors the Solidity struct of the same name, in field order. Unset digests and times are zero.
"""

from dataclasses import dataclass
from enum import IntEnum
from functools import cache
from typing import Literal, TypeVar

from eth_abi.abi import decode
from eth_utils.abi import function_abi_to_4byte_selector, get_abi_input_types, get_abi_output_types

from contracts.errors import ProtocolError
from contracts.protocol import abi
from contracts.protocol.codec import DECODING_ERRORS, abi_encode, from_abi_value
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Result, Standing, sort_addresses
from contracts.protocol.terms import Terms
from contracts.sanitize import sanitize_excerpt

_T = TypeVar("_T")
EndReason = Literal["completed", "stopped_early", "cancelled", "expired"]
MAX_VIEW_RESULT_BYTES = 128 << 10
"""Limit on a view's return data.

The largest round (16 proposers, 64 voters, 256 seats) takes about 80 KiB. Keep the limit tight: malicious
data can point to the same array many times, so the decoded size grows quadratically.
"""


class InvalidViewError(ProtocolError):
    """A view returned malformed data, or the deployment does not have the contract."""

    code = "invalid_view"


@dataclass(frozen=True)
class NodeView:
    """A node's registry entry. ``group`` is 0 for a node that was never admitted."""

    node: str
    signer: str
    group: int
    admitted: bool
    admitted_unix_s: int


@dataclass(frozen=True)
class TaskView:
    """The on-chain state of a task.

    ``rounds_played`` counts final and rejected rounds, and ``stagnant_rounds`` the latest ones in a row that
    count towards early stopping. ``parent_digest`` is the adapter that the next round starts from.
    """

    terms: Terms
    created_unix_s: int
    ended_unix_s: int
    rounds_requested: int
    rounds_closed: int
    rounds_played: int
    stagnant_rounds: int
    is_paused: bool
    is_cancelled: bool
    parent_digest: str
    approved: tuple[str, ...]

    @property
    def is_over(self) -> bool:
        """Whether the task has ended, so that no round is open or can be requested."""
        return self.ended_unix_s != 0

    def explain_end(self, last_round: "RoundView | None") -> EndReason | None:
        """Return why the task ended, given its last closed round, or None if it is not over."""
        if not self.is_over:
            return None
        if self.is_cancelled:
            return "cancelled"
        if self.rounds_played == self.terms.rounds:
            return "completed"
        # `stagnant_rounds` does not tell, because voiding a round resets it even after the end.
        if last_round is None or last_round.phase is Phase.ABORTED:
            return "expired"
        return "stopped_early" if last_round.closed_unix_s == self.ended_unix_s else "expired"


@dataclass(frozen=True)
class SealView:
    """A sealed proposal that has not been opened."""

    node: str
    seal: str


@dataclass(frozen=True)
class ProposalView:
    """An opened proposal."""

    node: str
    adapter_digest: str
    standing: Standing
    effect_micronats: int

    @property
    def accepted(self) -> bool:
        """Whether the proposal is included in the aggregate."""
        return self.standing is Standing.ACCEPTED


@dataclass(frozen=True)
class VoteView:
    """A drawn voter's commit and reveal. ``commitment`` is reset to zero by the reveal."""

    node: str
    committed: bool
    commitment: str
    revealed: bool
    scores_micronats: tuple[int, ...]


@dataclass(frozen=True)
class AttestationView:
    """A drawn voter's attestation of the aggregate; zeros unless ``attested``."""

    node: str
    attested: bool
    aggregate_digest: str
    score_micronats: int


@dataclass(frozen=True)
class RoundView:
    """The on-chain state of a round.

    ``proposers`` and ``voters`` are in draw order. ``votes`` and ``attestations`` follow ``voters``. All
    other sequences are sorted by node address.
    """

    phase: Phase
    parent_digest: str
    aggregate_digest: str
    seed_block: int
    seed: str
    context: str
    deadline_unix_s: int
    closed_unix_s: int
    is_voided: bool
    seats: tuple[str, ...]
    proposers: tuple[str, ...]
    voters: tuple[str, ...]
    seals: tuple[SealView, ...]
    proposals: tuple[ProposalView, ...]
    votes: tuple[VoteView, ...]
    attestations: tuple[AttestationView, ...]
    results: tuple[Result, ...]

    def list_senders(self, phase: Phase) -> list[str]:
        """Return the nodes whose message for a phase from Training to Attesting is on chain."""
        opened = [each.node for each in self.proposals]
        return {
            Phase.TRAINING: [each.node for each in self.seals] + opened,
            Phase.OPENING: opened,
            Phase.COMMITTING: [each.node for each in self.votes if each.committed],
            Phase.REVEALING: [each.node for each in self.votes if each.revealed],
            Phase.ATTESTING: [each.node for each in self.attestations if each.attested],
        }[phase]

    @property
    def awaited(self) -> tuple[str, ...]:
        """The nodes whose message the current phase still lacks, sorted by address."""
        return sort_addresses(self.phase.list_awaited(self.proposers, self.voters, self.list_senders))


class SeedStatus(IntEnum):
    """State of a seed, as ``IRandomness`` reports it."""

    PENDING = 0
    READY = 1
    LOST = 2


@dataclass(frozen=True)
class SeedView:
    """Result of ``IRandomness.seedOf``."""

    status: SeedStatus
    seed: str


def calldata(contract: abi.ContractName, function: str, *arguments: object) -> bytes:
    """Return the calldata for a call of any contract function.

    Args:
        contract: The contract's name.
        function: The Solidity function's name.
        *arguments: The function's arguments. Pass a message or ``Terms`` for a struct.
    """
    selector, inputs, _ = load_function(contract, function)
    return selector + abi_encode(inputs, arguments)


def decode_result(kind: type[_T], contract: abi.ContractName, function: str, data: bytes) -> _T:
    """Decode a contract function's return data.

    Args:
        kind: The Python type of the result: a dataclass, ``int``, ``str`` (``0x`` hex) or a tuple.
        contract: The contract's name.
        function: The Solidity function's name.
        data: The return data.

    Raises:
        InvalidViewError: The data is too large or malformed.
    """
    what = f"the return data of {contract}.{function}"
    if len(data) > MAX_VIEW_RESULT_BYTES:
        raise InvalidViewError(f"{what} has more than {MAX_VIEW_RESULT_BYTES} bytes")
    _, _, outputs = load_function(contract, function)
    try:
        values = decode(outputs, data)
        result: _T = from_abi_value(kind, values[0] if len(outputs) == 1 else values)
    except DECODING_ERRORS as error:
        raise InvalidViewError(f"{what} cannot be read: {sanitize_excerpt(str(error))}") from error
    return result


@cache
def load_function(contract: abi.ContractName, function: str) -> tuple[bytes, list[str], list[str]]:
    """Return a contract function's selector, input types and output types."""
    entry = abi.load(contract).entries("function")[function]
    return function_abi_to_4byte_selector(entry), get_abi_input_types(entry), get_abi_output_types(entry)
