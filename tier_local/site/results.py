"""Everything that a site can send, each with its entry for the egress log and its reply.

Handlers return these, and only `Permit.release` turns one into a message.
"""

import hashlib
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import assert_never
from uuid import uuid4

from contracts.adapter.manifest import Buffer, Tensors
from contracts.api.rounds import VoterMetric
from contracts.api.statistics import DatasetStatistics
from contracts.buffers import split_buffer
from contracts.digests import ZERO_DIGEST, format_digest
from contracts.task import TaskSpec
from contracts.task.label_correction import LabelMix
from contracts.validation.statistics import ValidationStatistics
from tier_local.common.devices import DeviceType
from tier_local.learning.training.label_prior import Shift
from tier_local.learning.training.scoring import StratumSums
from tier_local.messages import (
    AcceptanceReply,
    AverageReply,
    FileReference,
    LabelMixReply,
    LossSums,
    MaskedValuesReply,
    MaskingKeyReply,
    MaskSeedReply,
    NoisyVoteReply,
    Reply,
    StatisticsReply,
    UpdateReply,
    ValidationReply,
    VoteReply,
)
from tier_local.privacy.keys import SignedKey
from tier_local.site.policy.egress import Payload, PayloadKind

_DEVICE_TYPES: Mapping[float | None, DeviceType] = {0: "cpu", 1: "cuda"}
"""The device by the value of the metric `on_gpu`, which a private task withholds."""


@dataclass(frozen=True)
class Acceptance:
    """The statement that the site would do a job, with its key if that is a swarm's training."""

    key: SignedKey | None = None


@dataclass(frozen=True)
class ModelReceipt:
    """The statement that the site has stored a task's final model."""


@dataclass(frozen=True)
class _Computed:
    result_id: str = field(default_factory=lambda: uuid4().hex, compare=False, kw_only=True)
    """Identifies the computation, so that it is charged once. It is kept in a checkpoint, and never sent."""


@dataclass(frozen=True)
class Update(_Computed):
    """A trained adapter, or with gradient averaging a gradient, and its training metrics."""

    adapter: Tensors
    metrics: Mapping[str, float] = field(default_factory=dict)
    delta: Buffer | None = None
    """With compression, the file that is logged and sent instead of the adapter's."""
    shift: Shift = field(default_factory=dict)
    """With shared noise, what the site added to the start. It follows from noisy counts alone."""

    @property
    def records(self) -> int:
        """The rounded or noisy count from which the site's weight follows; 0 if it is withheld."""
        return int(self.metrics.get("records", 0))


@dataclass(frozen=True)
class MeasuredLabels(_Computed):
    """The labels' frequencies in the training records, and those that the round's parent predicts."""

    mix: LabelMix


@dataclass(frozen=True)
class SiteVote(_Computed):
    """Sums of held-out losses, by adapter name. The aggregate's may include its count of correct labels."""

    sums: Mapping[str, StratumSums]


@dataclass(frozen=True)
class NoisyVote(_Computed):
    """The held-out patients' changes in loss under some proposals, or an aggregate's metric on them."""

    reply: NoisyVoteReply


@dataclass(frozen=True)
class ProbeVote:
    """Sums of losses on the task's probe records, and the aggregate's metric. They use no patient."""

    sums: Mapping[str, StratumSums]
    metric: VoterMetric | None = None


@dataclass(frozen=True)
class Counts(_Computed):
    """The statistics of a data set."""

    statistics: DatasetStatistics


@dataclass(frozen=True)
class Performance(_Computed):
    """A validation's statistics, and whether reports may show them under the hospital's name."""

    statistics: ValidationStatistics
    may_be_named: bool


@dataclass(frozen=True)
class EncryptedUpdate:
    """An update, and its ciphertext for a swarm's aggregator."""

    update: Update
    chunks: Iterable[Buffer]


@dataclass(frozen=True)
class Average:
    """The average of a swarm's updates."""

    adapter: Tensors


@dataclass(frozen=True)
class MaskingKey:
    """The key that a site sends in place of a result, which it holds back for secure aggregation."""

    held: Update | SiteVote
    key: SignedKey
    start_digest: str
    """Digest of the adapter that the site received. All sums from one adapter must have the same sites."""
    earlier_cohort: tuple[str, ...] = ()
    """Those sites, if the egress log shows such a sum. The permit fills this in."""

    @property
    def shift(self) -> dict[str, tuple[float, ...]]:
        """The held update's `shift`, which is sent with the key."""
        return (
            {name: tuple(each) for name, each in self.held.shift.items()}
            if isinstance(self.held, Update)
            else {}
        )


@dataclass(frozen=True)
class MaskedValues:
    """A site's masked term of one sum, and its signature on the cohort."""

    chunks: Iterable[Buffer]
    signature: str


@dataclass(frozen=True)
class MaskSeed:
    """The seed of a site's self mask, with which the server can unmask the sum over `cohort`."""

    seed: str
    cohort: tuple[str, ...]
    counts: tuple[int, ...]
    """The numbers of records by which the cohort was weighted."""


