"""The forecast of a round's time and memory at a site, and what it means for the task's deadlines.

`timing` measures it. The result depends on the hospital's size, so it never leaves the hospital.
"""

import math
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from statistics import fmean
from typing import TYPE_CHECKING, NamedTuple, Self

from pydantic import BaseModel, TypeAdapter

from collegium.common.system.files import atomic_write, read_untrusted_file
from contracts.api.lifecycle import Offer
from contracts.protocol.terms import DAY_S, DEFAULT_TERMS, format_duration
from contracts.task import TaskSpec
from contracts.validation.precision import DEFAULT_NETWORKS
from tier_local.learning.data.records import InvalidRecordError, RecordReader, sample_evenly
from tier_local.site.offers import InboxState
from tier_local.site.policy.approval import count_planned_rounds
from tier_local.site.policy.budgets import find_exceeded_daily_limit
from tier_local.site.policy.schema import Policy
from tier_local.site.policy.task_review import Risk

if TYPE_CHECKING:
    from tier_local.learning.kinds.base import AnyKind

FORECASTS_FOLDER = "forecasts"
HELDOUT_SHARE = 0.1
_SAMPLED_RECORDS = 100
_MAX_DEADLINE_SHARE = 0.8
"""The rest of a phase is for transfers, and for the forecast's error."""
_MAX_AGE_S, _SIMILAR_RATIO = 3600, 1.25
_HOURS_STEP_S = 300
_SCORED_MODELS = DEFAULT_NETWORKS + 1
"""The parent, and the proposals of a small consortium. A hospital does not know the number of networks."""


class Shape(NamedTuple):
    """The `length` of an example, and the number of its completion's tokens."""

    length: int
    targets: int


class DataSize(BaseModel):
    """What a forecast knows of a hospital's data. It holds no content.

    Attributes:
        records: The training records.
        patients: Their patients.
        heldout: The held-out records.
        shapes: Those of a sample of the records. None are known if it is empty.
        longest: That of the largest record.
        encoding_s: The time to read and encode one record.
        record_bytes: The mean size of a stored record.
        is_assumed: Whether the numbers are the task's, because the hospital has no records yet.
    """

    records: int
    patients: int
    heldout: int
    shapes: list[Shape] = []
    longest: Shape | None = None
    encoding_s: float = 0
    record_bytes: float = 0
    is_assumed: bool = False

    @classmethod
    def measure(cls, kind: "AnyKind", lines: Sequence[bytes], patients: int, heldout: int) -> Self:
        """Count a hospital's training records, given as stored lines, and check the lengths of a sample."""
        read, started_s = RecordReader(kind.data).record, time.perf_counter()

        def list_shapes(chosen: Sequence[bytes]) -> Iterator[Shape]:
            for line in chosen:
                with suppress(InvalidRecordError):
                    encoded = kind.encode([read(line)], on_unusable=lambda _: None)
                    for example, targets in zip(encoded.examples, encoded.completion_lengths, strict=True):
                        yield Shape(example.length, min(targets, example.length))

        shapes = sorted(list_shapes(sample := sample_evenly(lines, _SAMPLED_RECORDS)))
        encoding_s = (time.perf_counter() - started_s) / len(sample)
        return cls(
            records=len(lines),
            patients=patients,
            heldout=heldout,
            shapes=shapes,
            longest=max([*shapes, *list_shapes([max(lines, key=len)])], default=None),
            encoding_s=encoding_s,
            record_bytes=fmean(map(len, sample)),
        )

    @classmethod
    def assume(cls, spec: TaskSpec) -> Self:
        """Return the size of the typical hospital, or of one that needs all of the task's steps."""
        training = spec.training
        records = math.ceil(training.steps * training.batch_size / (training.epochs or 1))
        records = (spec.privacy and spec.privacy.hospital_size) or records
        return cls(records=records, patients=records, heldout=int(HELDOUT_SHARE * records), is_assumed=True)

    def resembles(self, other: "DataSize") -> bool:
        """Return whether a forecast for one size holds for the other."""
        own, others = (each.records * fmean([x.length for x in each.shapes] or [1]) for each in (self, other))
        return self.is_assumed == other.is_assumed and max(own, others) <= _SIMILAR_RATIO * min(own, others)


