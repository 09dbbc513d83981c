"""The contracts' views, typed: the one reader of nodes and verifier, by the committed ABI.

The caller brings the ``eth_call``, and with it the endpoint, the block and its own errors. Each dataclass has
the fields of the Solidity struct of its name, in their order. A digest or a time that is not there is zero.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum
from functools import cache
from typing import TypeVar

from eth_abi.abi import decode
from eth_utils.crypto import keccak

from contracts.errors import ProtocolError
from contracts.protocol import abi
from contracts.protocol.codec import DECODING_ERRORS, abi_encode, abi_type, format_signature, from_abi_value
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Result, Standing
from contracts.protocol.terms import Terms
from contracts.sanitize import sanitize_excerpt

_T = TypeVar("_T")
MAX_VIEW_RESULT_BYTES = 128 << 10
"""A round of 16 proposers, 64 voters and 256 seats takes about 80 KiB. Not more: a lying answer may point to
the same array many times, so that what it decodes to grows with the square of its length."""


class InvalidViewError(ProtocolError):
    """A view cannot be read: the answer is none to the call, or the deployment lacks the contract."""

    code = "invalid_view"


@dataclass(frozen=True)
class NodeView:
    """``group`` is 0 for a node that was never admitted."""

    node: str
    signer: str
    group: int
    admitted: bool
    admitted_unix_s: int


@dataclass(frozen=True)
class TaskView:
    """Played rounds are the final and the rejected ones; ``parent_digest`` is where the next one starts."""

    terms: Terms
    created_unix_s: int
    ended_unix_s: int
    rounds_requested: int
    rounds_closed: int
    rounds_played: int
    is_paused: bool
    is_cancelled: bool
    parent_digest: str
    approved: tuple[str, ...]

    @property
    def is_over(self) -> bool:
        """Whether no round of it is open, or will ever be."""
        return self.ended_unix_s != 0


@dataclass(frozen=True)
class SealView:
    """A proposal that is not opened."""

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
        """Whether it goes into the aggregate."""
        return self.standing is Standing.ACCEPTED


@dataclass(frozen=True)
class VoteView:
    """``commitment`` is zero again once the scores are revealed."""

    node: str
    committed: bool
    commitment: str
    revealed: bool
    scores_micronats: tuple[int, ...]


@dataclass(frozen=True)
class AttestationView:
    """A drawn voter's word on the aggregate, if it gave one."""

    node: str
    attested: bool
    aggregate_digest: str
    score_micronats: int


@dataclass(frozen=True)
class RoundView:
    """Proposers and voters are in draw order, votes and attestations follow the voters; the rest ascends."""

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
    """The call of any function, view or not; a message or the terms stand for their struct."""
    selector, inputs, _ = _functions(contract)[function]
    return selector + abi_encode(inputs, arguments)


def decode_result(kind: type[_T], contract: abi.ContractName, function: str, data: bytes) -> _T:
    """A function's answer as ``kind``: a dataclass, a number, 0x text, or a tuple. Raises InvalidViewError."""
    what = f"the answer of {contract}.{function}"
    if len(data) > MAX_VIEW_RESULT_BYTES:
        raise InvalidViewError(f"{what} has more than {MAX_VIEW_RESULT_BYTES} bytes")
    _, _, outputs = _functions(contract)[function]
    try:
        values = decode(outputs, data)
        result: _T = from_abi_value(kind, values[0] if len(outputs) == 1 else values)
    except DECODING_ERRORS as error:
        raise InvalidViewError(f"{what} cannot be read: {sanitize_excerpt(str(error))}") from error
    return result


@cache
def _functions(contract: abi.ContractName) -> Mapping[str, tuple[bytes, list[str], list[str]]]:
    """Selector, types of the inputs and of the outputs, by name."""
    return {
        entry["name"]: (
            keccak(text=format_signature(entry))[:4],
            [abi_type(each) for each in entry["inputs"]],
            [abi_type(each) for each in entry["outputs"]],
        )
        for entry in abi.load(contract).abi
        if entry["type"] == "function"
    }
