"""Commands with which an operator acts for a node: `collegium node approve`, `revoke`, `rotate` etc.

A command that changes the chain's state reads the node's own RPC endpoint, signs a message, and has the hub
relay it. With `--payer-key-file`, it sends the transaction itself and does not contact the hub.
"""

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.exit_codes import ExitCode
from collegium.cli.output import JsonOption, fail, print_result
from tier_global.cli.common import ConfigOption, handle_errors

if TYPE_CHECKING:
    from tier_global.cli.membership import Member
    from tier_global.node.config import NodeConfig

_DAY_S = 86_400

TaskOption = Annotated[int, typer.Option("--task", min=1, help="The on-chain task ID.")]
_PAYER = typer.Option("--payer-key-file", help="Bypass the hub: key file of any account that pays the gas.")
TokenFileOption = Annotated[
    Path | None,
    typer.Option(
        "--token-file",
        envvar="COLLEGIUM_TOKEN_FILE",
        help="File with an operator token. Default: sign in with the node's key.",
    ),
]
ExpiryOption = Annotated[
    int, typer.Option("--expires-in-s", min=60, help="Seconds until the signed message expires.")
]
OwnerKeyOption = Annotated[
    Path | None,
    typer.Option(
        "--owner-key-file",
        help="Key file of the node's own account, if that differs from the signing key.",
    ),
]


def login(
    out: Annotated[Path, typer.Option(help="File to write the token to, readable only by you.")],
    config: ConfigOption = None,
    as_json: JsonOption = False,
) -> None:
    """Sign in with the node's key and save an operator token that is valid for one hour."""
    with handle_errors(as_json):
        from collegium.system.files import write_private

        with _signed_in(config) as (settings, token):
            node = settings.address
        write_private(out, token)
    print_result({"node": node, "file": str(out)}, f"wrote an operator token to {out}", as_json)


def approve(
    task: TaskOption,
    token_file: TokenFileOption = None,
    payer_key_file: Annotated[Path | None, _PAYER] = None,
    expires_in_s: ExpiryOption = _DAY_S,
    spec_file: Annotated[
        Path | None,
        typer.Option(
            resolve_path=True, readable=False, help="The task spec. Default: fetch it from the hub."
        ),
    ] = None,
    yes: Annotated[bool, typer.Option("--yes", help="Sign without asking for confirmation.")] = False,
    doctor: Annotated[
        bool, typer.Option(help="First check that the node and its hospitals can run the task.")
    ] = True,
    config: ConfigOption = None,
    as_json: JsonOption = False,
) -> None:
    """Check that the network can run a task, show its on-chain terms, and sign an approval."""
    from collegium.system.checks import all_pass, format_checks
    from tier_global.cli.membership import load_signing_key
    from tier_global.node.factory import build_inner_process

    with _open_member(config, token_file, payer_key_file, as_json) as (member, settings):
        key = load_signing_key(settings)
        review = member.review_task(task, key, spec_file)
        if doctor:
            from tier_global.cli.doctor import run_node_checks

            typer.echo("checking whether the hospitals can run the task …", err=True)
            checks = run_node_checks(settings, review.spec, with_hub=payer_key_file is None)
            typer.echo(format_checks(checks), err=True)
            if not all_pass(checks):
                fail(
                    ExitCode.REFUSED,
                    "nothing was signed; fix the FAILED checks, or pass --no-doctor",
                    as_json,
                )
        policy = build_inner_process(settings).network_policy()
        typer.echo(review.describe(), err=True)
        if not yes:
            typer.echo("Approve these terms? [y/N] ", err=True, nl=False)
            if sys.stdin.readline().strip().lower() not in ("y", "yes"):
                fail(ExitCode.REFUSED, "nothing was signed; answer y, or pass --yes", as_json)
        approval = member.approve(review, policy, key, _expiry_unix_s(expires_in_s))
    print_result(
        {
            "name": review.name,
            "terms": review.terms.model_dump(mode="json"),
            "policy": policy.model_dump(mode="json", by_alias=True),
            **approval.model_dump(mode="json"),
        },
        f"{approval.node} approves task {task} ({review.name}, terms {approval.terms_digest})"
        + ("" if payer_key_file else ", once the hub has relayed it"),
        as_json,
    )