class Forecast(BaseModel):
    """The time and the memory of a task's first round at one site, without transfers.

    Attributes:
        time_unix_s: When it was measured.
        device: Where.
        size: The data for which it holds.
        training_s: The time to load the model, read the records and train.
        scoring_s: The time to score one model in a vote; 0 if the task has no scores.
        peak_bytes: The peak of the memory.
        memory: Which memory that is.
    """

    time_unix_s: int
    device: str
    size: DataSize
    training_s: float
    scoring_s: float
    peak_bytes: int
    memory: str

    def holds_for(self, size: DataSize) -> bool:
        """Return whether a new trial would only repeat this one."""
        return time.time() - self.time_unix_s < _MAX_AGE_S and self.size.resembles(size)

    def describe(self, offer: Offer | None) -> str:
        """Say how long a round takes, against its deadline, and how much memory it needs."""
        basis = "if you have" if self.size.is_assumed else "for your"
        deadline = format_duration(_get_deadline_s(offer, "training_s"))
        default = "" if offer and offer.training_s else "default "
        vote = f", and a vote about {format_time(self.scoring_s)} per proposal" if self.scoring_s else ""
        return (
            f"a round's training takes about {format_time(self.training_s)} on {self.device} {basis} "
            f"{self.size.records:,} training records (the {default}deadline is {deadline}){vote}; "
            f"it needs about {format_bytes(self.peak_bytes)} of {self.memory}"
        )

    def find_risks(self, spec: TaskSpec, policy: Policy, offer: Offer | None) -> list[Risk]:
        """Return the deadlines and the working hours that this site would miss, each with a remedy."""
        fewer = "a lower privacy.sample_rate" if spec.privacy else "fewer training.steps"
        phases = {
            "training_s": ("Training", self.training_s, fewer),
            "committing_s": ("A vote", _SCORED_MODELS * self.scoring_s, "a lower data.max_vote_examples"),
        }
        risks = [
            Risk(
                "misses_deadline",
                f"{work} would take about {format_time(needed_s)}, which is too long for its deadline of "
                f"{format_duration(deadline_s)}. Use a GPU or more threads, or ask the task's author for a "
                f"longer terms.{term} or {remedy}.",
            )
            for term, (work, needed_s, remedy) in phases.items()
            if needed_s > _MAX_DEADLINE_SHARE * (deadline_s := _get_deadline_s(offer, term))
        ]
        if self.training_s > (open_s := _find_longest_opening_s(policy)):
            message = (
                f"Training would take about {format_time(self.training_s)}, but your policy's `hours` permit "
                f"{format_time(open_s)} at a stretch. Extend them, or use a GPU or more threads."
            )
            risks.append(Risk("exceeds_hours", message))
        return risks


class NoForecast(BaseModel):
    """The reason why a task has no forecast. If the trial `has_failed`, a round would fail too."""

    reason: str
    has_failed: bool = False


_STORED: TypeAdapter[Forecast | NoForecast] = TypeAdapter(Forecast | NoForecast)


def read_forecast(state_folder: Path, spec: TaskSpec) -> Forecast | NoForecast:
    """Return the result of a task's latest trial."""
    with suppress(OSError, ValueError):
        return _STORED.validate_json(read_untrusted_file(_get_file(state_folder, spec)))
    return NoForecast(reason="not measured yet; the approval and the registration run a short trial")


def write_forecast(
    state_folder: Path, spec: TaskSpec, result: Forecast | NoForecast, *, replaces: bool = True
) -> None:
    """Store the result of a task's trial. Unless it `replaces`, an earlier one stays."""
    state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    (file := _get_file(state_folder, spec)).parent.mkdir(mode=0o700, exist_ok=True)
    if replaces or not file.exists():
        atomic_write(file, result.model_dump_json().encode(), is_private=True)


def review_forecast(state_folder: Path, spec: TaskSpec, policy: Policy) -> tuple[str, list[Risk]]:
    """Describe a task's latest forecast, and return the deadlines and limits that its rounds would miss."""
    result, records = read_forecast(state_folder, spec), None
    offer = InboxState.read(state_folder).offers.get(spec.digest)
    rounds = offer.rounds if offer else count_planned_rounds(spec)
    if isinstance(result, NoForecast):
        text = f"none: {result.reason}"
        risks = [Risk("trial_failed", f"A trial of the task failed: {result.reason}.")] * result.has_failed
    else:
        text, risks = result.describe(offer), result.find_risks(spec, policy, offer)
        records, rounds = result.size.records, min(rounds, math.ceil(DAY_S / result.training_s))
    if daily := find_exceeded_daily_limit(policy, spec, trainings=1, votes=1, records=records):
        message = (
            f"One round may need {daily.needed:,}, but {daily.setting} is {daily.limit:,}, so your site "
            "would refuse it. Raise that limit, or ask the task's author for fewer steps."
        )
        risks.append(Risk("exceeds_daily_limit", message))
    elif daily := find_exceeded_daily_limit(policy, spec, trainings=rounds, votes=rounds, records=records):
        message = (
            f"{rounds} rounds can fall into one day and need {daily.needed:,}, but {daily.setting} is "
            f"{daily.limit:,}. Your site would refuse the later ones until the next day; raise that limit."
        )
        risks.append(Risk("reaches_daily_limit", message))
    return text, risks


def format_time(seconds: float) -> str:
    """Format a duration to about two digits."""
    unit, size_s = (
        ("hours", 3600) if seconds >= 5400 else ("minutes", 60) if seconds >= 90 else ("seconds", 1)
    )
    return f"{float(f'{max(seconds, 2) / size_s:.2g}'):,g} {unit}"


def format_bytes(size_bytes: int) -> str:
    """Format a size in MB or GB."""
    return f"{size_bytes / 1e9:.1f} GB" if size_bytes >= 1e9 else f"{size_bytes / 1e6:.1f} MB"


def _get_deadline_s(offer: Offer | None, term: str) -> int:
    seconds = (offer and getattr(offer, term)) or DEFAULT_TERMS[term]
    assert isinstance(seconds, int)
    return seconds


def _find_longest_opening_s(policy: Policy) -> float:
    if (hours := policy.hours) is None:
        return math.inf
    # Two weeks, so that no stretch is cut in two.
    moments = [hours.contains(time.time() + at) for at in range(0, 14 * DAY_S, _HOURS_STEP_S)]
    return _HOURS_STEP_S * max((len([*run]) for is_open, run in groupby(moments) if is_open), default=0)


def _get_file(state_folder: Path, spec: TaskSpec) -> Path:
    return state_folder / FORECASTS_FOLDER / f"{spec.digest}.json"
