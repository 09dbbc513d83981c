"""A task spec in plain language, with warnings about settings that expose single records.

The thresholds are heuristics around known attacks, which recover text from an update that is close to one
gradient (DAGER, arXiv:2405.15586). A task without warnings is not private: only noise gives a guarantee.
"""

import math
import shlex
from collections.abc import Iterator
from dataclasses import dataclass

from contracts.protocol.terms import format_unix_time
from contracts.sanitize import join_names, quote, sanitize_line
from contracts.task import TaskSpec
from contracts.task.adapter import FullFineTuning, Ia3, Lora
from contracts.task.data import (
    get_strata,
    is_builtin_kind,
)
from contracts.task.privacy import DifferentialPrivacy
from contracts.task.probes import NO_SCORES_NOTICE
from contracts.task.training import BUILTIN_TRAINER
from tier_local.site.policy.budgets import count_granted_results, find_exceeded_daily_limit
from tier_local.site.policy.schema import (
    MAX_DELTA,
    MAX_EPSILON_PER_TASK,
    ROUND_USES,
    Grant,
    Policy,
    find_masking_refusals,
)

MIN_STEPS = 10
MIN_BATCH_SIZE = 8
MIN_EXAMPLES_PER_UPDATE = 100
MIN_MAX_TOKENS = 32
MIN_VOTE_EXAMPLES = 64
MAX_RANK = 64
MAX_VIRTUAL_TOKENS = 128
MAX_ADAM_EPSILON = 1e-6
CLIP_NORM_RANGE = (0.01, 100.0)
LEARNING_RATE_RANGE = (1e-6, 0.05)
LORA_SCALE_RANGE = (0.1, 32.0)

Facts = dict[str, str]
"""Texts by their labels, in order. Both are safe to print on a terminal."""


@dataclass(frozen=True)
class Risk:
    """A warning for the person who approves a task, with a stable code for scripts."""

    code: str
    message: str


def describe_task(spec: TaskSpec, grant: Grant | None = None) -> dict[str, Facts]:
    """Return what a task does with a hospital's records, in sections. The author's texts are quoted."""
    data, training, model = spec.data, spec.training, spec.base_model
    records = dict(data.describe())
    if data.loss_weights == "equal":
        records["Weights"] = "each stratum weighs the same, so records of a rare one count more"
    method = {"Digest": spec.digest, "Base model": "none", "Trains": _describe_adapter(spec)}
    if not spec.is_from_scratch:
        method["Base model"] = f"{model.source} in {model.precision}, digest {model.digest}"
    if spec.plugin is not None:
        method["Plugin"] = f"{spec.plugin}, which needs an approval of its own"
    if training.trainer_args:
        method["Arguments"] = sanitize_line(shlex.join(training.trainer_args))
    schedule = training.schedule
    work = f"{training.steps} steps"
    if training.epochs is not None:
        work = f"{training.epochs:g} epoch(s), in {training.count_steps(0)} to {work}"
    sent = f"{training.inner_rounds} update(s)"
    if spec.shares_noise:
        sent = f"{training.steps} masked gradient(s)"
    elif training.gradient_averaging:
        work, sent = f"up to {training.steps} steps", f"up to {training.steps} single-batch gradient(s)"
    method["Each round"] = f"{work} of {training.batch_size} records, by {training.trainer}"
    method["Optimizer"] = (
        f"learning rate {training.learning_rate:g} ({schedule.shape}, {schedule.warmup_steps} warm-up "
        f"steps), weight decay {training.weight_decay:g}, gradients clipped to {training.max_grad_norm:g}"
    )
    if training.single_pass and not spec.has_noisy_updates:
        method["Optimizer"] += "; against memorization, the rate is lower if your records are repeated"
    egress = {
        "Training": f"{sent} of {count_numbers(spec):,} numbers per round",
        "Votes": _describe_votes(spec),
        "Statistics": f"{'noisy' if spec.privacy else 'rounded'} counts by label and feature, for the hub, "
        "if you grant that use",
        "Validation": "if you grant that use, a model's results on groups of your test patients, or of all "
        "patients if you neither train nor vote. Your network's server sees them, and the hub their sum",
        "Recipients": _describe_recipients(spec),
    }
    if (privacy := spec.privacy) is not None:
        method["Each round"] = (
            f"{training.steps} steps of DP-SGD (training with noise), each on {privacy.sample_rate:.2%} of "
            f"your {privacy.unit}s"
        )
        egress["Training"] += ", with noise"
        if spec.sends_noisy_size:
            egress["Training"] += f", and a noisy count of your {privacy.unit}s, which weights them"
        egress["Privacy"] = (
            f"ε = {privacy.epsilon:g} and δ = 1 in {1 / privacy.delta:,.0f} per {privacy.unit}, for up to "
            f"{privacy.max_steps} steps and {privacy.max_validations} validations; "
            "your site recomputes and enforces this"
        )
        egress["Leakage audit"] = (
            "`collegium hospital leakage` attacks a trial model here, also before you approve. It can show "
            "that the model leaks, but never that it does not"
        )
    if training.counts_labels or spec.corrects_label_mix:
        egress["Training"] += f". They include your labels' {'noisy' if privacy else 'rounded'} frequencies"
        egress["Training"] += ", and those that the model predicts" if spec.corrects_label_mix else ""
    if training.secure_aggregation:
        masked = "updates and votes" if spec.has_exact_votes else "updates"
        egress["Masking"] = f"your network's server sees {masked} only as sums over hospitals"
    sections = {
        "The records": records,
        "The columns": {quote(name): str(column) for name, column in data.dictionary.items()},
        "What is sent": egress,
        "The training": method | _describe_weights(spec, grant),
    }
    return {title: facts for title, facts in sections.items() if facts}


