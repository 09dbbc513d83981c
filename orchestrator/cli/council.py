"""`collegium council`: council members review and sign governance actions on their own machines.

The hub may be compromised, so `show` and `sign` validate an action against the member's own deployment file
and clock, and describe it from the signed fields and the task spec whose digest they hold. Given a file, they
never contact the hub. Payments go directly to the chain.
"""

import json
import re
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.client.api import Client
from collegium.common.chain.key_file import read_key
from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.lifetime import lifetime_option, parse_lifetime_s
from collegium.common.cli.output import (
    CommandError,
    CommandGroup,
    CommandResult,
    bad_input,
    join_results,
    list_result,
    print_status,
)
from collegium.common.system.files import atomic_write
from contracts.protocol.governance_actions import (
    CreateTask,
    GovernanceAction,
    GovernanceActionFile,
    parse_call,
)
from contracts.protocol.signatures import derive_address, new_private_key
from contracts.sanitize import sanitize_line
from orchestrator.cli.client import TokenFileOption, UrlOption, open_hub
from orchestrator.cli.inputs import (
    TaskOption,
    parse_address,
    read_deployment_file,
    read_file,
    read_json_object,
    translate_file_errors,
)
from orchestrator.cli.server import HubConfigOption
from orchestrator.cli.waiting import WaitSecondsOption, action_line, action_result

if TYPE_CHECKING:
    from contracts.task import TaskSpec
    from orchestrator.governance.council.payer import Payer

app = CommandGroup(help="Governance actions. Each needs the signatures of k of the n council members.")
treasury_app = app.add_group("treasury", "Fund tasks and settle payouts directly on chain, without the hub.")

_DEPLOYMENT = typer.Option(envvar="COLLEGIUM_DEPLOYMENT_FILE", help="Your own copy of the deployment file.")
DeploymentOption = Annotated[Path, _DEPLOYMENT]
RpcUrlOption = Annotated[str, typer.Option(envvar="COLLEGIUM_RPC_URL", help="The chain's JSON-RPC URL.")]
PayerOption = Annotated[
    Path,
    typer.Option("--payer-key-file", help="Key file of the paying account. Never use the relayer's key."),
]
SpecOption = Annotated[
    Path | None,
    typer.Option(help="For a file: the spec of its new task, to show name and purpose."),
]
OutOption = Annotated[Path, typer.Option(help="The file to write.")]


def _defer_hub(
    url: UrlOption = None, token_file: TokenFileOption = None, _config: HubConfigOption = None
) -> Callable[[], Client]:
    return cache(partial(open_hub, url, token_file, _config))


OpenHub = Annotated[Callable[[], Client], _defer_hub]
"""Injects a function that returns the API client, for commands that also work without a hub."""


@dataclass(frozen=True)
class _ReviewedAction:
    """A validated action, the spec of its new task if that is known, and its path unless it was fetched."""

    file: GovernanceActionFile
    spec: "TaskSpec | None"
    path: Path | None


@contextmanager
def _open_payer(
    rpc_url: RpcUrlOption, deployment: DeploymentOption, key_file: PayerOption
) -> Iterator["Payer"]:
    """Yield the paying account, and translate chain errors raised in the block."""
    from orchestrator.chain.ports import ChainError, ContractRevertError
    from orchestrator.governance.council.payer import Payer

    try:
        yield Payer(rpc_url, read_deployment_file(deployment), _read_private_key(key_file))
    except ContractRevertError as error:
        raise CommandError(str(error), code="refused", exit_code=ExitCode.REFUSED) from error
    except ChainError as error:
        raise CommandError(str(error), code="chain_error") from error


PayerContext = Annotated[AbstractContextManager["Payer"], _open_payer]


@app.result_command("key")
def key(out: OutOption) -> CommandResult:
    """Create a council member's signing key file, unless it exists, and print the key's address.

    Never run this on the hub, unless the members trust its operator anyway, as in a pilot.
    """
    address = ensure_member_key(out)
    return CommandResult({"address": address}, f"{out} holds the key of {address}")


