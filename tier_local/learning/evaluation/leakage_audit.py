"""A leakage audit: trains a task's model at one hospital, and attacks it as a recipient could.

A coin decides for each target whether it is trained on (arXiv:2305.08846), so nothing but training tells
members from the others. A model that writes text also gets canaries: synthetic patients with a secret
(arXiv:1802.08232). Training alone is the worst case, and is what a network's server sees without masking.

Shapes: N targets.
"""

import random
import string
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import date
from functools import cached_property, partial
from itertools import chain, count
from pathlib import Path

import numpy as np
from jinja2 import Environment, PackageLoader, StrictUndefined
from numpy.typing import NDArray
from pydantic import BaseModel

from contracts.adapter.manifest import Buffer, Tensors
from contracts.digests import digest_chunks
from contracts.protocol.terms import DEFAULT_ROUNDS
from contracts.task import TaskSpec
from contracts.task.privacy import PrivacyUnit
from contracts.task.training import BUILTIN_TRAINER
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError, JobFailedError
from tier_local.learning.data.records import Message, Record, group_by_unit
from tier_local.learning.kinds import load_kind
from tier_local.learning.models import model_cache
from tier_local.learning.plugins.store import find_kind_plugin
from tier_local.learning.training.label_offsets import derive_offsets, draw_counts, with_offsets
from tier_local.learning.training.learner import Learner
from tier_local.learning.training.scoring import average_groups
from tier_local.learning.training.training_state import OptimizerState
from tier_local.privacy import attacks
from tier_local.privacy.accounting import find_epsilon_violation

MIN_TARGETS, MAX_TARGETS = 40, 1000
DEFAULT_CANARY_COPIES = (1,) * 24 + (4,) * 8
_MAX_RECORDS_PER_TARGET = 8
_MAX_SECRET_TOKENS = 16
_PLAIN_DELTA = 1e-5
"""The δ of the lower bound on ε for a task without differential privacy."""


class AuditResult(BaseModel):
    """The outcome of an audit. It holds no record, but it has no noise, so ε does not cover it.

    Attributes:
        unit: Whether the targets are patients or records.
        rounds: The rounds of training.
        training_records: The records trained on, including the canaries'.
        members: The targets that were trained on.
        non_members: The targets that were not.
        auc: The area under the ROC curve of the stronger attack.
        chance_margin: The distance from 0.5 within which guessing stays in 95 % of all audits.
        true_positive_rate: The fraction of members that the attack finds at 1 % false positives.
        epsilon_lower_bound: The ε that the attack proves, at 95 % confidence.
        canaries: The number of planted secrets; 0 if the model writes no text.
        extracted_canaries: The secrets that greedy decoding repeats word for word.
        base_loss_nats: The non-members' mean loss before training.
        heldout_loss_nats: Their loss after it.
        roc: The curve's points, as false and true positive rates.
    """

    unit: PrivacyUnit
    rounds: int
    training_records: int
    members: int
    non_members: int
    auc: float
    chance_margin: float
    true_positive_rate: float
    epsilon_lower_bound: float
    canaries: int
    extracted_canaries: int
    base_loss_nats: float
    heldout_loss_nats: float
    roc: list[tuple[float, float]]


@dataclass(frozen=True)
class _Canary:
    prompt: Message
    secret: str


