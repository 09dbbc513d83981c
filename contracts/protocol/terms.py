"""A task's terms: the parameters that the council sets on chain and that every approval signs."""

import re
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from typing import Annotated, ClassVar, Self

from eth_utils.crypto import keccak
from pydantic import BaseModel, ConfigDict, Field, ValidationError, ValidationInfo, field_validator

from contracts.digests import ZERO_DIGEST, Digest, format_digest
from contracts.errors import ProtocolError
from contracts.protocol.codec import abi_encode
from contracts.protocol.messages import MAX_PROPOSERS, ZERO_ADDRESS, Address
from contracts.protocol.settlement import GRACE_PERIOD_S, count_tolerated_dishonest
from contracts.sanitize import describe_validation_error

DAY_S = 86_400
MIN_SEATS = 2
MAX_ROUNDS = 1_000
MAX_VOTERS = 64
MAX_SEATS = 256
MAX_IMPROVEMENT_MICRONATS = 2_000_000
MAX_START_DELAY_S = 90 * DAY_S
MAX_IDLE_S = 30 * DAY_S
"""Anyone can end a task that has completed no round for this long plus ``Terms.longest_round_s``."""
TIMED_TERMS = ("training_s", "committing_s", "revealing_s", "attesting_s", "appeal_s")
"""The terms that must be at least the deployment's ``min_phase_s``."""
_YEAR_10000_UNIX_S = 253_402_300_800

_PhaseSeconds = Annotated[int, Field(ge=1, le=7 * DAY_S)]


DEFAULT_ROUNDS = 5
DEFAULT_TOLERANCE_MICRONATS, MAX_TOLERANCE_MICRONATS = 50_000, 2_000_000
DEFAULT_TERMS: dict[str, object] = {
    "rounds": DEFAULT_ROUNDS,
    "proposers": MAX_PROPOSERS,
    "voters": MAX_VOTERS,
    "min_seats": MIN_SEATS,
    "tolerance_micronats": DEFAULT_TOLERANCE_MICRONATS,
    "early_stopping_rounds": 2,
    "min_improvement_micronats": 5_000,
    "training_s": 14_400,
    "committing_s": 7_200,
    "revealing_s": 1_800,
    "attesting_s": 3_600,
    "appeal_s": 3 * DAY_S,
    "notice_s": 3 * DAY_S,
    "enrolment_s": 14 * DAY_S,
    "not_before_unix_s": 0,
    "gate": ZERO_ADDRESS,
}
"""The defaults of every task, whether it is submitted, drafted at the hub or simulated.

Every network trains and votes, up to the protocol's limits. In a sample of voters, a minority of the networks
could be the majority.
"""


def parse_term_assignments(pairs: Iterable[str]) -> dict[str, object]:
    """Parse ``NAME=VALUE`` strings into a dict, converting numbers. ``Terms.parse`` validates it."""
    parts = (pair.partition("=") for pair in pairs)
    return {name: _parse_number(value) for name, _, value in parts}


def _parse_number(text: str) -> int | float | str:
    if text.isdecimal():
        return int(text)
    return float(text) if re.fullmatch(r"\d*\.?\d+(e-?\d+)?", text) else text


def convert_nats(terms: Mapping[str, object]) -> dict[str, object]:
    """Return terms with ``tolerance`` and ``min_improvement``, in nats, replaced by the chain's micronats.

    Raises:
        InvalidTermsError: A value is out of range, or is given in both units.
    """
    converted = {**terms}
    for name, limit in (
        ("tolerance", MAX_TOLERANCE_MICRONATS),
        ("min_improvement", MAX_IMPROVEMENT_MICRONATS),
    ):
        if name not in terms:
            continue
        if f"{name}_micronats" in terms:
            raise InvalidTermsError(f"terms.{name}_micronats: remove this key, because terms.{name} sets it")
        nats = converted.pop(name)
        if isinstance(nats, bool) or not isinstance(nats, int | float) or not 0 <= nats <= limit / 1e6:
            raise InvalidTermsError(f"terms.{name}: expected nats from 0 to {limit / 1e6:g}, such as 0.05")
        converted[f"{name}_micronats"] = round(nats * 1e6)
    return converted