def ensure_member_key(file: Path) -> str:
    """Create a key file unless it exists, and return its address. Raises `CommandError` if it is invalid."""
    if not file.exists():
        with translate_file_errors(file):
            file.parent.mkdir(parents=True, exist_ok=True)
            atomic_write(file, f"{new_private_key()}\n".encode(), is_private=True)
    return derive_address(_read_private_key(file))


@app.result_command("draft")
def draft(
    kind: Annotated[
        str, typer.Argument(help="Kind of action: admit, pause, set_pay_weight, withhold_points, waive, …")
    ],
    fields: Annotated[list[str], typer.Argument(help="Its fields as NAME=VALUE, e.g. task=1 or terms=FILE.")],
    deployment: DeploymentOption,
    out: OutOption,
    expires_in: Annotated[str, lifetime_option("the action")] = "7d",
) -> CommandResult:
    """Write a new governance action to a file. Works offline."""
    contracts, now_unix_s = read_deployment_file(deployment), int(time.time())
    call = parse_call(kind, dict(map(_parse_field, fields)))
    if isinstance(call, CreateTask):
        call.terms.require_creatable(min_phase_s=contracts.min_phase_s, now_unix_s=now_unix_s)
    action = GovernanceAction.draft(
        call, contracts, expiry_unix_s=now_unix_s + parse_lifetime_s(expires_in, "719h")
    )
    return _write(out, GovernanceActionFile(action=action))


@app.result_command("show")
def show(
    hub: OpenHub,
    action: Annotated[str | None, typer.Argument(help="An action's file, or its digest at the hub.")] = None,
    status: Annotated[
        str | None, typer.Option(help="List only these; `waiting` are those that lack signatures.")
    ] = None,
    deployment: Annotated[Path | None, _DEPLOYMENT] = None,
    spec: SpecOption = None,
    typed_data: Annotated[
        bool, typer.Option("--typed-data", help="Print the EIP-712 typed data for a wallet to sign.")
    ] = False,
    out: Annotated[Path | None, typer.Option(help="Save the action in this file.")] = None,
    spec_out: Annotated[Path | None, typer.Option(help="Save the spec of its new task in this file.")] = None,
) -> CommandResult:
    """List the hub's governance actions, or describe one and who has signed it. A file needs no hub."""
    if action is None and not (spec or typed_data or out or spec_out):
        return list_result(hub().actions(status), action_line, "no governance actions found")
    if action is None or deployment is None or status:
        raise bad_input("give either only --status, or an action and --deployment", "bad_usage")
    reviewed = _load_action(action, deployment, spec, hub)
    if spec_out is not None:
        if reviewed.spec is None:
            raise bad_input("--spec-out needs the digest of an action that creates a task", "bad_usage")
        with translate_file_errors(spec_out):
            atomic_write(spec_out, reviewed.spec.canonical_bytes())
    if out is not None:
        print_status(_write(out, reviewed.file).text)
    signed, text = reviewed.file.action, _describe(reviewed)
    data = {"action": signed.digest, "sentences": signed.describe(), "typed_data": signed.typed_data()}
    if typed_data:
        # Keep stdout valid JSON, so that it can be piped to a wallet.
        print_status(text)
        return CommandResult(data, json.dumps(signed.typed_data(), indent=2))
    return CommandResult(data, text)


@app.result_command("sign")
def sign(
    actions: Annotated[list[str], typer.Argument(help="Actions' files, or their digests at the hub.")],
    deployment: DeploymentOption,
    hub: OpenHub,
    key_file: Annotated[Path | None, typer.Option(help="File with your private key.")] = None,
    member: Annotated[str | None, typer.Option(help="Your wallet's address, instead of --key-file.")] = None,
    signature: Annotated[str | None, typer.Option(help="The wallet's signature of the typed data.")] = None,
    yes: Annotated[bool, typer.Option("--yes", help="Sign without asking for confirmation.")] = False,
    spec: SpecOption = None,
    wait_s: WaitSecondsOption = None,
) -> CommandResult:
    """Show actions, ask for confirmation, and sign them once you have confirmed them all.

    A file gets your signature added, which works offline. For a digest, the signature goes to the hub.
    """
    reviewed = [_load_action(each, deployment, spec, hub) for each in actions]
    if key_file and not (member or signature):
        signed = [_confirm_and_sign(each, key_file, yes) for each in reviewed]
    elif member and signature and not key_file and len(reviewed) == 1:
        signed = [reviewed[0].file.with_signature(parse_address(member), signature.lower())]
    else:
        raise bad_input("pass either --key-file, or one action with --member and --signature", "bad_usage")
    # Hand over all signatures before waiting for any action.
    results = [
        _write(each.path, file) if each.path else hub().submit_action(file)
        for each, file in zip(reviewed, signed, strict=True)
    ]
    return join_results(
        [each if isinstance(each, CommandResult) else action_result(hub(), each, wait_s) for each in results]
    )


