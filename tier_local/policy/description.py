"""Human-readable description of a policy, for `collegium local policy explain`."""

from collections.abc import Iterator

from tier_local.policy import privacy
from tier_local.policy.schema import Policy, PrivacySettings

ANY_TASK_WARNING = (
    "any; the network's server can run any task it likes, including one that extracts records verbatim"
)
_GIB = 1 << 30


def describe_policy(policy: Policy) -> list[str]:
    """Explain a hospital's policy in plain English, with one line for each setting."""
    return list(_describe(policy))


def _describe(policy: Policy) -> Iterator[str]:
    yield f"policy of {policy.site}, digest {policy.digest}"
    tasks = ANY_TASK_WARNING if policy.tasks == "any" else ", ".join(policy.tasks)
    yield f"tasks: {tasks or 'none approved'}"
    for digest, name in policy.task_datasets.items():
        yield f"task {digest} uses the data set {name}"
    yield f"plugins: {', '.join(policy.plugins) or 'none approved'}"
    yield f"workflows: {', '.join(('fedavg', *policy.workflows))}"
    for name, key in policy.peers.items():
        yield f"peer: {name} with the key {key}"
    yield f"destinations of results: {', '.join(('consortium', *policy.destinations))}"
    yield f"base models: {_format_names(policy.base_models)}"
    yield f"precisions of base models: {_format_names(policy.precisions)}"
    yield f"trainers: {_format_names(policy.trainers)}"
    yield f"completion tokens per training record: {_format_limit(policy.max_completion_tokens)}"
    for dataset in policy.datasets:
        yield f"records in {dataset.folder}: {' and '.join(dataset.uses)}"
    work = policy.work
    yield f"steps per round: {_format_limit(work.max_steps_per_round)}"
    yield f"epochs per round: {_format_limit(work.max_epochs_per_round)}"
    yield f"steps in 24 hours: {_format_limit(work.max_steps_per_day)}"
    yield f"total steps per task: {_format_limit(work.max_steps_per_task)}"
    memory = policy.resources.max_memory_bytes
    yield f"memory: {'no limit' if memory is None else f'at most {memory / _GIB:.1f} GiB'}"
    fraction = policy.resources.gpu_memory_fraction
    yield f"GPU: {'none' if fraction is None else f'at most {fraction:.0%} of its memory'}"
    yield from _describe_hours(policy)
    yield f"records: at least {policy.min_records}"
    yield f"records per reported count or sum: at least {policy.min_group_records}"
    yield f"replies that depend on records, in 24 hours: {_format_limit(policy.max_replies_per_day)}"
    yield from _describe_privacy(policy.privacy)
    yield f"gradients of single batches: {'shared' if policy.share_gradients else 'not shared'}"
    yield f"error messages: {'shared' if policy.share_error_messages else 'not shared'}"
    yield f"egress summary: {'shared with the hub' if policy.share_egress_summary else 'not shared'}"
    yield f"kill switch: a file {policy.kill_switch_file} next to the policy stops all work"


def _describe_hours(policy: Policy) -> Iterator[str]:
    if policy.hours is None:
        yield "hours: at any time"
        return
    for window in policy.hours.windows:
        days = ", ".join(window.days)
        yield f"hours: {window.start} to {window.end} ({policy.hours.time_zone}), starting on {days}"


def _describe_privacy(settings: PrivacySettings | None) -> Iterator[str]:
    if settings is None:
        yield "privacy: updates are sent without noise"
        return
    cost = privacy.mu_squared_per_update(settings)
    epsilon = privacy.compute_epsilon(cost, settings.delta)
    yield (
        f"privacy: updates are clipped to {settings.clip_norm:g} and get noise of "
        f"{settings.noise_multiplier:g} times that; "
        f"one update is ({epsilon:.2f}, {settings.delta:g})-private for the whole hospital"
    )
    updates = max_updates_per_year(settings)
    yield f"privacy: ε at most {settings.max_epsilon_per_year:g} in 365 days: {updates} updates"
    exact = "are sent without noise and are not covered by ε"
    withheld = "are withheld, and evaluations are refused"
    yield f"privacy: counts and losses {exact if settings.metrics == 'exact' else withheld}"


def max_updates_per_year(settings: PrivacySettings) -> int:
    """Return how many updates a hospital can send in 365 days within its differential privacy budget ε."""
    cost = privacy.mu_squared_per_update(settings)

    def is_enough_for(updates: int) -> bool:
        return privacy.compute_epsilon(updates * cost, settings.delta) <= settings.max_epsilon_per_year

    # ε grows with each update: double the count until it exceeds the budget, then bisect.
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