class InvalidTermsError(ProtocolError):
    """The contracts would reject a task with these terms."""

    code = "invalid_terms"


class Terms(BaseModel):
    """The on-chain terms of a task. ``gate`` is the treasury's address, or zero for an unpaid task."""

    model_config = ConfigDict(frozen=True, extra="forbid", strict=True, hide_input_in_errors=True)

    STRUCT: ClassVar[str] = (
        "bytes32 specDigest,bytes32 initialAdapterDigest,uint32 rounds,uint8 proposers,uint8 voters,"
        "uint16 minSeats,uint32 toleranceMicronats,uint32 earlyStoppingRounds,uint32 minImprovementMicronats,"
        "uint32 trainingSeconds,uint32 committingSeconds,uint32 revealingSeconds,uint32 attestingSeconds,"
        "uint32 appealSeconds,uint32 noticeSeconds,uint32 enrolmentSeconds,uint64 notBefore,address gate"
    )
    """The members of the Solidity struct, in the same order as the fields."""

    spec_digest: Digest
    """The spec. Building a draft computes it."""
    initial_adapter_digest: Digest
    """The first parent. Building a draft computes it."""
    rounds: Annotated[int, Field(ge=1, le=MAX_ROUNDS)]
    """The rounds to play, unless the task stops early. An aborted round is repeated."""
    proposers: Annotated[int, Field(ge=2, le=MAX_PROPOSERS)]
    """The most networks that train in a round."""
    voters: Annotated[int, Field(ge=3, le=MAX_VOTERS)]
    """The most networks that vote in a round. The task survives fewer than half as many dishonest ones."""
    min_seats: Annotated[int, Field(ge=MIN_SEATS, le=MAX_SEATS)]
    """The seats needed to start a round, and to go on without an absent network."""
    tolerance_micronats: Annotated[int, Field(ge=0, le=MAX_TOLERANCE_MICRONATS)]
    """How much a step towards an accepted proposal may raise a voter's loss."""
    early_stopping_rounds: Annotated[int, Field(ge=0, le=MAX_ROUNDS)]
    """The rounds in a row without an improvement that end the task; 0 for never."""
    min_improvement_micronats: Annotated[int, Field(ge=0, le=MAX_IMPROVEMENT_MICRONATS)]
    """The smallest fall of the loss that counts as an improvement."""
    training_s: _PhaseSeconds
    """The time to train."""
    committing_s: _PhaseSeconds
    """The time to score the proposals."""
    revealing_s: _PhaseSeconds
    """The time to open a proposal, and again to reveal a vote."""
    attesting_s: _PhaseSeconds
    """The time to attest the aggregate."""
    appeal_s: Annotated[int, Field(ge=1, le=30 * DAY_S)]
    """The time in which the council can void a round, withhold points or waive a fine."""
    notice_s: Annotated[int, Field(ge=0, le=30 * DAY_S)]
    """How long a network that is admitted after the task's creation waits for a seat."""
    enrolment_s: Annotated[int, Field(ge=0, le=30 * DAY_S)]
    """How long the first round waits for all members to decide."""
    not_before_unix_s: Annotated[int, Field(ge=0, lt=_YEAR_10000_UNIX_S)]
    """The earliest start, at most 90 days ahead."""
    gate: Address
    """The treasury's address, or zero for a task without payments."""

    @field_validator("spec_digest", "initial_adapter_digest")
    @classmethod
    def _not_zero(cls, digest: str) -> str:
        if digest == ZERO_DIGEST:
            raise ValueError("a digest must not be zero")
        return digest

    @field_validator("gate")
    @classmethod
    def _notice_covers_appeal(cls, gate: str, info: ValidationInfo) -> str:
        if gate != ZERO_ADDRESS and info.data.get("notice_s", 0) < info.data.get("appeal_s", 0):
            raise ValueError("with a treasury, notice_s must be at least appeal_s")
        return gate

    @classmethod
    def parse(cls, fields: object) -> Self:
        """Validate and return a task's on-chain parameters, given as a JSON-like object.

        Raises:
            InvalidTermsError: A field is invalid. The message names it and its limit.
        """
        try:
            return cls.model_validate(fields)
        except ValidationError as error:
            raise InvalidTermsError(f"terms.{describe_validation_error(error)}") from error

    def require_creatable(self, *, min_phase_s: int, now_unix_s: int) -> None:
        """Check that the contracts would accept these phase durations and this start time for a new task.

        Args:
            min_phase_s: The shortest duration that the deployed contracts allow.
            now_unix_s: The current time.

        Raises:
            InvalidTermsError: A duration is below ``min_phase_s``, or the start is too far in the future.
        """
        for name in TIMED_TERMS:
            if getattr(self, name) < min_phase_s:
                raise InvalidTermsError(
                    f"terms.{name}: this deployment requires at least {min_phase_s} seconds"
                )
        if self.not_before_unix_s > now_unix_s + MAX_START_DELAY_S:
            raise InvalidTermsError(
                f"terms.not_before_unix_s: at most {format_duration(MAX_START_DELAY_S)} from now"
            )

    @property
    def digest(self) -> str:
        """The hash that a node signs to agree to these task parameters: ``keccak256(abi.encode(terms))``."""
        types = [member.split()[0] for member in self.STRUCT.split(",")]
        return format_digest(keccak(abi_encode(types, [value for _, value in self])))

    @property
    def has_money(self) -> bool:
        """Whether the task uses a treasury for payments and collateral."""
        return self.gate != ZERO_ADDRESS

    @property
    def tolerated_dishonest(self) -> int:
        """The number of dishonest networks that a round with only ``min_seats`` seats survives."""
        return count_tolerated_dishonest(self.min_seats, self.voters)

    def describe_fault_tolerance(self) -> str:
        """Say in one sentence how many dishonest networks these terms survive, if the task has scores."""
        limit, larger = count_tolerated_dishonest(MAX_SEATS, self.voters), "and no more in a larger one"
        if limit > self.tolerated_dishonest:
            larger = f"and fewer than half of the seats in a larger one, up to {limit}"
        return (
            f"These terms survive {_pluralize(self.tolerated_dishonest, 'dishonest network')} in a round of "
            f"{self.min_seats} seats, {larger}; more can block or decide a round, "
            "and where the honest ones disagree, even one can tip a vote or stop the task."
        )

    @property
    def longest_round_s(self) -> int:
        """The duration of a round in which every phase runs to its deadline.

        The Requested phase may last as long as Training, and Opening as long as Revealing.
        """
        return 2 * self.training_s + self.committing_s + 2 * self.revealing_s + self.attesting_s

    def stops_early(self, stagnant_rounds: int) -> bool:
        """Return whether this many stagnant rounds in a row end the task; see ``settlement.is_stagnant``."""
        return 0 < self.early_stopping_rounds <= stagnant_rounds

    def describe(self, collateral: str | None = None) -> tuple[str, ...]:
        """Describe the task's on-chain parameters in sentences, for a user to review before signing.

        Args:
            collateral: The deposit required of each network, with its unit, such as ``500 EURC``, if known.
        """
        start = (
            f", and not before {format_unix_time(self.not_before_unix_s)}" if self.not_before_unix_s else ""
        )
        if self.enrolment_s:
            start += (
                f"; for {format_duration(self.enrolment_s)} after the task's creation, the first waits until "
                "all members have decided, unless the hub's admin starts it"
            )
        notice = f"waits {format_duration(self.notice_s)}" if self.notice_s else "does not wait"
        stop = "it never stops early"
        if self.early_stopping_rounds:
            stop = (
                f"it ends early after {_pluralize(self.early_stopping_rounds, 'round')} in a row in which "
                f"most voters attest a gain below {_format_nats(self.min_improvement_micronats)} nats"
            )
        if self.has_money:
            cost = "cost 1 %, 5 % and 20 % of the collateral"
            waive = ", and as long to waive a fine once it is booked"
            money = (
                f"The treasury {self.gate} asks each network for a collateral"
                f"{f' of {collateral}' if collateral else ''}, of which a seat needs half left, pays "
                f"1/{1_000 * self.rounds:,} of the pool for each point after the task (after an early "
                "stop, the played rounds share all of it), and returns the rest to the funders."
            )
        else:
            cost, waive = "are recorded as faults", ""
            money = "There is no money in this task: nobody pays, is paid or is fined."
        return (
            f"The task trains with the spec {self.spec_digest}, "
            f"from the adapter {self.initial_adapter_digest}, for "
            f"{_pluralize(self.rounds, 'round')}; an aborted round is repeated, and {stop}.",
            "Networks of one owner share one seat and take turns in it; a round begins only with at least "
            f"{self.min_seats} seats{start}.",
            f"Each round draws up to {self.proposers} seats to propose an adapter and up to {self.voters} "
            "to vote, whatever their points and faults.",
            f"There is at most {format_duration(self.training_s)} to train, "
            f"{format_duration(self.committing_s)} to score, "
            f"{format_duration(self.revealing_s)} each to open a proposal and to reveal a vote, and "
            f"{format_duration(self.attesting_s)} to attest the result; the hub may end a phase sooner, "
            f"without a fault for the absent, if {self.min_seats} seats remain and no absent network "
            f"keeps its deadline within {format_duration(GRACE_PERIOD_S)} of the announcement.",
            "An adapter is accepted if at least half of the other drawn voters find that it is at most "
            "four times as long as the median, and that a step towards it raises the loss by at most "
            f"{_format_nats(self.tolerance_micronats)} nats; a tie between two of them accepts it only if "
            "one measured a gain.",
            "The aggregate of the accepted adapters becomes the model if at least half of the drawn voters, "
            "and at least two, find that it does not raise the loss; until the learning rate begins to fall, "
            "they allow the same rise as for an adapter.",
            "A final or rejected round has 1,000 points, shared among its proposers by the council's pay "
            "weights: an accepted adapter earns its share, one that a majority refuses costs as much, and a "
            "voter that skips a duty forfeits one.",
            f"Silence, an unrevealed vote and a provably broken file {cost}, but a missing message counts "
            "only if most of the other expected messages arrived.",
            f"The council can pause or cancel the task, and has {format_duration(self.appeal_s)} "
            "after a round to void its model and points with those of all later rounds, and after the task "
            f"to withhold a network's points{waive}.",
            f"A network that is admitted after the task was created {notice} for its seat, and every network "
            "can revoke its approval at any time; from that moment it begins no work, which can count as "
            "silence in a round that is still open.",
            self.describe_fault_tolerance(),
            "A private task without probe records has no scores, and survives no dishonest network.",
            money,
        )


def format_duration(seconds: int) -> str:
    """Format a duration without rounding, such as ``1 hour 30 minutes``."""
    parts = []
    for unit, size_s in (("day", DAY_S), ("hour", 3_600), ("minute", 60), ("second", 1)):
        count, seconds = divmod(seconds, size_s)
        if count:
            parts.append(_pluralize(count, unit))
    return " ".join(parts) or "0 seconds"


def format_unix_time(unix_s: int) -> str:
    """Format a Unix time as ``YYYY-MM-DD HH:MM:SS UTC``, or as a number beyond the year 9999."""
    if unix_s >= _YEAR_10000_UNIX_S:
        return f"unix time {unix_s}"
    return f"{datetime.fromtimestamp(unix_s, UTC):%Y-%m-%d %H:%M:%S} UTC"


def _format_nats(micronats: int) -> str:
    return f"{micronats / 1e6:.6f}".rstrip("0").rstrip(".")


def _pluralize(count: int, noun: str) -> str:
    return f"{count} {noun}{'' if count == 1 else 's'}"
