"""Human-readable description of a policy, for `collegium hospital policy`."""

from collections.abc import Iterator

from contracts.protocol.terms import format_unix_time
from tier_local.site.policy.schema import PAUSE_FILE, Dataset, Grant, Policy

_GIB = 1 << 30


def describe_policy(policy: Policy) -> Iterator[str]:
    """Explain a hospital's policy in plain English, with one line for each setting."""
    yield f"policy of {policy.site}, digest {policy.digest}"
    yield f"approved tasks: {len(policy.grants) or 'none'}"
    for digest, grant in policy.grants.items():
        yield f"task {digest}: {summarize_grant(grant)}"
    for name, dataset in policy.datasets.items():
        yield f"data set {name}: {summarize_protection(dataset)}"
    yield f"plugins: {', '.join(policy.plugins) or 'none approved'}"
    yield f"workflows: {', '.join(('fedavg', *policy.workflows))}"
    for name, key in policy.peers.items():
        yield f"peer: {name} with the key {key}"
    yield f"destinations of results: {', '.join(('consortium', *policy.destinations))}"
    yield f"base models: {_format_names(policy.base_models)}"
    yield f"precisions of base models: {_format_names(policy.precisions)}"
    yield f"trainers: {_format_names(policy.trainers)}"
    yield f"completion tokens per training record: {_format_limit(policy.max_completion_tokens)}"
    work = policy.work
    yield f"steps per round: {_format_limit(work.max_steps_per_round)}"
    yield f"epochs per round: {_format_limit(work.max_epochs_per_round)}"
    yield f"steps in 24 hours: {_format_limit(work.max_steps_per_day)}"
    yield f"total steps per task: {_format_limit(work.max_steps_per_task)}"
    yield f"total epochs per task: {_format_limit(work.max_epochs_per_task)}"
    memory = policy.resources.max_memory_bytes
    yield f"memory: {'no limit' if memory is None else f'at most {memory / _GIB:.1f} GiB'}"
    fraction = policy.resources.gpu_memory_fraction
    yield f"GPU: {'none' if fraction is None else f'at most {fraction:.0%} of its memory'}"
    yield from _describe_hours(policy)
    yield f"records: at least {policy.min_records}"
    yield f"records per reported count or sum: at least {policy.min_group_records}"
    yield f"replies that depend on records, in 24 hours: {_format_limit(policy.max_replies_per_day)}"
    yield from _describe_privacy(policy)
    yield f"gradients of single batches without noise: {'shared' if policy.share_gradients else 'not shared'}"
    yield f"error messages: {'shared' if policy.share_error_messages else 'not shared'}"
    yield f"egress summary: {'shared with the hub' if policy.share_egress_summary else 'not shared'}"
    yield f"name and state: {'shared with the hub' if policy.share_status else 'kept within the network'}"
    yield f"pause: all work is refused while a file {PAUSE_FILE} is next to the policy"


def summarize_grant(grant: Grant) -> str:
    """Describe a grant in one line."""
    parts = [
        f"{', '.join(grant.uses)} on {grant.dataset}, for {grant.rounds} round(s)",
        f"until {format_unix_time(grant.expires_unix_s)}",
        *(f"accepting the author's {each.replace('-', ' ')}" for each in grant.outside_weights),
    ]
    if grant.relies_on:
        parts.append(f"sharing the noise with {' and '.join(grant.relies_on)}")
    return ", ".join(parts)


def summarize_protection(dataset: Dataset) -> str:
    """Describe in a few words what protects a data set."""
    state = "WAIVED" if dataset.privacy_waived else "required"
    return f"differential privacy {state}" + (", one row per person" if dataset.one_row_per_person else "")


def _describe_hours(policy: Policy) -> Iterator[str]:
    if policy.hours is None:
        yield "hours: at any time"
        return
    for window in policy.hours.windows:
        days = ", ".join(window.days)
        yield f"hours: {window.start} to {window.end} ({policy.hours.time_zone}), starting on {days}"


def _describe_privacy(policy: Policy) -> Iterator[str]:
    limits = policy.privacy
    yield (
        f"differential privacy, unless waived: per patient, with ε ≤ {limits.max_epsilon_per_task:g} "
        f"per task and {limits.max_total_epsilon:g} in total, and δ ≤ {limits.delta:g}"
    )
    if (masking := policy.secure_aggregation) is None:
        yield "secure aggregation: not set up"
    else:
        yield f"secure aggregation: required, in sums of at least {masking.min_sites} hospitals"


def _format_names(names: tuple[str, ...] | str) -> str:
    return "any" if isinstance(names, str) else ", ".join(names)


def _format_limit(limit: float | None) -> str:
    return "no limit" if limit is None else f"at most {limit:g}"
