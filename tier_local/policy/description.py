"""What a policy permits, in words."""

from collections.abc import Iterator

from tier_local.policy import privacy
from tier_local.policy.schema import Policy, PrivacySettings

ANY_TASK_WARNING = (
    "any; the network's server can run a task of its own making, also one that reads records word for word"
)
_GIB = 1 << 30


def describe_policy(policy: Policy) -> list[str]:
    """A line for each thing that the policy says."""
    return list(_describe(policy))


def _describe(policy: Policy) -> Iterator[str]:
    yield f"policy of {policy.site}, digest {policy.digest}"
    tasks = ANY_TASK_WARNING if policy.tasks == "any" else ", ".join(policy.tasks)
    yield f"tasks: {tasks or 'none approved'}"
    yield f"base models: {_format_names(policy.base_models)}"
    yield f"precisions of base models: {_format_names(policy.precisions)}"
    yield f"training code: {_format_names(policy.trainers)}"
    yield f"tokens of an answer that a model may learn: {_format_limit(policy.max_completion_tokens)}"
    for dataset in policy.datasets:
        yield f"records in {dataset.folder}: {' and '.join(dataset.uses)}"
    work = policy.work
    yield f"steps in a round: {_format_limit(work.max_steps_per_round)}"
    yield f"passes over the records in a round: {_format_limit(work.max_epochs_per_round)}"
    yield f"steps in 24 hours: {_format_limit(work.max_steps_per_day)}"
    yield f"steps of a task in all: {_format_limit(work.max_steps_per_task)}"
    memory = policy.resources.max_memory_bytes
    yield f"memory: {'no limit' if memory is None else f'at most {memory / _GIB:.1f} GiB'}"
    fraction = policy.resources.gpu_memory_fraction
    yield f"GPU: {'none' if fraction is None else f'at most {fraction:.0%} of its memory'}"
    yield from _describe_hours(policy)
    yield f"records: at least {policy.min_records}"
    yield f"records that a count or a sum describes: at least {policy.min_group_records}"
    yield f"replies that depend on records, in 24 hours: {_format_limit(policy.max_replies_per_day)}"
    yield from _describe_privacy(policy.privacy)
    yield f"words of errors: {'may leave' if policy.share_error_messages else 'stay'}"
    yield f"summary of the egress log: {'may go to the hub' if policy.share_egress_summary else 'stays'}"
    yield f"kill switch: a file {policy.kill_switch_file} beside the policy stops everything"


def _describe_hours(policy: Policy) -> Iterator[str]:
    if policy.hours is None:
        yield "hours: at any time"
        return
    for window in policy.hours.windows:
        days = ", ".join(window.days)
        yield f"hours: {window.start} to {window.end} ({policy.hours.time_zone}), beginning on {days}"


def _describe_privacy(settings: PrivacySettings | None) -> Iterator[str]:
    if settings is None:
        yield "privacy: updates leave as they are, without noise"
        return
    cost = privacy.mu_squared_per_update(settings)
    epsilon = privacy.compute_epsilon(cost, settings.delta)
    yield (
        f"privacy: updates are clipped to {settings.clip_norm:g} and get noise of {settings.noise_multiplier:g} "
        f"times that; one departure is ({epsilon:.2f}, {settings.delta:g})-private for the whole hospital"
    )
    updates = max_updates_per_year(settings)
    yield f"privacy: ε at most {settings.max_epsilon_per_year:g} in 365 days: {updates} departures"
    exact = "leave without noise, and ε does not speak of them"
    withheld = "stay, and evaluations are refused"
    yield f"privacy: counts and losses {exact if settings.metrics == 'exact' else withheld}"


def max_updates_per_year(settings: PrivacySettings) -> int:
    """How many departures the budget of a year is enough for."""
    cost = privacy.mu_squared_per_update(settings)

    def is_enough_for(updates: int) -> bool:
        return privacy.compute_epsilon(updates * cost, settings.delta) <= settings.max_epsilon_per_year

    # ε grows with every departure: double until it is too much, then halve the gap.
    high = 1
    while is_enough_for(high):
        high *= 2
    low = 0
    while high - low > 1:
        middle = (low + high) // 2
        low, high = (middle, high) if is_enough_for(middle) else (low, middle)
    return low


def _format_names(names: tuple[str, ...] | str) -> str:
    return "any" if isinstance(names, str) else ", ".join(names)


def _format_limit(limit: float | None) -> str:
    return "no limit" if limit is None else f"at most {limit:g}"
