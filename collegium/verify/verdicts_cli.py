"""``collegium verdicts``: counts the validators' signed verdicts on a round. Needs no artifacts."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Annotated

import typer
from eth_utils.address import is_address, to_checksum_address
from rich.console import Console

from collegium.common.chain.errors import ChainError
from collegium.common.cli.exit_codes import ExitCode
from collegium.common.system.text_file import read_text
from collegium.verify.command import (
    DeploymentOption,
    RpcUrlsOption,
    TaskOption,
    TimeoutOption,
    no_verdict_on_error,
    time_limit,
)
from collegium.verify.comparison import Comparison, MismatchError
from collegium.verify.endpoints import CrossCheckedChain
from collegium.verify.errors import InvalidInputError, VerificationError
from collegium.verify.rendering import format_heading, print_line
from collegium.verify.signed_verdict import SignedVerdict
from collegium.verify.verdict import Checkpoint
from contracts.protocol.deployment import Deployment

app = typer.Typer(help="Check and count the signed verdicts of validators.", add_completion=False)


@app.callback(invoke_without_command=True)
def verdicts(
    task: TaskOption,
    rpc_url: RpcUrlsOption,
    deployment: DeploymentOption,
    folder: Annotated[Path, typer.Option(help="The folder with the signed verdict files.")],
    validator: Annotated[
        list[str], typer.Option(help="The address of a validator that you trust. Repeatable.")
    ],
    at_least: Annotated[
        int | None, typer.Option(min=1, help="How many validators must confirm the round (default: all).")
    ] = None,
    round_number: Annotated[
        int | None, typer.Option("--round", min=1, help="The round to check (default: the last closed one).")
    ] = None,
    timeout_s: TimeoutOption = 3600.0,
) -> None:
    """Check whether enough trusted validators have signed that a round is correct.

    Exit code: 0 enough, 1 one of them objects, 2 too few or an error, 4 timed out.
    """
    with no_verdict_on_error(as_json=False), time_limit(timeout_s):
        if not all(map(is_address, validator)):
            raise InvalidInputError("--validator takes an account: 0x and 40 hex digits")
        trusted = {str(to_checksum_address(each)) for each in validator}
        at = Deployment.parse(read_text(deployment).encode())
        closed, discarded = _closed_up_to(round_number, CrossCheckedChain(rpc_url, at), task)
        target = closed[max(closed)]
        if target.round in discarded:
            print_line(
                Console(), f"WRONG: the council has voided the model of round {target.round}", "bold red"
            )
            raise typer.Exit(ExitCode.WRONG_FACT)
        agreeing = set()
        for verdict in _iter_trusted_verdicts(
            folder, trusted, at, task, closed, wants_last=round_number is None
        ):
            if verdict.round in discarded:
                continue
            # Earlier rounds count too, because a watcher signs nothing after a wrong round.
            if (verdict.result, verdict.model_digest) != ("ok", closed[verdict.round].model_digest):
                reported = f"round {verdict.round} is {verdict.result} with model {verdict.model_digest}"
                shown = f"the endpoint shows {closed[verdict.round].model_digest}"
                print_line(
                    Console(), f"WRONG: {verdict.validator} signed that {reported}; {shown}", "bold red"
                )
                raise typer.Exit(ExitCode.WRONG_FACT)
            if verdict.round == target.round:
                agreeing.add(verdict.validator)
        for account in sorted(trusted):
            print_line(Console(), f"{account}  {'ok' if account in agreeing else 'no verdict'}")
        count = f"{len(agreeing)} of {len(trusted)} validators signed round {target.round}"
        if len(agreeing) < (at_least or len(trusted)):
            raise VerificationError(f"{count}; needed: {at_least or len(trusted)}")
        print_line(Console(), f"ok: {count} with model {target.model_digest}", "green")


def _closed_up_to(
    last: int | None, endpoints: CrossCheckedChain, task: int
) -> tuple[dict[int, Checkpoint], tuple[int, ...]]:
    """Return the checkpoints of rounds 1 to ``last``, and the discarded rounds, or raise ``ChainError``."""
    try:
        facts = endpoints.read_task(task, Comparison())
    except MismatchError as found:
        raise ChainError(found.wrong.message) from found
    print_line(Console(), format_heading(task, facts.block, endpoints.block_time_unix_s), "bold")
    last = last or facts.view.rounds_closed or 1
    closed = {each.round: each for each in facts.checkpoints if 1 <= each.round <= last}
    if len(closed) != last:
        raise ChainError(f"the endpoint does not show round {last} and all before it as closed")
    return closed, facts.discarded_rounds


def _iter_trusted_verdicts(
    folder: Path,
    trusted: set[str],
    at: Deployment,
    task: int,
    closed: Mapping[int, Checkpoint],
    *,
    wants_last: bool,
) -> Iterator[SignedVerdict]:
    """Yield the trusted verdicts on these rounds. Other files are skipped, as anyone may have added them.

    Raises:
        ChainError: The latest round is wanted, but a trusted validator has signed a later one.
    """
    for file in sorted(folder.iterdir()):
        try:
            verdict = SignedVerdict.read(file)
            if verdict.validator not in trusted:
                raise InvalidInputError(f"{file} is by {verdict.validator}, which is not a --validator")
            if not verdict.is_about(at, task):
                raise InvalidInputError(f"{file} is about another chain, contract or task")
            if wants_last and verdict.round > max(closed):
                raise ChainError(
                    f"{verdict.validator} signed round {verdict.round}, and the endpoint shows none after "
                    f"round {max(closed)}: try another endpoint, or pass --round"
                )
            if verdict.round not in closed:
                raise InvalidInputError(f"{file} is about round {verdict.round}, a later one")
            if verdict.block_hash != closed[verdict.round].block_hash:
                raise InvalidInputError(
                    f"{file} says {verdict.result} of another block than the endpoint shows"
                )
        except InvalidInputError as error:
            print_line(Console(), f"not counted: {error}", "yellow")
        else:
            yield verdict
