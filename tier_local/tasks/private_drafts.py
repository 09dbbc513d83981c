"""Differential privacy for a task draft: from a target ε to the sample rate, the steps and the noise."""

import math
import re
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import tomlkit
from pydantic import ValidationError

from contracts.protocol.terms import DEFAULT_TERMS
from contracts.sanitize import describe_validation_error
from contracts.spec_model import SpecModel
from contracts.task.data import LANGUAGE_KINDS
from contracts.task.privacy import DEFAULT_DELTA, DifferentialPrivacy, PrivacyUnit, TargetDelta, TargetEpsilon
from tier_local.errors import InvalidInputError
from tier_local.models.model_size import count_parameters, find_last_linear_layer, select_preset
from tier_local.privacy.accounting import calibrate
from tier_local.tasks.task_files import parse_draft

_ROUNDS, _MIN_STEPS, _MAX_BATCH_SIZE = 5, 10, 4096
_SAMPLE_RATE = 0.4
"""Noise matters less in large batches. Even larger ones cost more time, and barely improve the result."""
_LANGUAGE_MODEL_STEPS = 6
"""Fewer, because a pass through all blocks is expensive."""
_CLIP_NORM = 0.1
_VOTES_PER_ROUND = 3
"""The vote, a second one without a poisoned proposal, and the attestation."""
_SCORE_NOISE = 20
"""With three hospitals, a score's standard deviation is 20 · noise multiplier / patients, in nats."""
_MAX_TOLERANCE_MICRONATS = 2_000_000
_STATISTICS_JOBS = 2
_RATE_FACTOR = 4.5
"""Adam scales a step by its noise, and there are few steps, so the learning rate must be higher."""
_COMMENTS = {
    "unit": "The guarantee of the whole task. After any edit, run `collegium task calibrate`.",
    "sample_rate": "Each step includes a patient with this probability. `max_steps` covers all rounds.",
    "vote_noise_multiplier": "No patient is both trained and voted on, so each stays within ε.",
}


class PrivacyTarget(SpecModel):
    """The guarantee that a task should have."""

    epsilon: TargetEpsilon
    delta: TargetDelta

    @classmethod
    def parse(cls, epsilon: float, delta: float | None) -> "PrivacyTarget":
        """Validate a user's values. Raises `InvalidInputError`."""
        try:
            return cls(epsilon=epsilon, delta=DEFAULT_DELTA if delta is None else delta)
        except ValidationError as error:
            raise InvalidInputError(describe_validation_error(error)) from None


def add_privacy(
    draft: str, target: PrivacyTarget, unit: PrivacyUnit, units: int, model_folder: Path | None
) -> str:
    """Return a TOML draft with differential privacy, and without the settings that it cannot cover.

    Args:
        draft: A draft from `collegium task draft`.
        target: The guarantee.
        unit: The unit of privacy.
        units: The number of patients, or records, at a typical hospital.
        model_folder: The base model, if the task has one.

    Raises:
        InvalidInputError: The draft cannot be private, or δ is too large for that many patients.
    """
    if target.delta * units >= 1:
        raise InvalidInputError(f"with {units} {unit}s, δ must be well below {1 / units:.0e}; pass --delta")
    tolerance = tomllib.loads(draft).get("tolerance_micronats", DEFAULT_TERMS["tolerance_micronats"])
    replaced = "epochs", "max_vote_examples", "gradient_averaging", "stratum_weights", "tolerance_micronats"
    document: Any = tomlkit.parse(_drop_settings(draft, *replaced))
    training, rate, steps = document["training"], min(_SAMPLE_RATE, _MAX_BATCH_SIZE / units), _MIN_STEPS
    if document["data"]["kind"] not in LANGUAGE_KINDS:
        training["learning_rate"] = round(_RATE_FACTOR * training["learning_rate"], 6)
    elif model_folder is not None and not document["adapter"].get("freeze_a"):
        preset, steps = select_preset(count_parameters(model_folder)), _LANGUAGE_MODEL_STEPS
        training["learning_rate"] = round(_RATE_FACTOR * preset.learning_rate, 6)
    steps = max(steps, math.ceil(1 / rate))
    document.pop("early_stopping", None)
    # One bit per value would be spent mostly on the noise.
    document.pop("compression", None)
    document["data"]["stratum_weights"] = tomlkit.item("examples").comment("required by [privacy]")
    training.update(steps=steps, inner_rounds=1, batch_size=max(1, round(rate * units)), site_weights="equal")
    training["batch_size"].comment("the expected size; privacy.sample_rate decides")
    training["site_weights"].comment("required by [privacy]")
    training["max_grad_norm"] = tomlkit.item(_CLIP_NORM).comment("each patient's gradient is clipped to this")
    training["schedule"] = {"shape": "cosine", "rounds": _ROUNDS}
    settings = DifferentialPrivacy(
        unit=unit,
        **dict(target),
        sample_rate=round(rate, 5),
        noise_multiplier=1,
        max_steps=steps * _ROUNDS,
        vote_noise_multiplier=1,
        max_votes=_VOTES_PER_ROUND * _ROUNDS,
        statistics_noise_multiplier=1,
        max_statistics=_STATISTICS_JOBS,
    )
    settings, section = calibrate(settings), tomlkit.table()
    widened = min(tolerance + _estimate_score_margin(settings, units), _MAX_TOLERANCE_MICRONATS)
    document["tolerance_micronats"] = tomlkit.item(widened).comment(
        f"the loss increase that voters accept: {tolerance}, plus the votes' noise"
    )
    for name, value in settings:
        if name in _COMMENTS:
            section.add(tomlkit.comment(_COMMENTS[name]))
        section.add(name, value)
    document["privacy"] = section
    return tomlkit.dumps(document)