def count_numbers(spec: TaskSpec) -> int:
    """Return the number of values in one model update."""
    return sum(math.prod(tensor.shape) for tensor in spec.manifest.tensors)


def _describe_votes(spec: TaskSpec) -> str:
    if spec.probes is not None:
        return f"on {spec.probes.records:,} public probe records; none of your patients is used"
    if not spec.has_scores:
        return f"none on your patients, and no ε is spent on any. {NO_SCORES_NOTICE}"
    if spec.has_noisy_votes:
        return (
            "on your held-out patients, with noise that the task's ε covers. Your network's server gets the "
            "sum of their changes in loss under each proposal, and the metric of each round's model. The hub "
            "gets your network's metric, and shows the median over the networks"
        )
    records = spec.data.max_vote_examples or "all"
    text = f"on {records} held-out records; your network's server gets the sum of their losses"
    if spec.data.loss_weights == "equal":
        text += f" in up to {len(get_strata(spec.data))} strata and a pool"
    if spec.heldout_metric:
        metric = "AUROC" if spec.heldout_metric == "auroc" else "accuracy"
        text += ", their rounded number of events" if spec.heldout_metric == "auroc" else ""
        text += (
            f", and the {metric} of the initial and each round's model on them. The hub gets your network's "
            f"{metric}, and shows the median over the networks"
        )
    return text


def _describe_recipients(spec: TaskSpec) -> str:
    recipients = (
        "your network's server, which combines its hospitals' results. The hub, the task's other networks "
        "and whoever audits it get the network's updates and the model"
    )
    if spec.has_scores:
        recipients += ". The network's scores go on the chain"
    if not spec.training.secure_aggregation:
        recipients += ". If you are your network's only hospital in a round, they all see your own results"
    if spec.training.workflow != "fedavg":
        recipients += ". Other hospitals of your network get your own updates"
    return recipients


def describe_status_sharing(policy: Policy) -> str:
    """Return who learns a hospital's name and its state in a task."""
    status = "your name and your state in the task, such as ready or paused"
    if policy.share_status:
        return f"the hub's admins and auditors see {status}, unless your policy turns share_status off"
    return f"only your network sees {status}, but the hub sees the network's own"


