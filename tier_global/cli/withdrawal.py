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
    for option, word in (("--task", task), ("--round", first_round)):
        if not (is_digest(word) or (word.isdecimal() and len(word) < 10)):
            raise SetupError(f"{option} {word}: a number or a digest is needed")
    tasks = [each.task for each in hub.tasks() if task in (str(each.task), each.terms.spec_digest)]
    found = []
    for number in tasks:
        named = (each for each in hub.rounds(number) if first_round in (str(each.round), each.parent_digest))
        # Rounds that brought no model have one parent; the first of them leaves out no model that follows.
        if (first := next(named, None)) is not None:
            found.append((number, first.round))
    if not found:
        raise SetupError(f"the hub knows no round {first_round} of a task {task}")
    if len(found) > 1:
        numbers = " and ".join(str(number) for number, _ in found)
        raise SetupError(f"the tasks {numbers} have this spec: run it with --task NUMBER for each of yours")
    return found[0]


def format_withdrawal(found: WithdrawalResponse) -> str:
    """The hub's answer, for a person."""
    head = (
        f"withdrawal {found.id}: {found.records} records, task {found.task}, from round {found.first_round}"
    )
    lines = [head]
    if (before := found.last_model_before) is None:
        lines.append("No shared model follows from them so far: no update of yours was accepted since.")
    else:
        lines += [
            "These models follow from them:",
            *(f"  task {model.task}, round {model.round}: {model.digest}" for model in found.models),
            f"The last model before is that of round {before.round}: {before.digest}",
        ]
    if found.published_rounds:
        lines += [
            f"Your proposals in these rounds are published: {', '.join(map(str, found.published_rounds))}.",
            "Accepted or not, every member can still download them and any aggregate computed from them.",
        ]
    if before is not None or found.published_rounds:
        lines.append("The hub's admin records what is done about it.")
    return "\n".join(lines)
