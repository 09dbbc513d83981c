"""Check one round with plain web3.py: its vote commitments, its tally and, optionally, its model file."""

import argparse
import hashlib
import json
import sys
from pathlib import Path
from typing import Any

from web3 import Web3

# Constants from the protocol reference (docs/reference/protocol.md).
COMMITTING, FINAL = 4, 7
STANDINGS = ("None", "Unscored", "Refused", "Accepted", "Broken", "Undecided")
BROKEN, UNAVAILABLE = -(2**31), -(2**31) + 1
MIN_SCORE = -8_000_000


class Round:
    """One round as the chain reports it: its events, its header and its task's terms.

    Args:
        web3: The connection to the chain.
        deployment: The parsed deployment file.
        abi_folder: The folder with `Rounds.json` and `Tasks.json`.
        task: The task's number.
        number: The round's number.
    """

    def __init__(
        self, web3: Web3, deployment: dict[str, Any], abi_folder: Path, task: int, number: int
    ) -> None:
        def contract(name: str) -> Any:
            abi = json.loads((abi_folder / f"{name}.json").read_text())["abi"]
            return web3.eth.contract(deployment[name.lower()], abi=abi, decode_tuples=True)

        self.web3, self.task, self.number = web3, task, number
        self._rounds, self._first_block = contract("Rounds"), deployment["block"]
        self.header = self._rounds.functions.headerOf(task, number).call()
        self.terms = contract("Tasks").functions.termsOf(task).call()

    def events(self, name: str) -> list[Any]:
        """Return the arguments of this round's events with the given name, oldest first."""
        logs = self._rounds.events[name].get_logs(
            argument_filters={"task": self.task, "round": self.number}, from_block=self._first_block
        )
        return [log.args for log in logs]


def require(condition: bool, problem: str) -> None:
    """Exit with code 1 unless the condition holds."""
    if not condition:
        sys.exit(f"FAILED: {problem}")


def check_commitments(round_: Round) -> None:
    """Check that every voter revealed the scores that it had committed to."""
    encode = round_.web3.codec.encode
    contexts = {event.phase: event.context for event in round_.events("PhaseChanged")}
    commitments = {event.node: event.commitment for event in round_.events("Committed")}
    reveals = round_.events("Revealed")
    for vote in reveals:
        scores_hash = Web3.keccak(encode(["int32"] * len(vote.scores), vote.scores))
        preimage = encode(
            ["uint64", "uint32", "bytes16", "address", "bytes32", "bytes32"],
            [round_.task, round_.number, contexts[COMMITTING], vote.node, scores_hash, vote.salt],
        )
        matches = Web3.keccak(preimage) == commitments.get(vote.node)
        require(matches, f"the vote of {vote.node} does not match its commitment")
    print(f"ok: {len(reveals)} votes match their commitments")


def compute_standing(scores: list[int | None], tolerance: int) -> str:
    """Return a proposal's standing from its judges' scores. None means that a judge did not reveal."""
    if len(scores) == 2 and scores.count(None) == 1:  # one of two decides if the other is silent
        scores = [score for score in scores if score is not None]
    given = [score for score in scores if score not in (None, UNAVAILABLE)]
    passed = sum(score >= -tolerance for score in given)
    broken, judges = given.count(BROKEN), len(scores)
    if 2 * broken > judges and broken >= 2:
        return "Broken"
    if 2 * (len(given) - passed) > judges:
        return "Refused"
    if judges == 2 and passed == 1 and max(given) <= 0:  # one outvotes the other only with a gain
        return "Refused" if len(given) == 2 else "Unscored"
    if 2 * passed >= judges:
        return "Accepted"
    return "Undecided" if 2 * (passed + scores.count(None)) >= judges else "Unscored"


def compute_effect(scores: list[int | None]) -> int:
    """Return the median of the judges' scores, taking the value nearest to 0 between two middle ones."""
    if len(scores) < 2:
        return 0
    values = sorted(0 if score in (None, UNAVAILABLE) else max(score, MIN_SCORE) for score in scores)
    return max(values[(len(values) - 1) // 2], min(values[len(values) // 2], 0))


def check_tally(round_: Round) -> None:
    """Recompute each proposal's standing and effect from the revealed votes."""
    tallies = round_.events("Tallied")
    require(len(tallies) == 1, "the round has no tally: it is still open, or was aborted before the count")
    tally, voters = tallies[0], round_.events("Drawn")[0].voters
    votes = {event.node: event.scores for event in round_.events("Revealed")}
    for index, proposer in enumerate(tally.nodes):
        scores = [votes[voter][index] if voter in votes else None for voter in voters if voter != proposer]
        computed = compute_standing(scores, round_.terms.toleranceMicronats), compute_effect(scores)
        on_chain = STANDINGS[tally.standings[index]], tally.effectsMicronats[index]
        require(computed == on_chain, f"the tally for {proposer} should be {computed}, but is {on_chain}")
        print(f"ok: the proposal of {proposer} is {computed[0]}, effect {computed[1]} micronats")


def check_model(round_: Round, file: Path) -> None:
    """Check that the file is the round's aggregate, and that a majority of the drawn voters attested it."""
    require(round_.header.phase == FINAL, "the round is not final, so it has no model")
    require(not round_.header.isVoided, "the council has voided the round and its model")
    with file.open("rb") as stream:
        digest = hashlib.file_digest(stream, "sha256").digest()
    require(digest == round_.header.aggregateDigest, f"{file} is not the round's model")
    attested = sum(event.aggregateDigest == digest for event in round_.events("Attested"))
    require(2 * attested > round_.header.voters, "a majority of the voters did not attest the model")
    print(f"ok: {attested} of {round_.header.voters} voters attested the model 0x{digest.hex()}")


def main() -> None:
    """Parse the command line and run the checks."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rpc-url", required=True, help="the chain's JSON-RPC URL")
    parser.add_argument("--deployment", required=True, type=Path, help="the deployment file")
    parser.add_argument("--abi-folder", required=True, type=Path, help="the path of contracts/evm/artifacts")
    parser.add_argument("--task", required=True, type=int, help="the task's number")
    parser.add_argument("--round", required=True, type=int, help="the round's number")
    parser.add_argument("--model", type=Path, help="the adapter file to compare with the round's result")
    args = parser.parse_args()

    web3 = Web3(Web3.HTTPProvider(args.rpc_url, request_kwargs={"timeout": 30}))
    round_ = Round(web3, json.loads(args.deployment.read_text()), args.abi_folder, args.task, args.round)
    check_commitments(round_)
    check_tally(round_)
    if args.model:
        check_model(round_, args.model)


if __name__ == "__main__":
    main()