def describe_grant(spec: TaskSpec, grant: Grant, policy: Policy) -> Facts:
    """Return what a grant permits a task, and how many days the policy needs for that."""
    results = {
        "train": "updates",
        "evaluate": "votes",
        "statistics": "sets of statistics",
        "validate": "validations",
    }
    limits = ", ".join(
        f"{count_granted_results(spec, grant.rounds, use)} {results[use]}" for use in grant.uses
    )
    if spec.privacy is not None:
        limits += ", or fewer once ε is spent"
    trainings, votes = (grant.rounds if use in grant.uses else 0 for use in ROUND_USES)
    days = "1; all rounds fit into your daily limits"
    if daily := find_exceeded_daily_limit(policy, spec, trainings=trainings, votes=votes):
        days = (
            f"up to {daily.days}, because {daily.setting} is {daily.limit:,} and the task may take "
            f"{daily.needed:,}. If its rounds come faster, your site refuses some of them"
        )
    rows = [
        ("Data set", grant.dataset),
        ("Uses", ", ".join(grant.uses)),
        ("Rounds", f"{grant.rounds}; with repeated ones, your site sends at most {limits}"),
        *([("Noise", _describe_reliance(grant))] if spec.shares_noise and "train" in grant.uses else []),
        ("Days needed", days),
        ("Expires", format_unix_time(grant.expires_unix_s)),
    ]
    return dict(rows)


def describe_changes(old: Grant, new: Grant) -> Facts:
    """Return the terms in which an approval differs from the one that it replaces."""

    def list_terms(grant: Grant) -> Facts:
        return {
            "Data set": grant.dataset,
            "Uses": ", ".join(sorted(grant.uses)),
            "Rounds": str(grant.rounds),
            "Expires": format_unix_time(grant.expires_unix_s),
            "Trusts": " and ".join(each.replace("-", " ") for each in grant.outside_weights) or "no weights",
            "Relies on": ", ".join(grant.relies_on) or "nobody",
        }

    before, after = list_terms(old), list_terms(new)
    return {label: f"{before[label]} → {text}" for label, text in after.items() if text != before[label]}


def _describe_reliance(grant: Grant) -> str:
    if not grant.relies_on:
        return (
            "you rely on nobody, so your site adds all of it. The model learns more if your network's "
            "hospitals rely on each other"
        )
    return (
        f"you rely on {', '.join(grant.relies_on)}. Your site adds only its share of the noise, unless a "
        "sum also includes a hospital that you do not rely on"
    )


def find_reliance_risks(grant: Grant) -> Iterator[Risk]:
    """Yield a warning if a grant's ε depends on other hospitals."""
    if grant.relies_on:
        yield Risk(
            "shared_noise",
            f"Your ε holds only if each hospital that you rely on ({', '.join(grant.relies_on)}) adds its "
            "noise and keeps it secret. Together with your network's server, one such hospital can remove "
            "half of the variance. A patient who is also treated there counts twice under the same noise.",
        )


def _describe_weights(spec: TaskSpec, grant: Grant | None) -> Facts:
    """Say who chooses the weights that a site trains and scores."""
    if grant is not None and "initial-adapter" in grant.outside_weights:
        start = "the author's initial adapter, which you accept unchecked"
    else:
        code = "" if is_builtin_kind(spec.data.kind) else " with the plugin's code"
        start = f"an initial adapter that your site recomputes{code} before it opens any record"
    limit = "nothing limits" if spec.privacy is None else "ε limits"
    later = (
        "other networks' proposals and their aggregates, as your network's server sends them. Your site "
        f"cannot check these, and {limit} what crafted ones extract"
    )
    return {"Starts from": start, "Later gets": later}


def find_risks(spec: TaskSpec, policy: Policy) -> list[Risk]:
    """Return a warning for each task or policy setting that could expose a single patient record."""
    refusals = find_masking_refusals(policy, spec, "train")
    risks = [Risk("refused_by_policy", f"Your site will refuse it: {each.detail}.") for each in refusals]
    if spec.privacy is not None:
        # Its guarantee holds whatever the other settings are.
        return [*risks, *_privacy_risks(spec.privacy), *_kind_risks(spec)]
    no_noise = Risk(
        "no_noise",
        "The task adds no noise, so it runs only on a data set for which you have waived differential "
        "privacy. Your network's server, and others, may then be able to recover single records.",
    )
    return [
        *risks,
        *_training_risks(spec),
        *_adapter_risks(spec),
        *_kind_risks(spec),
        *_data_risks(spec),
        no_noise,
    ]