@app.result_command("submit")
def submit(
    file: Annotated[Path, typer.Argument(help="A governance action file.")],
    hub: OpenHub,
    payer_key_file: Annotated[
        Path | None, typer.Option(help="Bypass the hub, and pay the gas from the account with this key.")
    ] = None,
    rpc_url: Annotated[
        str | None, typer.Option(envvar="COLLEGIUM_RPC_URL", help="To bypass the hub: the chain's URL.")
    ] = None,
    deployment: Annotated[
        Path | None,
        typer.Option(envvar="COLLEGIUM_DEPLOYMENT_FILE", help="To bypass the hub: your deployment file."),
    ] = None,
    wait_s: WaitSecondsOption = None,
) -> CommandResult:
    """Submit an action's signatures to the hub, which sends it to the chain once it has enough.

    With --payer-key-file, send a fully signed action directly to the chain instead.
    """
    action_file = _read(file)
    if payer_key_file is not None:
        if rpc_url is None or deployment is None:
            raise bad_input("--payer-key-file needs --rpc-url and --deployment", "bad_usage")
        action_file.action.require_for(read_deployment_file(deployment))
        with _open_payer(rpc_url, deployment, payer_key_file) as payer:
            transaction = payer.execute(action_file)
        data = {"action": action_file.action.digest, "transaction": transaction}
        return CommandResult(data, f"executed in transaction {transaction}")
    response = hub().submit_action(action_file)
    if response.status != "executed" and (
        ignored := sorted(action_file.signatures.keys() - set(response.signed))
    ):
        print_status(f"ignored the signatures of non-members: {', '.join(ignored)}")
    return action_result(hub(), response, wait_s)


def _read_private_key(file: Path) -> str:
    """Read a private key from a key file; raise `CommandError` if it is invalid."""
    try:
        derive_address(key := read_key(file))
    except ValueError as error:
        raise bad_input(str(error), "bad_key_file") from error
    return key


def _parse_field(assignment: str) -> tuple[str, object]:
    name, _, value = assignment.partition("=")
    if name == "terms":
        return name, read_json_object(Path(value))
    return name, parse_address(value) if value.startswith("0x") and name != "reason" else value


def _read(file: Path) -> GovernanceActionFile:
    return GovernanceActionFile.parse(read_file(file))


def _load_action(
    name: str, deployment: Path, spec_file: Path | None, hub: Callable[[], Client]
) -> _ReviewedAction:
    """Read an action from a file, or fetch it by its digest, and validate it without trusting the hub."""
    path = None if re.fullmatch(r"0x[0-9a-f]{64}", name) else Path(name)
    file = _read(path) if path else hub().action(name).file
    if path is None and file.action.digest != name:
        raise CommandError(f"the hub returned a different action, {file.action.digest}", code="wrong_bytes")
    file.action.require_for(read_deployment_file(deployment))
    # The contract checks the expiry only on execution, so an action that expires far in the future could be
    # held back for years.
    file.action.require_current(int(time.time()))
    spec = None
    if spec_file is not None:
        spec = _parse_spec(file, read_file(spec_file))
    elif path is None and isinstance(file.action.call, CreateTask):
        spec = _parse_spec(file, hub().action_spec(name))
    return _ReviewedAction(file, spec, path)


