"""Commands with which an operator acts for a node: `collegium node approve`, `revoke`, `rotate` etc.

A command that changes the chain's state reads the node's own RPC endpoint, signs a message, and has the hub
relay it. With `--payer-key-file`, it sends the transaction itself and does not contact the hub. The `group`
commands always do so, and thus work when the hub refuses to help.
"""

import sys
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.common.cli.lifetime import lifetime_option, parse_lifetime_s
from collegium.common.cli.output import CommandGroup, CommandResult
from collegium.common.machine.errors import ConflictError, translate_errors
from collegium.common.machine.token_cli import ConfigOption
from tier_global.cli.common import OwnerKeyOption

if TYPE_CHECKING:
    from tier_global.daemon.membership import Group, GroupMessage, Member

app = CommandGroup(translate_errors)
group_app = app.add_group("group", "Show this node's group; as its owner, manage members and pay.")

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
PayerKeyOption = Annotated[
    Path | None,
    typer.Option("--payer-key-file", help="The key of any account that pays the gas. Default: the owner's."),
]


def _member_options(
    token_file: TokenFileOption = None,
    payer_key_file: Annotated[Path | None, _PAYER] = None,
    expires_in: Annotated[str, lifetime_option("the signed message")] = "1d",
    config: ConfigOption = None,
) -> Callable[[], "Member"]:
    def open_member() -> "Member":
        from collegium.common.system.text_file import read_text
        from tier_global.daemon.membership import Member
        from tier_global.keys import read_key
        from tier_global.node.hub_link import connect_hub
        from tier_global.node.settings import open_settings

        ttl_s = parse_lifetime_s(expires_in)
        # Read the caller's files before root switches to the node's user.
        payer = None if payer_key_file is None else read_key(payer_key_file)
        token = None if token_file is None or payer else read_text(token_file).strip()
        settings = open_settings(config)
        return Member(settings, payer or connect_hub(settings, token), ttl_s)

    return open_member


MemberOptions = Annotated[Callable[[], "Member"], _member_options]
"""The options of every command that signs a message. Calling the value gives up root's privileges."""


@app.result_command("login")
def login(
    out: Annotated[Path, typer.Option(help="File to write the token to, readable only by you.")],
    config: ConfigOption = None,
) -> CommandResult:
    """Sign in with the node's key and save an operator token that is valid for one hour."""
    from collegium.common.system.files import write_private
    from tier_global.node.hub_link import request_token
    from tier_global.node.settings import settings_as_owner

    with settings_as_owner(config) as (settings, _):
        node, token = settings.address, request_token(settings)
    write_private(out, token)
    return CommandResult({"node": node, "file": str(out)}, f"wrote an operator token to {out}")


@app.result_command("approve")
def approve(
    task: TaskOption,
    open_member: MemberOptions,
    spec: Annotated[
        Path | None,
        typer.Option(
            resolve_path=True, readable=False, help="The task spec. Default: fetch it from the hub."
        ),
    ] = None,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    now: Annotated[
        bool, typer.Option("--now", help="Sign at once if enough hospitals are ready, and fail otherwise.")
    ] = False,
    doctor: Annotated[
        bool, typer.Option(help="With --no-doctor, sign at once, whether or not the hospitals are ready.")
    ] = True,
) -> CommandResult:
    """Show a task's on-chain terms, and approve them. The running node signs when its hospitals are ready.

    --payer-key-file and --spec imply --now, as does a task that the node has signed before.
    """
    from collegium.common.system.checks import all_pass, format_checks
    from tier_global.node.decisions import Decisions
    from tier_global.node.factory import build_inner_process
    from tier_global.rounds.hub_client import HttpHub

    member = open_member()
    with_hub, decisions = isinstance(member.relayer, HttpHub), Decisions(member.config.file)
    review = member.review_task(task, spec)
    # Approving a task again binds the approval to the hospitals' current policies.
    is_signed = member.address in member.chain.task(task).approved
    now = now or not doctor or not with_hub or spec is not None or is_signed
    if now and doctor:
        from tier_global.daemon.doctor import run_node_checks

        typer.echo("checking whether the hospitals can run the task …", err=True)
        checks = run_node_checks(member.config, review.spec, with_hub=with_hub, rounds=review.terms.rounds)
        typer.echo(format_checks(checks), err=True)
        if not all_pass(checks):
            raise ConflictError("nothing was signed; fix the FAILED checks, or pass --no-doctor", "not_ready")
    policy = build_inner_process(member.config).network_policy()
    typer.echo(review.describe(), err=True)
    if not yes:
        typer.echo("Approve these terms? [y/N] ", err=True, nl=False)
        if sys.stdin.readline().strip().lower() not in ("y", "yes"):
            raise ConflictError("nothing was signed; answer y, or pass --yes", "refused")
    described = {"name": review.name, "terms": review.terms.model_dump(mode="json"), "is_signed": now}
    if not now:
        decisions.write(task, "approved", review.terms.digest)
        return CommandResult(
            described | {"task": task},
            f"task {task} ({review.name}) is approved; the running node signs when its hospitals are ready, "
            "and `collegium node tasks` shows for whom it waits",
        )
    with decisions.suspend(task):
        approval = member.approve(review, policy)
    return CommandResult(
        {
            **described,
            "policy": policy.model_dump(mode="json", by_alias=True),
            **approval.model_dump(mode="json"),
        },
        f"{approval.node} approves task {task} ({review.name}, terms {approval.terms_digest})"
        + (", once the hub has relayed it" if with_hub else ""),
    )