FromRecords = Update | MeasuredLabels | SiteVote | NoisyVote | Counts | Performance
"""The results that a budget pays for."""
UnchargedResult = Acceptance | ModelReceipt | ProbeVote | Average | MaskingKey
"""The results that are logged, but that no budget pays for."""
SiteResult = UnchargedResult | FromRecords | EncryptedUpdate | MaskedValues | MaskSeed


def list_payloads(spec: TaskSpec, result: UnchargedResult | FromRecords) -> list[Payload]:
    """Return the size and digest of each part of a result, for the egress log."""
    match result:
        case MaskingKey():
            shift = {"shift": result.shift} if result.shift else {}
            return [Payload.from_json("masking_key", result.key.model_dump() | shift)]
        case Acceptance():
            return [Payload.from_json("dry_run", {})]
        case ModelReceipt():
            return [Payload.from_json("receipt", {})]
        case Update() if spec.shares_noise:
            # It has no noise yet, so no ε would cover its digest.
            return [Payload(kind="gradient", size_bytes=spec.manifest.file_bytes, digest=ZERO_DIGEST)]
        case Update():
            kind: PayloadKind = "gradient" if spec.training.gradient_averaging else "adapter"
            adapter = _describe_file(kind, _iter_file(spec, result))
            metrics = {name: repr(value) for name, value in result.metrics.items()}
            return [adapter, Payload.from_json("metrics", metrics)] if metrics else [adapter]
        case MeasuredLabels():
            return [Payload.from_json("metrics", result.mix.model_dump(mode="json"))]
        case SiteVote() | ProbeVote():
            sums = {name: _format_sums(each) for name, each in result.sums.items()}
            return [Payload.from_json("loss_sums" if isinstance(result, SiteVote) else "probe_losses", sums)]
        case NoisyVote():
            return [Payload.from_json("loss_sums", result.reply.model_dump(mode="json"))]
        case Counts():
            return [Payload.from_json("statistics", result.statistics.model_dump())]
        case Performance():
            return [Payload.from_json("validation", result.statistics.model_dump(mode="json"))]
        case Average():
            return [_describe_file("average", spec.manifest.iter_chunks(result.adapter))]
    assert_never(result)


def build_reply(
    spec: TaskSpec, result: SiteResult, publish: Callable[[Iterable[Buffer]], FileReference]
) -> Reply:
    """Return the message for a result. If the result has a file, `publish` offers it for download."""
    match result:
        case Acceptance():
            return AcceptanceReply(key=result.key)
        case ModelReceipt():
            return AcceptanceReply()
        case Update():
            return _build_update_reply(result, publish(_iter_file(spec, result)))
        case EncryptedUpdate():
            return _build_update_reply(result.update, publish(result.chunks))
        case MeasuredLabels():
            return LabelMixReply(mix=result.mix)
        case SiteVote() | ProbeVote():
            sums = {name: LossSums.from_stratum_sums(each) for name, each in result.sums.items()}
            return VoteReply(sums=sums, probe_metric=result.metric if isinstance(result, ProbeVote) else None)
        case NoisyVote():
            return result.reply
        case Counts():
            return StatisticsReply(statistics=result.statistics)
        case Performance():
            return ValidationReply(statistics=result.statistics, may_be_named=result.may_be_named)
        case Average():
            return AverageReply(adapter=publish(spec.manifest.iter_chunks(result.adapter)))
        case MaskingKey():
            return MaskingKeyReply(key=result.key, earlier_cohort=result.earlier_cohort, shift=result.shift)
        case MaskedValues():
            return MaskedValuesReply(values=publish(result.chunks), cohort_signature=result.signature)
        case MaskSeed():
            return MaskSeedReply(seed=result.seed)
    assert_never(result)


def _build_update_reply(update: Update, file: FileReference) -> Reply:
    metrics = update.metrics
    return UpdateReply(
        adapter=file,
        records=update.records,
        records_too_long=int(metrics.get("records_too_long", 0)),
        trained_tokens=int(metrics.get("trained_tokens", 0)),
        device=_DEVICE_TYPES.get(metrics.get("on_gpu")),
        first_loss_nats=metrics.get("first"),
        last_loss_nats=metrics.get("last"),
    )


def _iter_file(spec: TaskSpec, update: Update) -> Iterable[Buffer]:
    return spec.manifest.iter_chunks(update.adapter) if update.delta is None else split_buffer(update.delta)


def _describe_file(kind: PayloadKind, chunks: Iterable[Buffer]) -> Payload:
    sha256, size_bytes = hashlib.sha256(), 0
    for chunk in chunks:
        sha256.update(chunk)
        size_bytes += memoryview(chunk).nbytes
    return Payload(kind=kind, size_bytes=size_bytes, digest=format_digest(sha256.digest()))


def _format_sums(sums: StratumSums) -> dict[str, list[str]]:
    # Canonical JSON cannot represent NaN or integers above 2^53, so use strings.
    metric = {"metric": [str(sums.correct_records), str(sums.classified_records)]}
    return (metric if sums.classified_records else {}) | {
        "loss_sums": [repr(float(value)) for value in sums.loss_sums],
        "record_counts": [str(int(value)) for value in sums.record_counts],
        "pooled": [repr(sums.pooled_loss_sum), str(sums.pooled_records)],
    }