def _parse_spec(file: GovernanceActionFile, data: bytes) -> "TaskSpec":
    """Parse a task spec, and require that the action's terms name it."""
    from contracts.task import TaskSpec

    call, spec = file.action.call, TaskSpec.parse(data)
    if not isinstance(call, CreateTask) or call.terms.spec_digest != spec.digest:
        raise CommandError(f"the action creates no task with the spec {spec.digest}", code="wrong_bytes")
    return spec


def _confirm_and_sign(action: _ReviewedAction, key_file: Path, yes: bool) -> GovernanceActionFile:
    private_key = _read_private_key(key_file)
    print_status(_describe(action))
    if not yes:
        print_status("A signature cannot be revoked. Type yes to sign:")
        if sys.stdin.readline().strip().lower() != "yes":
            raise CommandError("nothing was signed", code="not_confirmed", exit_code=ExitCode.REFUSED)
    return action.file.signed(private_key)


def _describe(action: _ReviewedAction) -> str:
    file, spec = action.file, action.spec
    lines = [f"Governance action {file.action.digest}"]
    if spec is not None:
        lines.append(sanitize_line(f"Task: {spec.name} ({spec.data.kind})"))
        lines.append(sanitize_line(f"Author, as the task states: {spec.author or 'none'}"))
        lines.append(sanitize_line(f"Purpose, as stated by its author: {spec.purpose or 'none'}"))
    elif isinstance(file.action.call, CreateTask):
        lines.append("Pass --spec to see the task's name and purpose.")
    lines += file.action.describe()
    lines += (
        f"Signed by the key of {each}."
        if file.is_signed_by_key(each)
        else f"NOT verified: the signature of {each}."
        for each in file.signatures
    )
    return "\n".join(lines)


def _write(out: Path, file: GovernanceActionFile) -> CommandResult:
    with translate_file_errors(out):
        atomic_write(out, file.to_json())
    data = {"action": file.action.digest, "file": str(out), "signed": list(file.signatures)}
    return CommandResult(
        data, f"wrote action {file.action.digest} with {len(file.signatures)} signatures to {out}"
    )


@treasury_app.result_command("fund")
def fund(
    task: TaskOption,
    amount: Annotated[int, typer.Option(min=1, help="The payer's total, in base units of the token.")],
    payer_context: PayerContext,
) -> CommandResult:
    """Top up the payer's part of a task's reward pool before its first round. A repeat pays nothing."""
    with payer_context as payer:
        paid = payer.fund(task, amount)
    return CommandResult(
        {"task": task, "amount": str(paid)},
        f"{payer.sender} paid {paid} for task {task}; its part is at least {amount}",
    )


@treasury_app.result_command("deposit")
def deposit(
    task: TaskOption,
    node: Annotated[list[str], typer.Option(help="Address of a node that approved the task. Repeatable.")],
    payer_context: PayerContext,
) -> CommandResult:
    """Top up nodes' collateral. What remains at the end is returned to each node's own account."""
    nodes = dict.fromkeys(map(parse_address, node))
    with payer_context as payer:
        paid = {each: str(payer.deposit(task, each)) for each in nodes}
    text = "\n".join(
        f"deposited {amount} for {each}; its collateral is complete" for each, amount in paid.items()
    )
    return CommandResult({"task": task, "deposited": paid}, text)


@treasury_app.result_command("settle")
def settle(
    task: TaskOption,
    payer_context: PayerContext,
    funder: Annotated[
        list[str] | None, typer.Option(help="Another funder to refund besides the payer. Repeatable.")
    ] = None,
) -> CommandResult:
    """Settle a task's rounds and send the payouts that are due. A running hub does this automatically."""
    from orchestrator.chain.outbox.rules import call_kind

    items = []
    with payer_context as payer:
        for call, refusal in payer.settle(task, [payer.sender, *map(parse_address, funder or ())]):
            items.append({"kind": call_kind(call), **vars(call), "refused": refusal})
            fields = ", ".join(f"{name} {value}" for name, value in vars(call).items())
            print_status(f"{call_kind(call)}, {fields}: {f'refused ({refusal})' if refusal else 'done'}")
    return CommandResult({"items": items}, f"no more payouts are due for task {task}")