@app.result_command("revoke")
def revoke(task: TaskOption, open_member: MemberOptions) -> CommandResult:
    """Revoke the approval of a task. The node stops working on it at once, even in an open round."""
    member = open_member()
    typer.echo(
        "Warning: once the revocation is on chain, the node starts no more work for "
        f"task {task}. If it has a seat in an open round, its missing reply can count as a fault, which "
        "in a paid task costs a fine of 1 % of the collateral.",
        err=True,
    )
    message = member.revoke(task)
    text = f"confirmed on chain: {message.node} no longer approves task {task}"
    return CommandResult(message.model_dump(mode="json"), text)


@app.result_command("leave")
def leave(open_member: MemberOptions) -> CommandResult:
    """Revoke the node's approvals of all unfinished tasks. Fails while it is selected for an open round."""
    member = open_member()
    tasks = member.leave()
    return CommandResult(
        {"node": member.address, "revoked": tasks},
        f"{member.address} no longer approves any task; you can stop the node. Keep its key: points and "
        "collateral are paid to it. Once your pay has arrived (it is held while a group's owner is "
        "dismissed), the hub's admin ends the membership with `collegium admin enrolment end`",
    )


@app.result_command("fetch")
def fetch(
    task: TaskOption,
    out: Annotated[
        Path,
        typer.Option(help="Output folder for the spec, the adapter, its validation and the PEFT files."),
    ],
    config: ConfigOption = None,
) -> CommandResult:
    """Download a task's spec and latest adapter, verify them against the chain, and export it for PEFT."""
    from collegium.common.http.ca_bundle import load_ssl_context
    from contracts.validation.results import VALIDATION_FILE
    from tier_global.node.factory import connect_chain
    from tier_global.node.hub_link import connect_hub, download_model, verify_model
    from tier_global.node.settings import settings_as_owner

    with settings_as_owner(config) as (settings, _):
        state = connect_chain(settings).task(task)
        # Both calls load and cache the certificates named in the settings, which root must not read.
        hub = connect_hub(settings)
        load_ssl_context()
        verify_model(settings, hub, task, state)
    if state.parent_digest == state.terms.initial_adapter_digest:
        text = f"no round of task {task} is final yet ({state.rounds_played} played); try again later"
        raise ConflictError(text, "no_model")
    spec, adapter = download_model(hub, task, state, out)
    is_validated = (out / VALIDATION_FILE).exists()
    note = (
        f"keep {VALIDATION_FILE} with the model: it has the metrics and any recalibration"
        if is_validated
        else "no network has validated this model yet; a later fetch may bring a recalibration"
    )
    return CommandResult(
        {
            "task": str(spec),
            "adapter": str(adapter),
            "digest": state.parent_digest,
            "is_validated": is_validated,
            "is_over": state.is_over,
        },
        f"{adapter} is the adapter of task {task} after {state.rounds_played} of {state.terms.rounds} rounds "
        f"({state.parent_digest}); `collegium evaluate`, `predict`, `chat` and `export` take {out}\n{note}",
    )


@app.result_command("withdraw")
def withdraw(
    task: Annotated[str, typer.Option(help="The task ID, or the spec digest that the hospital reported.")],
    first_round: Annotated[
        str,
        typer.Option("--round", help="First round that used the records: its number or its parent's digest."),
    ],
    records: Annotated[int, typer.Option(min=1, help="How many records were withdrawn.")],
    config: ConfigOption = None,
) -> CommandResult:
    """Report to the hub that consent for some records was withdrawn, and list the affected models."""
    from tier_global.node.settings import settings_as_owner
    from tier_global.node.withdrawal import format_withdrawal, report_withdrawal

    with settings_as_owner(config) as (settings, _):
        withdrawal = report_withdrawal(settings, task, first_round, records)
    return CommandResult(withdrawal.model_dump(mode="json"), format_withdrawal(withdrawal))


