"""The recommended settings of a new task, for the CLI, the Python API and the hub alike.

Unlike a spec's own defaults, they may change between releases, because a built spec states each of them.
"""

import math
from collections.abc import Mapping, Sequence
from typing import Any

from contracts.aggregation.spec import COORDINATE_WISE_RULES
from contracts.protocol.terms import DEFAULT_ROUNDS, DEFAULT_TOLERANCE_MICRONATS
from contracts.task.compatibility import Feature, find_conflict
from contracts.task.data import HELD_OUT_SHARE
from contracts.task.privacy import (
    MIN_NOISE_MARGIN,
    SPARE_ROUNDS,
    VOTE_JOBS,
    compute_gaussian_noise,
    fit_delta,
)
from contracts.task.tags import Tags, get_tags
from contracts.task.training import can_average_shares, has_intercept

DraftSettings = Mapping[str, Any]
"""The keys of a draft, as parsed TOML."""

LANGUAGE_GRAD_NORM = 100.0
"""`max_grad_norm` for language models. A limit of 1 clips every batch, most of all with a rare label."""
PRIVATE_RATE_FACTOR = 4.5
"""Adam scales a step by its noise, and there are few steps, so a base model needs a higher learning rate."""
MAX_DRAFTED_TOLERANCE_NATS = 0.4
"""At a `score_step` of 1, and in proportion below. A late reversed update scores little lower."""

JSON_KEYS = ("data.json_schema",)
"""The keys whose value is a JSON document of its own, and not a table of settings."""

_SHORT_ROUND_STEPS, _SHORT_ROUND_TOLERANCE_NATS = 30, 0.056
_SKEW_NATS, _PRIVATE_SKEW_NATS = 0.2, 0.1
"""What a step towards a specialist's mix of labels costs the others. Ten noisy steps go less far."""
_LORA_METHODS = ("lora", "rslora", "dora")
_MIN_INNER_STEPS = 10
_MAX_VOTE_EXAMPLES = 256
_SAMPLE_RATE, _MAX_BATCH_SIZE = 0.4, 4096
"""Noise matters less in large batches. Even larger ones cost more time, and barely improve the result."""
_LANGUAGE_SAMPLE_RATE = 0.2
"""Half the time, for a sixth more noise."""
_MIN_PRIVATE_STEPS = 10
_TAGGER_SAMPLE_RATE, _TAGGER_STEPS, _PRIVATE_TAGGER_RANK = 0.1, 40, 4
"""Ten steps a round leave a tagger undertrained. These take the same time, and need slightly more noise."""
_REGRESSION_CLIP_NORM = 4.0
"""Spares most errors. If every gradient is clipped, a model learns the median instead of the mean."""
_VOTE_CLIP_RATIO = 8
"""A vote's clip, in tolerances. Patients' changes in loss spread far more widely than their mean moves."""
_MIN_TELLING_CHANGE = 1 / 3
"""A vote is paid for if it can tell a mean change of this share of the clip from its noise."""
_LARGEST_HOSPITAL_FACTOR, _MIN_LARGEST_HOSPITAL = 40, 100_000
"""δ leaves room for a hospital of this size. At ε = 8, a tenth of a δ costs at most 9% more noise."""


def get_setting(settings: DraftSettings, path: str, default: Any = None) -> Any:
    """Return the value at a dotted path, such as ``training.epochs``, or else ``default``."""
    value: Any = settings
    for key in path.split("."):
        if not isinstance(value, Mapping) or key not in value:
            return default
        value = value[key]
    return value


def list_differing_keys(settings: Sequence[DraftSettings]) -> list[str]:
    """Return the dotted paths at which any of several settings differ. A missing key counts as None."""
    found = []
    for key in dict.fromkeys(key for each in settings for key in each):
        values = [each.get(key) for each in settings]
        if all(isinstance(each, Mapping) for each in values):
            found += [f"{key}.{inner}" for inner in list_differing_keys([each[key] for each in settings])]
        elif any(each != values[0] for each in values):
            found.append(key)
    return found