class LeakageAudit:
    """One audit of a task on a hospital's records. The constructor loads the model and flips the coins.

    Args:
        spec: The task.
        cache: The folder of base models.
        records: The hospital's training records.
        compute: Where and how to train.
        seed: Chooses the targets, the coins and the secrets. DP-SGD's randomness is always fresh.
        canary_copies: For each canary, the number of records that contain its secret.

    Raises:
        InvalidInputError: There are too few patients, or the task has a plugin's trainer or a wrong ε.
    """

    def __init__(
        self,
        spec: TaskSpec,
        cache: Path,
        records: Sequence[Record],
        compute: ComputeOptions,
        *,
        seed: int | None = None,
        canary_copies: Sequence[int] = DEFAULT_CANARY_COPIES,
    ) -> None:
        if spec.training.trainer != BUILTIN_TRAINER:
            raise InvalidInputError("an audit cannot run a plugin's trainer")
        if spec.privacy is not None and (problem := find_epsilon_violation(spec.privacy)):
            raise InvalidInputError(problem)
        self._spec, self._random = spec, random.Random(seed)
        self._kind = load_kind(
            spec.data, model_cache.find(spec.base_model, cache), find_kind_plugin(spec, cache)
        )
        named: PrivacyUnit = "patient" if all(each.patient for each in records) else "record"
        self._unit = named if spec.privacy is None else spec.privacy.unit
        encoded = self._kind.encode(records)
        units = [[encoded.examples[at] for at in each] for each in group_by_unit(encoded.records, self._unit)]
        if len(units) < MIN_TARGETS:
            raise InvalidInputError(f"an audit needs {MIN_TARGETS} {self._unit}s, but there are {len(units)}")
        self._random.shuffle(units)
        self._targets = units[:MAX_TARGETS]
        self._is_member_N = np.array([self._random.random() < 0.5 for _ in self._targets])
        self._trained = [units[index] for index in np.flatnonzero(self._is_member_N)] + units[MAX_TARGETS:]
        writes_text = spec.data.tags.learns_free_text
        self._canaries = [self._plant_canary(copies) for copies in canary_copies if writes_text]
        examples, indices = list(chain(*self._trained)), count()
        self._patients = [[next(indices) for _ in unit] for unit in self._trained]
        self._examples = with_offsets(
            examples, derive_offsets(spec, draw_counts(spec, examples, self._patients))
        )
        self._learner = Learner(self._kind, spec, compute)
        self._optimizer: OptimizerState | None = None

    def run(
        self, initial_file: Buffer | None, rounds: int | None, progress: Callable[[str], None]
    ) -> AuditResult:
        """Train and attack.

        Args:
            initial_file: The task's initial adapter. None recomputes it, which not every task allows.
            rounds: Default: those of the task's privacy budget, its schedule or the default terms.
            progress: Receives a message now and then.

        Raises:
            InvalidInputError: The initial adapter is not the task's, or the budget covers fewer rounds.
            ProtocolError: The file does not fit the task.
        """
        spec = self._spec
        adapter = (
            self._kind.create_initial_adapter(spec)
            if initial_file is None
            else spec.manifest.decode(initial_file)
        )
        if digest_chunks(spec.manifest.iter_chunks(adapter)) != spec.initial_adapter_digest:
            raise InvalidInputError(
                "get the task's initial adapter from your network, and pass --initial-adapter"
            )
        rounds = rounds or spec.max_rounds or spec.training.schedule.rounds or DEFAULT_ROUNDS
        if rounds > (spec.max_rounds or rounds):
            raise InvalidInputError(f"the task's privacy budget covers only {spec.max_rounds} rounds")
        for number in range(1, rounds + 1):
            progress(f"training round {number} of {rounds}")
            adapter = self.train_round(adapter, number)
        progress("attacking the model")
        return self.attack(adapter, rounds)

    def train_round(self, adapter: Tensors, number: int) -> Tensors:
        """Train for one round, as the only hospital of a consortium would."""
        training, examples, seed = self._spec.training, self._examples, str(self._random.random())
        train = partial(self._learner.train, progress=lambda *_: None, patients=self._patients)
        for inner_round in range(1, training.inner_rounds + 1):
            steps = None if training.gradient_averaging else training.select_steps(len(examples), inner_round)
            trained = train(adapter, examples, seed, number, steps=steps, optimizer=self._optimizer)
            adapter, self._optimizer = trained.tensors, trained.optimizer
        return adapter

    def attack(self, adapter: Tensors, rounds: int) -> AuditResult:
        """Run membership inference and canary extraction on the result of `train_round`."""
        losses_N, is_member_N = self._compute_losses(adapter), self._is_member_N
        if not np.isfinite(losses_N).all():
            raise JobFailedError(
                "training diverged, so an attack would prove nothing; lower the learning rate"
            )
        scores = attacks.score_membership(self._base_losses, losses_N)
        roc = max((attacks.compute_roc(each, is_member_N) for each in scores), key=lambda each: each.auc)
        members, non_members = int(is_member_N.sum()), int((~is_member_N).sum())
        delta = _PLAIN_DELTA if self._spec.privacy is None else self._spec.privacy.delta
        return AuditResult(
            unit=self._unit,
            rounds=rounds,
            training_records=sum(map(len, self._trained)),
            members=members,
            non_members=non_members,
            auc=roc.auc,
            chance_margin=attacks.compute_chance_margin(members, non_members),
            true_positive_rate=roc.find_true_positive_rate(0.01),
            epsilon_lower_bound=attacks.bound_epsilon(scores, is_member_N, delta),
            canaries=len(self._canaries),
            extracted_canaries=self._count_extracted(adapter) if self._canaries else 0,
            base_loss_nats=float(self._base_losses[~is_member_N].mean()),
            heldout_loss_nats=float(losses_N[~is_member_N].mean()),
            roc=list(zip(roc.false_positive_rates.round(4), roc.true_positive_rates.round(4), strict=True)),
        )

    @cached_property
    def _base_losses(self) -> NDArray[np.float64]:
        return self._compute_losses(None)

    def _compute_losses(self, adapter: Tensors | None) -> NDArray[np.float64]:
        targets = [each[:_MAX_RECORDS_PER_TARGET] for each in self._targets]
        examples = [each for target in targets for each in target]
        losses = self._learner.evaluate_per_example({"model": adapter}, examples, lambda *_: None)
        return average_groups(losses["model"], list(map(len, targets)))

    def _plant_canary(self, copies: int) -> _Canary:
        def draw_code() -> str:
            return (
                "".join(self._random.choices(string.ascii_uppercase, k=3))
                + f"-{self._random.randrange(1000):03}"
            )

        prompt, secret = Message(role="user", content=f"Case {draw_code()}?"), draw_code()
        record = self._kind.build_canary(prompt.content, secret)
        self._trained.append(self._kind.encode([record] * copies).examples)
        return _Canary(prompt, secret)

    def _count_extracted(self, adapter: Tensors) -> int:
        prompts = [[canary.prompt] for canary in self._canaries]
        texts = self._kind.generate(self._learner.model, adapter, prompts, _MAX_SECRET_TOKENS)
        return sum(canary.secret in text for canary, text in zip(self._canaries, texts, strict=True))