def _privacy_risks(privacy: DifferentialPrivacy) -> Iterator[Risk]:
    if privacy.epsilon > MAX_EPSILON_PER_TASK or privacy.delta > MAX_DELTA:
        yield Risk(
            "weak_privacy", f"An ε above {MAX_EPSILON_PER_TASK} or a δ above {MAX_DELTA:g} guarantees little."
        )
    if privacy.unit == "record":
        yield Risk(
            "record_unit",
            "ε holds per record, so a patient with several records is protected much less. The data set "
            "must be registered with --one-row-per-person, or have a waiver.",
        )


def _training_risks(spec: TaskSpec) -> Iterator[Risk]:
    training = spec.training
    batch_size, rate = training.batch_size, training.learning_rate
    # The server sees every inner round's update. A task chooses which records are usable, so assume few.
    steps = len(training.select_steps(examples=0, inner_round=1))
    if training.gradient_averaging:
        yield Risk(
            "gradient_averaging",
            "Your network's server gets the gradient of every batch, from which it may recover records word "
            "for word. Set `share_gradients` only if you would show your records to whoever runs it.",
        )
    elif steps < MIN_STEPS:
        yield Risk(
            "few_steps",
            f"An update can have only {steps} step(s). So few gradients reveal records word for word.",
        )
    if batch_size < MIN_BATCH_SIZE or steps * batch_size < MIN_EXAMPLES_PER_UPDATE:
        yield Risk(
            "few_examples",
            f"A step mixes only {batch_size} record(s), and an update at most {steps * batch_size}. "
            "Each of them stands out.",
        )
    if not CLIP_NORM_RANGE[0] <= training.max_grad_norm <= CLIP_NORM_RANGE[1]:
        yield Risk(
            "extreme_clipping",
            f"Gradients are clipped to {training.max_grad_norm:g}; 1 to 100 is usual. A tiny value lets the "
            "server turn an update back into gradients, and a huge one lets one record dominate.",
        )
    if training.adam_epsilon > MAX_ADAM_EPSILON:
        yield Risk(
            "large_adam_epsilon",
            f"With an adam_epsilon of {training.adam_epsilon:g}, an update is close to a plain sum of "
            "gradients. That is easier to trace back to records, above all if the model has hidden layers.",
        )
    # The server picks the round number, so it can stay in the first round, where warm-up keeps the rate low.
    first_round_rate = rate * min(1.0, steps / max(1, training.schedule.warmup_steps))
    if first_round_rate < LEARNING_RATE_RANGE[0] or rate > LEARNING_RATE_RANGE[1]:
        yield Risk(
            "extreme_learning_rate",
            f"The learning rate is {rate:g}, and reaches {first_round_rate:g} in the first round. A tiny "
            "rate makes an update a sum of gradients at one point, and a huge one lets one step dominate.",
        )
    if rate * training.weight_decay * training.steps >= training.inner_rounds:
        yield Risk(
            "extreme_weight_decay",
            "Weight decay erases the earlier steps of a round, so an update shows mostly its last records.",
        )
    if training.workflow != "fedavg":
        reader = "the next hospital" if training.workflow == "cyclic" else "the hospital that aggregates"
        yield Risk(
            "peer_sees_update",
            f"In the workflow {training.workflow}, {reader} sees your update. The task runs only if "
            "`workflows` in your policy lists it.",
        )
    if training.trainer != BUILTIN_TRAINER:
        yield Risk(
            "custom_trainer",
            f"The trainer {training.trainer} is not Collegium's. It sees your records and may ignore "
            "the settings above.",
        )


