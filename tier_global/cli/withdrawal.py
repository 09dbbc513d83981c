"""``collegium node withdraw``: from a hospital's words for a round to the chain's, and the hub's answer."""

from collegium.client.api import Client
from contracts.api.withdrawals import WithdrawalResponse
from contracts.digests import is_digest
from tier_global.errors import SetupError


def resolve_round(hub: Client, task: str, first_round: str) -> tuple[int, int]:
    """The numbers of task and round. A hospital knows only the digests of the spec and of the parent.

    Raises:
        SetupError: one is neither number nor digest, or they name no round, or rounds of several tasks.
        HubError: the hub refuses, or does not answer.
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
        # Rounds that brought no model have one parent; the first of them leaves out no model that follows.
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
    """The hub's answer, for a person."""
    head = f"withdrawal {withdrawal.id}: {withdrawal.records} records, task {withdrawal.task}, from round {withdrawal.first_round}"
    lines = [head]
    if (before := withdrawal.last_model_before) is None:
        lines.append("No shared model is derived from them: none of your updates has been accepted since.")
    else:
        lines += [
            "These models are derived from them:",
            *(f"  task {model.task}, round {model.round}: {model.digest}" for model in withdrawal.models),
            f"The last unaffected model is that of round {before.round}: {before.digest}",
        ]
    if withdrawal.published_rounds:
        lines += [
            f"Your proposals in these rounds are published: {', '.join(map(str, withdrawal.published_rounds))}.",
            "Accepted or not, every member can still download them and any aggregate computed from them.",
        ]
    if before is not None or withdrawal.published_rounds:
        lines.append("The hub's admin records what is done about it.")
    return "\n".join(lines)