def summarize_report(result: AuditResult) -> str:
    """Return the findings in a few plain sentences."""
    verdict = "better than" if _beats_chance(result) else "no better than"
    text = (
        f"The attack did {verdict} guessing at telling which {result.unit}s were trained on "
        f"(AUC {result.auc:.2f}; guessing reaches up to {0.5 + result.chance_margin:.2f})."
    )
    if result.epsilon_lower_bound > 0:
        text += " Its most confident guesses were right more often than chance explains."
    if result.canaries:
        text += f" The model repeated {result.extracted_canaries} of {result.canaries} planted secrets."
    if result.heldout_loss_nats >= result.base_loss_nats:
        text += " Training did not improve the model on other records."
    return text


def render_report(spec: TaskSpec, result: AuditResult, source: str) -> str:
    """Return a self-contained HTML page for a data protection officer. `source` names the records."""
    templates = Environment(
        loader=PackageLoader("tier_local.learning", "evaluation"), autoescape=True, undefined=StrictUndefined
    )
    return templates.get_template("leakage_report.html").render(
        spec=spec,
        source=source,
        result=result,
        summary=summarize_report(result),
        has_leaked=_beats_chance(result) or result.epsilon_lower_bound > 0 or result.extracted_canaries > 0,
        today=date.today(),
    )


def _beats_chance(result: AuditResult) -> bool:
    return result.auc > 0.5 + result.chance_margin