def _adapter_risks(spec: TaskSpec) -> Iterator[Risk]:
    adapter = spec.adapter
    if isinstance(adapter, FullFineTuning) and not spec.data.tags.generates_text:
        yield Risk(
            "input_layer",
            "The layer that reads your records is trained. An update can show that a rare category, word or "
            "value occurs, and a dishonest server can choose weights that copy single records into it.",
        )
        return
    if isinstance(adapter, FullFineTuning):
        yield Risk(
            "full_fine_tuning", "All weights are trained. An update shows which words are in your records."
        )
        return
    if isinstance(adapter, Lora):
        factors = [each for each in spec.manifest.tensors if ".lora_" in each.name] or spec.manifest.tensors
        narrowest = min(max(tensor.shape) for tensor in factors)
        if adapter.rank > MAX_RANK or 2 * adapter.rank > narrowest:
            yield Risk(
                "extreme_rank",
                f"The rank is {adapter.rank}; 8 to 32 is usual. So wide an update can hold each token of "
                "a batch separately.",
            )
        if not LORA_SCALE_RANGE[0] <= adapter.scale <= LORA_SCALE_RANGE[1]:
            yield Risk(
                "extreme_alpha",
                f"Alpha scales the adapter by {adapter.scale:g}; 1 to 4 is usual. That acts like an extreme "
                "learning rate or extreme clipping.",
            )
        names = [tensor.name for tensor in spec.manifest.tensors]
        if (
            adapter.trainable_token_indices
            or adapter.adapts_head
            or any(part in name for name in names for part in ("embed", "lm_head"))
        ):
            yield Risk(
                "vocabulary_layers",
                "A layer with one row for each token is trained. An update shows which words are in "
                "your records.",
            )
    elif not isinstance(adapter, Ia3):
        if adapter.num_virtual_tokens > MAX_VIRTUAL_TOKENS:
            yield Risk(
                "many_virtual_tokens",
                f"{adapter.num_virtual_tokens} virtual tokens give an update room for single records.",
            )
        return
    if adapter.layers_to_transform != "all" and set(adapter.layers_to_transform) <= {0, 1}:
        yield Risk(
            "input_blocks_only",
            "Only the first blocks are trained. Their inputs are almost the words of your records.",
        )


def _kind_risks(spec: TaskSpec) -> Iterator[Risk]:
    if not is_builtin_kind(spec.data.kind):
        yield Risk(
            "custom_kind",
            f"The kind {spec.data.kind} is not Collegium's. Its code sees your records and decides what "
            "updates and votes contain. Any ε holds only if it treats each patient alone. It runs in a "
            "sandbox, and only after you have approved its plugin.",
        )


def _data_risks(spec: TaskSpec) -> Iterator[Risk]:
    data = spec.data
    if data.max_tokens is not None and data.max_tokens < MIN_MAX_TOKENS:
        yield Risk(
            "short_records",
            f"Only {data.max_tokens} tokens of a record fit. That can single out a few short records.",
        )
    if data.max_vote_examples is not None and data.max_vote_examples < MIN_VOTE_EXAMPLES:
        yield Risk(
            "small_votes",
            f"A vote uses only about {data.max_vote_examples} of your records, so each of them has a visible "
            "effect on your network's public scores.",
        )
    if data.tags.learns_free_text:
        yield Risk(
            "free_text",
            "The model learns free text. Whoever gets the model may make it repeat responses from your "
            "records; `max_completion_tokens` in the policy limits their length.",
        )


def _describe_adapter(spec: TaskSpec) -> str:
    adapter = spec.adapter
    if isinstance(adapter, FullFineTuning):
        return (
            "an MLP on the frozen model" if spec.data.tags.freezes_base_model else "all weights of the model"
        )
    if not isinstance(adapter, Lora | Ia3):
        return f"{adapter.method} with {adapter.num_virtual_tokens} virtual tokens"
    blocks = (
        "all blocks"
        if adapter.layers_to_transform == "all"
        else f"blocks {join_names(list(map(str, adapter.layers_to_transform)))}"
    )
    if isinstance(adapter, Ia3):
        scaled = f" on {join_names(list(adapter.target_modules))}" if adapter.target_modules else ""
        return f"an ia3 adapter{scaled} in {blocks}"
    modules = (
        "all linear layers"
        if adapter.target_modules == "all_linear"
        else join_names(list(adapter.target_modules))
    )
    size = f"rank {adapter.rank}, alpha {adapter.alpha:g}"
    return f"a {adapter.method} adapter of {size}, on {modules} in {blocks}"