@app.result_command("rotate")
def rotate(
    new_key_file: Annotated[
        Path,
        typer.Option(
            resolve_path=True,
            readable=False,
            help="File of the new signing key; generated if it does not exist.",
        ),
    ],
    open_member: MemberOptions,
    owner_key_file: OwnerKeyOption = None,
) -> CommandResult:
    """Replace the key with which the node signs proposals, votes and task approvals.

    The change is recorded on chain. It must be signed with the key of the account under which the node was
    admitted: --owner-key-file, or by default the current signing key. Afterwards, set key_file in node.toml
    to the new file. The running node then uses it.
    """
    from tier_global.keys import create_key, read_key

    owner_key = None if owner_key_file is None else read_key(owner_key_file)
    member = open_member()
    owner = owner_key or read_key(member.config.key_file)
    new_key = read_key(new_key_file) if new_key_file.exists() else create_key(new_key_file)
    message = member.rotate(new_key.address, owner)
    return CommandResult(
        {**message.model_dump(mode="json"), "key_file": str(new_key_file)},
        f"confirmed on chain: {message.signer} is the signing key of {message.node}; "
        f"set key_file in {member.config.file} to {new_key_file.resolve()}. "
        "Keep the account's own key: only that key can replace the signing key",
    )


@app.result_command("submit")
def submit(
    task: TaskOption, payer_key_file: Annotated[Path, _PAYER], config: ConfigOption = None
) -> CommandResult:
    """Send the node's stored proposal, vote or attestation directly to the chain, bypassing the hub."""
    from tier_global.keys import read_key
    from tier_global.node.settings import open_settings
    from tier_global.node.transaction import submit_recorded_message

    payer = read_key(payer_key_file)
    submission = submit_recorded_message(open_settings(config), task, payer)
    how = "already" if submission.transaction is None else f"in transaction {submission.transaction}"
    return CommandResult(
        asdict(submission),
        f"the {submission.kind} for round {submission.round} of task {task} is on chain {how}",
    )


@dataclass(frozen=True)
class _OwnerFiles:
    owner_key_file: OwnerKeyOption = None
    payer_key_file: PayerKeyOption = None
    config: ConfigOption = None


OwnerFiles = Annotated[_OwnerFiles, _OwnerFiles]
"""The options of every command that the group's owner signs."""


@group_app.result_command("show")
def show_group(config: ConfigOption = None) -> CommandResult:
    """Show who owns this node's group, who receives its payouts, and whether they are frozen.

    A group consists of the nodes with the same owner.
    """
    from tier_global.daemon.membership import read_group
    from tier_global.node.factory import connect_chain
    from tier_global.node.settings import open_settings

    settings = open_settings(config)
    group = read_group(connect_chain(settings), settings.address)
    return CommandResult(asdict(group), group.describe())


@group_app.result_command("consent")
def consent(
    node: Annotated[str, typer.Option(help="The account of the node that may join.")],
    files: OwnerFiles,
    signer: Annotated[str | None, typer.Option(help="Its signing key's address. Default: --node.")] = None,
    expires_in: Annotated[str, lifetime_option("the consent")] = "14d",
) -> CommandResult:
    """Allow the council to admit another node to your group, the set of nodes that you own.

    A group counts as one candidate when a round's proposers and voters are drawn. Its nodes share their
    reward points, so the new node's failures cost the whole group.
    """
    from contracts.protocol.messages import GroupConsent

    fields = {"member": node, "signer": signer or node}
    group = _change_group(GroupConsent, fields, files, expires_in)
    return CommandResult(asdict(group) | fields, f"The council can now admit {node} to group {group.group}.")


@group_app.result_command("set-payee")
def set_payee(
    payee: Annotated[str, typer.Option(help="The account that receives all pay not yet claimed.")],
    files: OwnerFiles,
) -> CommandResult:
    """Set the account that receives the payouts for your group of nodes, including unclaimed ones."""
    from contracts.protocol.messages import PayeeChange

    group = _change_group(PayeeChange, {"payee": payee}, files)
    return CommandResult(asdict(group), group.describe())


@group_app.result_command("transfer")
def transfer(
    to: Annotated[str, typer.Option(help="The account of an admitted node of your group.")],
    files: OwnerFiles,
) -> CommandResult:
    """Hand ownership of your group of nodes, and its payouts, to another of its nodes.

    Only the new owner can undo this.
    """
    from contracts.protocol.messages import OwnerChange

    group = _change_group(OwnerChange, {"owner": to}, files)
    return CommandResult(asdict(group), group.describe())


def _change_group(
    kind: "type[GroupMessage]", addresses: dict[str, str], files: _OwnerFiles, expires_in: str = "1d"
) -> "Group":
    from tier_global.daemon.membership import Member
    from tier_global.keys import read_key
    from tier_global.node.settings import open_settings

    # These are the caller's files, so they are read before root switches to the node's user.
    owner = None if files.owner_key_file is None else read_key(files.owner_key_file)
    payer = None if files.payer_key_file is None else read_key(files.payer_key_file)
    settings = open_settings(files.config)
    owner = owner or read_key(settings.key_file)
    return Member(settings, payer or owner, parse_lifetime_s(expires_in)).change_group(kind, addresses, owner)
