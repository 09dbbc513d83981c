"""Reporting to the hub that consent for training records was withdrawn."""

from collegium.client.api import Client
from contracts.api.withdrawals import WithdrawalResponse
from contracts.digests import is_digest
from tier_global.errors import SetupError
from tier_global.node.config import NodeConfig
from tier_global.node.hub_link import open_operator_client


def report_withdrawal(config: NodeConfig, task: str, first_round: str, records: int) -> WithdrawalResponse:
    """Report a number of withdrawn records, and return the affected models.

    See `resolve_round` for `task`, `first_round` and the errors.
    """
    with open_operator_client(config) as hub:
        number, first = resolve_round(hub, task, first_round)
        return hub.report_withdrawal(config.address, task=number, first_round=first, records=records)


def resolve_round(hub: Client, task: str, first_round: str) -> tuple[int, int]:
    """Resolve a task and a round, each given by number or by digest, to their numbers.

    Hospitals know only digests, because they do not read the chain.

    Args:
        hub: The hub client.
        task: The task ID or its spec's digest.
        first_round: The round number or its parent adapter's digest.

    Raises:
        SetupError: An argument is malformed, or matches no round, or matches rounds of several tasks.
        HubError: The hub is unreachable or rejects the request.
    """
    for option, value in (("--task", task), ("--round", first_round)):
        if not (is_digest(value) or (value.isdecimal() and len(value) < 10)):
            raise SetupError(f"{option} {value}: expected a number or a digest")
    tasks = [each.task for each in hub.tasks() if task in (str(each.task), each.terms.spec_digest)]
    matches = []
    for number in tasks:
        matching = (
            each for each in hub.rounds(number) if first_round in (str(each.round), each.parent_digest)
        )
        # Rounds without a new model share their parent. Taking the first one misses no derived model.
        if (first := next(matching, None)) is not None:
            matches.append((number, first.round))
    if not matches:
        raise SetupError(f"the hub has no round {first_round} of task {task}")
    if len(matches) > 1:
        numbers = " and ".join(str(number) for number, _ in matches)
        raise SetupError(
            f"the tasks {numbers} have this spec: run the command with --task NUMBER for each of yours"
        )
    return matches[0]


def format_withdrawal(withdrawal: WithdrawalResponse) -> str:
    """Format a withdrawal of consent for training records, and the affected models, for the terminal."""
    scope = f"{withdrawal.records} records, task {withdrawal.task}, from round {withdrawal.first_round}"
    lines = [f"withdrawal {withdrawal.id}: {scope}"]
    if (before := withdrawal.last_model_before) is None:
        lines.append("No shared model is derived from them: none of your updates has been accepted since.")
    else:
        lines += [
            "These models are derived from them:",
            *(f"  task {model.task}, round {model.round}: {model.digest}" for model in withdrawal.models),
            f"The last unaffected model is that of round {before.round}: {before.digest}",
        ]
    if withdrawal.published_rounds:
        rounds = ", ".join(map(str, withdrawal.published_rounds))
        lines += [
            f"Your proposals in these rounds are published: {rounds}.",
            "Accepted or not, every member can still download them and any aggregate computed from them.",
        ]
    if before is not None or withdrawal.published_rounds:
        lines.append("The hub's admin records what is done about it.")
    return "\n".join(lines)