def revoke(
    task: TaskOption,
    token_file: TokenFileOption = None,
    payer_key_file: Annotated[Path | None, _PAYER] = None,
    expires_in_s: ExpiryOption = _DAY_S,
    config: ConfigOption = None,
    as_json: JsonOption = False,
) -> None:
    """Revoke the approval of a task. The node stops working on it at once, even in an open round."""
    from tier_global.cli.membership import load_signing_key

    with _open_member(config, token_file, payer_key_file, as_json) as (member, settings):
        typer.echo(
            "Warning: once the revocation is on chain, the node starts no more work for "
            f"task {task}. If it has a seat in an open round, its missing reply can count as a fault, which "
            "in a paid task costs a fine of 1 % of the collateral.",
            err=True,
        )
        message = member.revoke(task, load_signing_key(settings), _expiry_unix_s(expires_in_s))
    text = f"confirmed on chain: {message.node} no longer approves task {task}"
    print_result(message.model_dump(mode="json"), text, as_json)


def leave(
    token_file: TokenFileOption = None,
    payer_key_file: Annotated[Path | None, _PAYER] = None,
    expires_in_s: ExpiryOption = _DAY_S,
    config: ConfigOption = None,
    as_json: JsonOption = False,
) -> None:
    """Revoke the node's approvals of all unfinished tasks. Fails while it is selected for an open round."""
    from tier_global.cli.membership import load_signing_key

    with _open_member(config, token_file, payer_key_file, as_json) as (member, settings):
        tasks = member.leave(load_signing_key(settings), _expiry_unix_s(expires_in_s))
    print_result(
        {"node": settings.address, "revoked": tasks},
        f"{settings.address} no longer approves any task; you can stop the node. Keep its key: points and "
        "collateral are paid to it. Once your pay has arrived (it is held while a group's owner is "
        "dismissed), the hub's admin ends the membership with `collegium admin enrolment end`",
        as_json,
    )


def fetch(
    task: TaskOption,
    out: Annotated[
        Path, typer.Option(help="Output folder for task.json, adapter.safetensors and the PEFT files.")
    ],
    config: ConfigOption = None,
    as_json: JsonOption = False,
) -> None:
    """Download a task's spec and latest adapter, verify them against the chain, and export it for PEFT."""
    with handle_errors(as_json):
        from collegium.http.ca_bundle import load_ssl_context
        from tier_global.cli.hub_link import connect_hub, download_model
        from tier_global.node.factory import read_deployment
        from tier_global.rounds.chain_view import JsonRpcChainView

        with _signed_in(config) as (settings, token):
            state = JsonRpcChainView(settings.rpc_url, read_deployment(settings)).task(task)
            # Both calls load and cache the certificates named in the settings, which root must not read.
            hub = connect_hub(settings, token)
            load_ssl_context()
        if state.parent_digest == state.terms.initial_adapter_digest:
            text = f"no round of task {task} is final yet ({state.rounds_played} played); try again later"
            fail(ExitCode.REFUSED, text, as_json)
        spec, adapter = download_model(hub, state, out)
    print_result(
        {
            "task": str(spec),
            "adapter": str(adapter),
            "digest": state.parent_digest,
            "is_over": state.is_over,
        },
        f"{adapter} is the adapter of task {task} after {state.rounds_played} of {state.terms.rounds} rounds "
        f"({state.parent_digest}); `collegium evaluate`, `predict`, `chat` and `export` take {out}",
        as_json,
    )


def withdraw(
    task: Annotated[str, typer.Option(help="The task ID, or the spec digest that the hospital reported.")],
    first_round: Annotated[
        str,
        typer.Option("--round", help="First round that used the records: its number or its parent's digest."),
    ],
    records: Annotated[int, typer.Option(min=1, help="How many records were withdrawn.")],
    config: ConfigOption = None,
    as_json: JsonOption = False,
) -> None:
    """Report to the hub that consent for some records was withdrawn, and list the affected models."""
    with handle_errors(as_json):
        from tier_global.cli.withdrawal import format_withdrawal, report_withdrawal

        with _signed_in(config) as (settings, token):
            withdrawal = report_withdrawal(settings, token, task, first_round, records)
    print_result(withdrawal.model_dump(mode="json"), format_withdrawal(withdrawal), as_json)


