"""Human-readable description of a policy, for `collegium hospital policy check`."""

from collections.abc import Iterator

from tier_local.site.policy.schema import Policy

ANY_TASK_WARNING = (
    "any; the network's server can run any task it likes, including one that extracts records verbatim"
)
_GIB = 1 << 30


def describe_policy(policy: Policy) -> Iterator[str]:
    """Explain a hospital's policy in plain English, with one line for each setting."""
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


def _describe_privacy(policy: Policy) -> Iterator[str]:
    if (limits := policy.privacy) is None:
        yield "differential privacy: not required"
    else:
        yield (
            f"differential privacy: required per {limits.unit}, with ε ≤ {limits.max_epsilon_per_task:g} "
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