def merge_settings(base: DraftSettings, changes: DraftSettings, prefix: str = "") -> dict[str, Any]:
    """Return ``base`` with ``changes`` applied, table by table.

    None removes a key, and `JSON_KEYS` are replaced whole. ``prefix`` is the tables' path, such as ``data.``.
    """
    merged = dict(base)
    for key, value in changes.items():
        if value is None:
            merged.pop(key, None)
        elif isinstance(value, Mapping) and f"{prefix}{key}" not in JSON_KEYS:
            table = base[key] if isinstance(base.get(key), Mapping) else {}
            merged[key] = merge_settings(table, value, f"{prefix}{key}.")
        else:
            merged[key] = value
    return merged


def recommend_settings(given: DraftSettings, hospital_size: int) -> dict[str, Any]:
    """Return the settings that suit a draft's own choices, and hospitals with this many records."""
    is_language = _get_tags(given).generates_text
    method = "lora" if is_language else "full"
    # A language model is still undertrained after a few rounds, so it needs the whole learning rate.
    shape = "warmup_stable_decay" if is_language and not given.get("privacy") else "cosine"
    settings: dict[str, Any] = {
        "adapter": {"method": method},
        "training": {"seed": 1, "schedule": {"shape": shape, "restart_warmup_steps": 3}},
        "aggregation": {"rule": "weighted_mean"},
    }
    if get_setting(given, "adapter.method", method) in _LORA_METHODS:
        rank = _PRIVATE_TAGGER_RANK if given.get("privacy") and _get_tags(given).tags_words else 16
        settings["adapter"] |= {"rank": rank, "alpha": 2 * _get_number(given, "adapter.rank", rank)}
    recommend = _recommend_for_language_model if is_language else _recommend_for_module
    settings = merge_settings(settings, recommend(merge_settings(settings, given), hospital_size))
    if given.get("privacy"):
        is_tagger = _get_tags(given).tags_words
        module_rate = _TAGGER_SAMPLE_RATE if is_tagger else _SAMPLE_RATE
        max_rate = _LANGUAGE_SAMPLE_RATE if is_language else module_rate
        settings = merge_settings(settings, _recommend_for_privacy(given, hospital_size, max_rate))
        if is_language:
            settings = merge_settings(settings, _recommend_for_private_language_model(given))
        elif is_tagger:
            steps = settings["training"]["steps"]
            settings = merge_settings(settings, _recommend_for_private_tagger(given, steps))
        elif not given.get("model"):
            settings = merge_settings(settings, _recommend_for_private_scratch(given))
        elif get_setting(given, "data.labels"):
            settings["privacy"]["calibrated"] = True
        if _is_regression(merge_settings(settings, given)):
            settings["training"]["max_grad_norm"] = _REGRESSION_CLIP_NORM
    else:
        settings["training"]["inner_rounds"] = fit_inner_rounds(given, settings["training"]["inner_rounds"])
    if get_setting(given, "data.labels"):
        settings = merge_settings(settings, _recommend_for_labels(given))
        settings["tolerance"] = _recommend_tolerance(merge_settings(settings, given), hospital_size)
    if _should_pool_intercepts(merge_settings(settings, given)):
        settings["training"]["pools_intercepts"] = True
    return settings


def recommend_delta(hospital_size: int) -> float:
    """Return a δ that also suits hospitals with far more patients than the typical one."""
    return fit_delta(max(_MIN_LARGEST_HOSPITAL, _LARGEST_HOSPITAL_FACTOR * hospital_size))


def recommend_budget(given: DraftSettings, rounds: int, hospital_size: int) -> dict[str, Any]:
    """Return δ, and the numbers of steps and jobs that a private task's noise must cover."""
    spare_rounds = SPARE_ROUNDS if get_setting(given, "training.gradient_averaging") else 0
    size = int(_get_number(given, "privacy.hospital_size", hospital_size))
    budget = {
        "delta": recommend_delta(max(hospital_size, size)),
        "max_steps": _get_number(given, "training.steps", 1) * (rounds + spare_rounds),
        "max_statistics": 2,
        # Noise that the author has fixed may not cover any.
        "max_validations": 0 if get_setting(given, "privacy.vote_noise_multiplier") else 2,
    }
    return budget | _recommend_votes(merge_settings({"privacy": budget}, given), rounds, size)