def rotate(
    new_key_file: Annotated[
        Path,
        typer.Option(
            resolve_path=True,
            readable=False,
            help="File of the new signing key; generated if it does not exist.",
        ),
    ],
    token_file: TokenFileOption = None,
    payer_key_file: Annotated[Path | None, _PAYER] = None,
    owner_key_file: OwnerKeyOption = None,
    expires_in_s: ExpiryOption = _DAY_S,
    config: ConfigOption = None,
    as_json: JsonOption = False,
) -> None:
    """Replace the key with which the node signs proposals, votes and task approvals.

    The change is recorded on chain. It must be signed with the key of the account under which the node was
    admitted: --owner-key-file, or by default the current signing key. Afterwards, set key_file in node.toml
    to the new file. The running node then uses it.
    """
    from tier_global.keys import create_key, read_key

    with handle_errors(as_json):
        owner_key = None if owner_key_file is None else read_key(owner_key_file)
    with _open_member(config, token_file, payer_key_file, as_json) as (member, settings):
        owner = owner_key or read_key(settings.key_file)
        new_key = read_key(new_key_file) if new_key_file.exists() else create_key(new_key_file)
        message = member.rotate(new_key.address, owner, _expiry_unix_s(expires_in_s))
    print_result(
        {**message.model_dump(mode="json"), "key_file": str(new_key_file)},
        f"confirmed on chain: {message.signer} is the signing key of {message.node}; "
        f"set key_file in {settings.file} to {new_key_file.resolve()}. "
        "Keep the account's own key: only that key can replace the signing key",
        as_json,
    )


def submit(
    task: TaskOption,
    payer_key_file: Annotated[Path, _PAYER],
    config: ConfigOption = None,
    as_json: JsonOption = False,
) -> None:
    """Send the node's stored proposal, vote or attestation directly to the chain, bypassing the hub."""
    with handle_errors(as_json):
        from tier_global.cli.settings import open_settings
        from tier_global.cli.submit import submit_recorded_message
        from tier_global.keys import read_key

        payer = read_key(payer_key_file)
        submission = submit_recorded_message(open_settings(config), task, payer)
    how = "already" if submission.transaction is None else f"in transaction {submission.transaction}"
    print_result(
        asdict(submission),
        f"the {submission.kind} for round {submission.round} of task {task} is on chain {how}",
        as_json,
    )


def _expiry_unix_s(expires_in_s: int) -> int:
    return int(time.time()) + expires_in_s


@contextmanager
def _open_member(
    config: Path | None, token_file: Path | None, payer_key_file: Path | None, as_json: bool
) -> "Iterator[tuple[Member, NodeConfig]]":
    """Yield the `Member` that a command acts for and its settings, and handle errors in the block."""
    with handle_errors(as_json):
        from collegium.system.text_file import read_text
        from tier_global.cli.hub_link import connect_hub, request_token
        from tier_global.cli.membership import Member, load_signing_key
        from tier_global.cli.settings import open_settings
        from tier_global.keys import read_key

        # Read the caller's files before root switches to the node's user.
        payer = None if payer_key_file is None else read_key(payer_key_file)
        token = None if token_file is None or payer else read_text(token_file).strip()
        settings = open_settings(config)
        relayer = payer or connect_hub(settings, token or request_token(settings, load_signing_key(settings)))
        yield Member.from_config(settings, relayer), settings


@contextmanager
def _signed_in(config: Path | None) -> "Iterator[tuple[NodeConfig, str]]":
    """Yield the settings and an operator token, acting as the node's user only inside the block."""
    from tier_global.cli.hub_link import request_token
    from tier_global.cli.membership import load_signing_key
    from tier_global.cli.settings import settings_as_owner

    with settings_as_owner(config) as (settings, _):
        yield settings, request_token(settings, load_signing_key(settings))
