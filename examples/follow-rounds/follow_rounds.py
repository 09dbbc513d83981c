"""Print a task's rounds as they happen, until the task ends."""

import argparse
import sys
from pathlib import Path

import collegium


def print_result(hub: collegium.Client, task: int, number: int) -> None:
    """Print the outcome of a closed round.

    Args:
        hub: The hub's client.
        task: The task's number.
        number: The round's number.
    """
    round_ = hub.round(task, number)
    if round_ is None:  # A chain reorganisation has removed it.
        return
    accepted = sum(proposal.accepted for proposal in round_.proposals)
    print(f"round {number}: {round_.phase.label}, {accepted} of {len(round_.proposals)} proposals accepted")
    if round_.phase.label == "final":
        print(f"  new model: {round_.aggregate_digest}")


def follow(hub: collegium.Client, task: int) -> None:
    """Print the rounds that have closed so far, then each new phase and result until the task ends."""
    stream = hub.follow()
    # The first item means "connected". Reading the state only after it leaves no gap before the first event.
    next(stream)
    state = hub.task(task)
    for number in range(1, state.rounds_closed + 1):
        print_result(hub, task, number)
    if state.ended_unix_s is not None:
        return

    print(f"waiting for round {state.rounds_closed + 1}")
    for events in stream:
        for event in events:
            if event.task != task:
                continue
            if event.kind == "task.ended":
                return
            if event.round is None or event.round <= state.rounds_closed:
                continue
            if event.kind == "round.closed":
                print_result(hub, task, event.round)
            elif event.kind == "round.phase" and event.facts["deadline_unix_s"]:  # 0 once the round closes
                print(f"round {event.round}: {event.facts['phase']}")


def main() -> None:
    """Parse the command line and follow the task."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--url", required=True, help="the hub's URL")
    parser.add_argument("--token-file", required=True, type=Path, help="a file with an API token")
    parser.add_argument("--task", required=True, type=int, help="the task's number")
    args = parser.parse_args()

    try:
        with collegium.Client(args.url, args.token_file.read_text().strip()) as hub:
            follow(hub, args.task)
    except collegium.HubError as error:
        sys.exit(f"{error.code}: {error}")
    print(f"task {args.task} has ended")


if __name__ == "__main__":
    main()