def count_vote_examples(given: DraftSettings) -> int:
    """Return the most examples that a vote needs, whether they are held out or probe records."""
    # A model without a base model is cheap to evaluate, and rare outcomes need many examples.
    return _MAX_VOTE_EXAMPLES if given.get("model") else 1024


def fit_inner_rounds(given: DraftSettings, inner_rounds: int) -> int:
    """Lower a number of inner rounds if the given training settings leave no room for them."""
    if get_setting(given, "training.gradient_averaging"):
        return 1
    min_steps = _get_number(given, "training.min_inner_steps", _MIN_INNER_STEPS)
    return _clip(_get_number(given, "training.steps", inner_rounds * min_steps) // min_steps, 1, inner_rounds)


def can_average_updates(given: DraftSettings) -> bool:
    """Return whether a task can aggregate LoRA's weight updates instead of its factors (ADR 0043)."""
    features = {
        Feature.UPDATE_SPACE: True,
        Feature.OTHER_MODEL: not _get_tags(given).generates_text,
        Feature.NO_LORA_PRODUCT: get_setting(given, "adapter.method") not in ("lora", "rslora"),
        Feature.FREEZE_A: bool(get_setting(given, "adapter.freeze_a")),
        Feature.TRAINED_TOKENS: bool(get_setting(given, "adapter.trainable_token_indices")),
        Feature.COORDINATE_WISE: get_setting(given, "aggregation.rule") in COORDINATE_WISE_RULES,
    }
    return find_conflict(features) is None


def _is_regression(given: DraftSettings) -> bool:
    """Return whether a private task is a regression. A plugin's draft says so by being calibrated."""
    tags = _get_tags(given)
    is_number = tags.can_predict_number and not get_setting(given, "data.labels")
    return is_number and (tags.is_tabular or bool(get_setting(given, "privacy.calibrated")))


def _should_pool_intercepts(given: DraftSettings) -> bool:
    tags, labels = _get_tags(given), get_setting(given, "data.labels")
    # A draft fits A only if it is calibrated, and only the server trains B's first column faster.
    keys = "adapter.freeze_a", "privacy.calibrated", "training.gradient_averaging"
    has_column = all(get_setting(given, key) for key in keys)
    # A mean of logarithms by size would erase the labels that only a small network has.
    has_many_labels = isinstance(labels, list) and len(labels) > 2
    can_pool = has_intercept(tags, has_labels=bool(labels), freezes_a=has_column) and not has_many_labels
    return can_pool and not get_setting(given, "training.averages_label_shares")


def _recommend_votes(given: DraftSettings, rounds: int, hospital_size: int) -> dict[str, Any]:
    """Pay for noisy votes, unless a task has probe records or one hospital's noise would hide any harm."""
    jobs = VOTE_JOBS * (rounds + SPARE_ROUNDS)
    tolerance = _get_number(given, "tolerance", DEFAULT_TOLERANCE_MICRONATS / 1e6)
    clip = {"vote_clip_nats": min(8, max(0.001, float(f"{_VOTE_CLIP_RATIO * tolerance:.2g}")))}
    if (stated := get_setting(given, "privacy.max_votes")) is not None:
        return clip if stated else {}
    if given.get("probes") or get_setting(given, "privacy.vote_noise_multiplier"):
        return {}
    epsilon, delta = (
        min(50, _get_number(given, "privacy.epsilon", 1)),
        _get_number(given, "privacy.delta", 1e-9),
    )
    # In patients, among three networks.
    noise = compute_gaussian_noise(epsilon, delta) * math.sqrt(2 * jobs)
    can_tell = HELD_OUT_SHARE * hospital_size * _MIN_TELLING_CHANGE >= MIN_NOISE_MARGIN * noise
    return clip | {"max_votes": jobs} if can_tell else {}


def _recommend_for_language_model(given: DraftSettings, records: int) -> DraftSettings:
    # With little data, smaller batches leave room for more inner rounds, which lower the loss. Below 10, an
    # update would mix so few examples that hospitals are warned about the task.
    batch_size, tags = _clip(records // 100, 10, 16), _get_tags(given)
    rounds = _get_number(given, "rounds", DEFAULT_ROUNDS)
    epochs = round(1 / rounds, 5) if get_setting(given, "training.single_pass") else 1.0
    batches = records / _get_number(given, "training.batch_size", batch_size)
    steps = math.ceil(_get_number(given, "training.epochs", epochs) * batches)
    room = max(steps, math.ceil(batches)) if epochs < 1 else steps
    is_lora = get_setting(given, "adapter.method") in _LORA_METHODS
    return {
        "base_model": {"precision": "float32"},
        "adapter": {"target_modules": "all_linear", "layers_to_transform": "all"} if is_lora else {},
        "data": {
            "template": "model" if tags.has_prompts else None,
            "too_long": "split" if tags.learns_free_text else "skip",
            "stratum_weights": "equal",
            "min_stratum_records": 2,
            # Every seat evaluates every proposal. With 16 seats, this costs about a third of an epoch.
            "max_vote_examples": _clip(records // 20, 64, _MAX_VOTE_EXAMPLES),
        },
        "training": {
            "epochs": epochs,
            # Leave room for larger hospitals.
            "steps": _clip(2 * room, _MIN_INNER_STEPS, 1000),
            "inner_rounds": _clip(steps // _MIN_INNER_STEPS, 1, 10),
            "min_inner_steps": _MIN_INNER_STEPS,
            "gradient_averaging": False,
            "batch_size": batch_size,
            "gradient_checkpointing": False,
            "max_grad_norm": LANGUAGE_GRAD_NORM,
        },
        "aggregation": {"space": "updates" if can_average_updates(given) else "factors"},
        "compression": {"method": "quantized_delta"},
    }


def _recommend_for_module(given: DraftSettings, records: int) -> DraftSettings:
    batches = max(1, records / _get_number(given, "training.batch_size", records))
    steps = math.ceil(_get_number(given, "training.epochs", 1) * batches)
    return {
        "data": {"max_vote_examples": count_vote_examples(given), "options": {}},
        "training": {
            "steps": _clip(4 * steps, _MIN_INNER_STEPS, 2000),
            "inner_rounds": _clip(steps // (2 * _MIN_INNER_STEPS), 1, 5),
        },
    }


def _recommend_for_labels(given: DraftSettings) -> DraftSettings:
    """Let a classifier learn the hospitals' mix of labels, unless the author states another."""
    is_learnt = get_setting(given, "data.stratum_weights", "examples") == "examples"
    is_counted, training = is_learnt and _can_count(given), get_setting(given, "training", {})
    is_private = bool(given.get("privacy"))
    can_average = isinstance(training, Mapping) and can_average_shares(
        _get_tags(given), training, is_private=is_private
    )
    # Trained weights hold their mix already, or say that they average it.
    is_new = is_counted and not given.get("start_from")
    # Quantization would turn a rare label's frequency into 0.
    is_exact = get_setting(given, "compression.method") != "quantized_delta"
    averages = is_new and can_average and get_setting(given, "training.averages_label_shares", is_exact)
    counting = {
        "averages_label_shares": averages or None,
        "start_at_label_counts": (is_new and not averages) or None,
    }
    return {"data": {"stratum_weights": "examples"}, "training": counting}


def _can_count(given: DraftSettings) -> bool:
    """Return whether hospitals may count their patients. Noise that the author has fixed may not cover it."""
    is_fixed = get_setting(given, "privacy.noise_multiplier")
    return not is_fixed or bool(get_setting(given, "privacy.label_noise_multiplier"))


def _recommend_tolerance(given: DraftSettings, records: int) -> float:
    """Allow for an honest classifier's drift from other networks' patients, which grows with every step."""
    batches = records / _get_number(given, "training.batch_size", records)
    steps = min(
        _get_number(given, "training.steps", 1), _get_number(given, "training.epochs", math.inf) * batches
    )
    nats = _SHORT_ROUND_TOLERANCE_NATS * max(1, steps / _SHORT_ROUND_STEPS)
    mixes = (get_setting(given, f"data.{key}") for key in ("stratum_weights", "expected_shares"))
    if mix := next((each for each in mixes if isinstance(each, Mapping)), None):
        # With a rare outcome, even a useless model has a low loss.
        total = sum(shares := [_get_number({"share": each}, "share", 1e-9) for each in mix.values()])
        nats = min(nats, 0.4 * sum(each / total * math.log(total / each) for each in shares))
    step = _get_tags(given).score_step
    nats = min(float(f"{nats:.2g}"), MAX_DRAFTED_TOLERANCE_NATS * step)
    labels, is_learnt = (
        get_setting(given, "data.labels"),
        get_setting(given, "data.stratum_weights") == "examples",
    )
    if is_learnt and isinstance(labels, list) and len(labels) > 2 and step < 1:
        return max(nats, _PRIVATE_SKEW_NATS if given.get("privacy") else _SKEW_NATS)
    return nats


def _recommend_for_privacy(given: DraftSettings, units: int, max_rate: float) -> DraftSettings:
    """Replace the settings that differential privacy cannot cover."""
    rate = _get_number(given, "privacy.sample_rate", min(max_rate, _MAX_BATCH_SIZE / units))
    # Every network reads the spec, and the sample may be one hospital's patients.
    step = 10 ** max(1, len(str(units)) - 2)
    return {
        "data": {"stratum_weights": "examples", "max_vote_examples": None},
        "training": {
            "epochs": None,
            "gradient_averaging": None,
            "steps": max(_MIN_PRIVATE_STEPS, math.ceil(1 / rate)),
            "inner_rounds": 1,
            "batch_size": _clip(round(rate * units), 1, _MAX_BATCH_SIZE),
            "site_weights": "examples" if _can_count(given) else "equal",
            "max_grad_norm": 0.1,
            "schedule": {"restart_warmup_steps": None},
        },
        "privacy": {
            "sample_rate": round(rate, 5),
            "max_records_per_patient": 8,
            "hospital_size": step * math.ceil(units / step),
        },
        "aggregation": {"rule": "weighted_mean" if _is_weighted(given) else "mean"},
        # One bit per value would be spent mostly on the noise.
        "compression": None,
    }


def _is_weighted(given: DraftSettings) -> bool:
    return _can_count(given) and get_setting(given, "training.site_weights") != "equal"


def _recommend_for_private_language_model(given: DraftSettings) -> DraftSettings:
    """Let a network's hospitals share their noise, and keep a classifier or an extraction calibrated."""
    has_rounds = get_setting(given, "training.inner_rounds", 1) != 1
    has_server = get_setting(given, "training.workflow", "fedavg") == "fedavg"
    extracts = get_setting(given, "data.json_schema") or get_setting(given, "data.multi_label")
    return {
        "training": {"gradient_averaging": has_server and not has_rounds},
        "privacy": {"calibrated": True if extracts or get_setting(given, "data.labels") else None},
    }


def _recommend_for_private_tagger(given: DraftSettings, steps: int) -> DraftSettings:
    """Keep a tagger from finding nothing, and divide a round's patients among more steps."""
    share = _TAGGER_SAMPLE_RATE / _get_number(given, "privacy.sample_rate", _TAGGER_SAMPLE_RATE)
    steps = max(steps, round(_TAGGER_STEPS * min(1, share)))
    return {"training": {"steps": steps}, "privacy": {"calibrated": True}}


def _recommend_for_private_scratch(given: DraftSettings) -> DraftSettings:
    """Keep a new model calibrated, and limit the harm of a proposal that the votes let through."""
    median = {"rule": "geometric_median", "iterations": 8, "smoothing": 1e-6, "clip_to_median": True}
    median |= {"weights": "size"} if _is_weighted(given) else {}
    is_median = get_setting(given, "aggregation.rule", median["rule"]) == median["rule"]
    predicts_risks = get_setting(given, "data.labels") or _get_tags(given).has_censoring
    is_regression = (_get_tags(given).is_tabular or _get_tags(given).has_history) and not predicts_risks
    return {
        "privacy": {"calibrated": True if predicts_risks or is_regression else None},
        "aggregation": median if is_median else {},
    }


def _get_tags(given: DraftSettings) -> Tags:
    return get_tags(str(get_setting(given, "data.kind")))


def _get_number(given: DraftSettings, path: str, default: float) -> float:
    """Return a positive setting. Any other value is left for the spec's validation to report."""
    value: float = get_setting(given, path)
    return value if type(value) in (int, float) and 1e-9 < value < 1e9 else default


def _clip(value: float, low: int, high: int) -> int:
    return int(max(low, min(value, high)))