def recalibrate(draft: str, warn: Callable[[str], None]) -> str:
    """Return a TOML draft with the least noise that achieves its ε; `warn` gets settings that no longer fit.

    Raises:
        InvalidInputError: The draft is invalid, or not private.
    """
    document: Any = tomlkit.parse(draft)
    spec = parse_draft(document.unwrap(), "the draft")
    if spec.privacy is None or spec.max_rounds is None:
        raise InvalidInputError(
            "the draft has no [privacy]; create one with `collegium task draft --epsilon`"
        )
    settings, rounds = calibrate(spec.privacy), spec.max_rounds
    if settings.max_votes < 2 * rounds:
        warn(f"the votes may run out in {rounds} rounds; set max_votes = {_VOTES_PER_ROUND * rounds}")
    if spec.training.schedule.rounds not in (None, rounds):
        warn(f"the budget covers {rounds} rounds, which differs from training.schedule.rounds")
    if (growth := settings.vote_noise_multiplier / spec.privacy.vote_noise_multiplier) > 1.1:
        warn(f"votes are now {growth:.1f} times as noisy; raise tolerance_micronats to match")
    document["privacy"].update(settings.model_dump())
    return tomlkit.dumps(document)


def freeze_lora_a(draft: str, model_folder: Path | None) -> str:
    """Return a TOML draft that trains only B, of the last linear layer. Raises `InvalidInputError`."""
    document: Any = tomlkit.parse(draft)
    if model_folder is None or document["data"]["kind"] not in LANGUAGE_KINDS:
        raise InvalidInputError("--freeze-a is for causal language models")
    block, name, inputs = find_last_linear_layer(model_folder)
    rank = min(256, inputs // 2)
    document["adapter"].update(
        rank=rank, alpha=2 * rank, target_modules=[name], layers_to_transform=[block], freeze_a=True
    )
    document["training"]["learning_rate"] = tomlkit.item(0.008).comment("for `init-adapter --public-texts`")
    document["aggregation"]["space"] = "factors"
    return tomlkit.dumps(document)


def _estimate_score_margin(settings: DifferentialPrivacy, units: int) -> int:
    """Return two standard deviations of a score in micronats, so that noise rarely refuses a proposal."""
    return round(2e6 * _SCORE_NOISE * settings.vote_noise_multiplier / units)


def _drop_settings(draft: str, *names: str) -> str:
    """Remove some keys, each with the comment above it."""
    return re.sub(rf"^(#.*\n)*({'|'.join(names)}) = .*\n", "", draft, flags=re.MULTILINE)
