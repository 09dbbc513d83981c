"""`collegium council`: council members review and sign governance actions on their own machines.

The hub may be compromised, so `show` and `sign` never contact it. They validate an action against the
member's own deployment file and clock, and describe it from the signed fields and the task spec whose
digest they hold. Payments go directly to the chain.
"""

import json
import sys
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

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
from orchestrator.cli.client import Hub
from orchestrator.cli.inputs import (
    TaskOption,
    parse_address,
    read_deployment_file,
    read_file,
    read_json_object,
    translate_file_errors,
)
from orchestrator.cli.waiting import Wait, action_line, action_result

if TYPE_CHECKING:
    from contracts.task import TaskSpec
    from orchestrator.governance.council.payer import Payer

app = CommandGroup(help="Governance actions. Each needs the signatures of k of the n council members.")
treasury_app = app.add_group("treasury", "Fund tasks and settle payouts directly on chain, without the hub.")

DeploymentOption = Annotated[
    Path, typer.Option(envvar="COLLEGIUM_DEPLOYMENT_FILE", help="Your own copy of the deployment file.")
]
RpcUrlOption = Annotated[str, typer.Option(envvar="COLLEGIUM_RPC_URL", help="The chain's JSON-RPC URL.")]
PayerOption = Annotated[
    Path,
    typer.Option("--payer-key-file", help="Key file of the paying account. Never use the relayer's key."),
]
FileArgument = Annotated[Path, typer.Argument(help="A governance action file.")]
DigestArgument = Annotated[str, typer.Argument(help="The action's digest.")]
YesOption = Annotated[bool, typer.Option("--yes", help="Sign without asking for confirmation.")]
SpecOption = Annotated[
    Path | None, typer.Option(help="The spec of a new task, to show its name and purpose.")
]
OutOption = Annotated[Path, typer.Option(help="The file to write.")]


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
    if not out.exists():
        with translate_file_errors(out):
            out.parent.mkdir(parents=True, exist_ok=True)
            atomic_write(out, f"{new_private_key()}\n".encode(), is_private=True)
    address = derive_address(_read_private_key(out))
    return CommandResult({"address": address}, f"{out} holds the key of {address}")


@app.result_command("draft")
def draft(
    kind: Annotated[
        str, typer.Argument(help="Kind of action: admit, dismiss, pause, void_round, waive, set_member, …")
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
    file: FileArgument,
    deployment: DeploymentOption,
    typed_data: Annotated[
        bool, typer.Option("--typed-data", help="Print the EIP-712 typed data for a wallet to sign.")
    ] = False,
    spec: SpecOption = None,
) -> CommandResult:
    """Describe what a governance action does and who has signed it. Works offline."""
    action_file = _validate(_read(file), deployment)
    action, text = action_file.action, _describe(action_file, read_file(spec) if spec else None)
    data = {"action": action.digest, "sentences": action.describe(), "typed_data": action.typed_data()}
    if typed_data:
        # Keep stdout valid JSON, so that it can be piped to a wallet.
        print_status(text)
        return CommandResult(data, json.dumps(action.typed_data(), indent=2))
    return CommandResult(data, text)


@app.result_command("sign")
def sign(
    file: FileArgument,
    deployment: DeploymentOption,
    key_file: Annotated[Path | None, typer.Option(help="File with your private key.")] = None,
    member: Annotated[str | None, typer.Option(help="Your wallet's address, instead of --key-file.")] = None,
    signature: Annotated[str | None, typer.Option(help="The wallet's signature of the typed data.")] = None,
    yes: YesOption = False,
    spec: SpecOption = None,
) -> CommandResult:
    """Show an action, ask for confirmation, and add your signature to its file. Works offline."""
    action_file = _validate(_read(file), deployment)
    text = _describe(action_file, read_file(spec) if spec else None)
    if key_file is None and member and signature:
        return _write(file, action_file.with_signature(parse_address(member), signature.lower()))
    if key_file is None or member or signature:
        raise bad_input("pass either --key-file, or --member and --signature", "bad_usage")
    return _write(file, _confirm_and_sign(action_file, text, key_file, yes))


@app.result_command("approve")
def approve(
    digests: Annotated[list[str], typer.Argument(help="The digests of one or more actions.")],
    deployment: DeploymentOption,
    key_file: Annotated[Path, typer.Option(help="File with your private key.")],
    api: Hub,
    yes: YesOption = False,
    wait_s: Wait = None,
) -> CommandResult:
    """Fetch actions from the hub, and submit your signatures once you have confirmed them all."""
    files = [_validate(_fetch(api, digest), deployment) for digest in digests]
    signed = [
        _confirm_and_sign(file, _describe(file, _fetch_spec(api, file)), key_file, yes) for file in files
    ]
    submitted = [api.submit_action(file) for file in signed]
    return join_results([action_result(api, action, wait_s) for action in submitted])


@app.result_command("send")
def send(file: FileArgument, deployment: DeploymentOption, payer_context: PayerContext) -> CommandResult:
    """Send a fully signed action directly to the chain. Any account can pay the gas."""
    action_file = _read(file)
    action_file.action.require_for(read_deployment_file(deployment))
    with payer_context as payer:
        transaction = payer.execute(action_file)
    return CommandResult(
        {"action": action_file.action.digest, "transaction": transaction},
        f"executed in transaction {transaction}",
    )


@app.result_command("members")
def members(api: Hub) -> CommandResult:
    """List the council's members and threshold, as the hub reports them."""
    council = api.council()
    return CommandResult(
        council.model_dump(),
        "\n".join((f"{council.threshold} of these members must sign:", *council.members)),
    )


@app.result_command("list")
def list_actions(
    api: Hub,
    status: Annotated[
        str | None, typer.Option(help="Filter by status; `waiting` lists those that lack signatures.")
    ] = None,
) -> CommandResult:
    """List the governance actions stored at the hub, newest first."""
    return list_result(api.actions(status), action_line, "no governance actions found")


@app.result_command("fetch")
def fetch(
    digest: DigestArgument,
    out: OutOption,
    api: Hub,
    spec_out: Annotated[
        Path | None, typer.Option(help="Also write the spec of a new task to this file.")
    ] = None,
) -> CommandResult:
    """Download an action from the hub to a file, and verify its digest."""
    file = _fetch(api, digest)
    if spec_out is not None:
        spec = _parse_spec(file, api.action_spec(digest))
        with translate_file_errors(spec_out):
            atomic_write(spec_out, spec.canonical_bytes())
    return _write(out, file)


@app.result_command("submit")
def submit(file: FileArgument, api: Hub, wait_s: Wait = None) -> CommandResult:
    """Submit an action's signatures to the hub, which sends it to the chain once it has enough."""
    action_file = _read(file)
    response = api.submit_action(action_file)
    if response.status != "executed" and (
        ignored := sorted(action_file.signatures.keys() - set(response.signed))
    ):
        print_status(f"ignored the signatures of non-members: {', '.join(ignored)}")
    return action_result(api, response, wait_s)


@app.result_command("discard")
def discard(digest: DigestArgument, api: Hub) -> CommandResult:
    """Delete an action from the hub. Needs an admin token."""
    api.discard_action(digest)
    return CommandResult(
        {"action": digest}, "discarded the action; copies of its signatures stay valid until it expires"
    )


def _read_private_key(file: Path) -> str:
    """Read a private key from a key file; raise `CommandError` if it is invalid."""
    try:
        derive_address(key := read_key(file))
    except ValueError as error:
        raise bad_input(str(error), "bad_key_file") from error
    return key


def _parse_field(assignment: str) -> tuple[str, object]:
    name, _, value = assignment.partition("=")
    if name != "terms":
        return name, parse_address(value) if value.startswith("0x") else value
    return name, read_json_object(Path(value))


def _read(file: Path) -> GovernanceActionFile:
    return GovernanceActionFile.parse(read_file(file))


def _fetch(api: Hub, digest: str) -> GovernanceActionFile:
    action_file = api.action(digest).file
    if action_file.action.digest != digest:
        raise CommandError(
            f"the hub returned a different action, {action_file.action.digest}", code="wrong_bytes"
        )
    return action_file


def _fetch_spec(api: Hub, file: GovernanceActionFile) -> bytes | None:
    return api.action_spec(file.action.digest) if isinstance(file.action.call, CreateTask) else None


def _parse_spec(file: GovernanceActionFile, data: bytes) -> "TaskSpec":
    """Parse a task spec, and require that the action's terms name it."""
    from contracts.task import TaskSpec

    call, spec = file.action.call, TaskSpec.parse(data)
    if not isinstance(call, CreateTask) or call.terms.spec_digest != spec.digest:
        raise CommandError(f"the action creates no task with the spec {spec.digest}", code="wrong_bytes")
    return spec


def _describe_task(file: GovernanceActionFile, spec_json: bytes | None) -> Iterator[str]:
    if spec_json is not None:
        spec = _parse_spec(file, spec_json)
        yield sanitize_line(f"Task: {spec.name} ({spec.data.kind})")
        yield sanitize_line(f"Purpose, as stated by its author: {spec.purpose or 'none'}")
    elif isinstance(file.action.call, CreateTask):
        yield "Pass --spec to see the task's name and purpose."


def _confirm_and_sign(
    action_file: GovernanceActionFile, description: str, key_file: Path, yes: bool
) -> GovernanceActionFile:
    private_key = _read_private_key(key_file)
    print_status(description)
    if not yes:
        print_status("A signature cannot be revoked. Type yes to sign:")
        if sys.stdin.readline().strip().lower() != "yes":
            raise CommandError("nothing was signed", code="not_confirmed", exit_code=ExitCode.REFUSED)
    return action_file.signed(private_key)


def _validate(action_file: GovernanceActionFile, deployment: Path) -> GovernanceActionFile:
    action_file.action.require_for(read_deployment_file(deployment))
    # The contract checks the expiry only on execution, so an action that expires far in the future could be
    # held back for years.
    action_file.action.require_current(int(time.time()))
    return action_file


def _describe(file: GovernanceActionFile, spec_json: bytes | None) -> str:
    signers = (
        f"Signed by the key of {each}."
        if file.is_signed_by_key(each)
        else f"NOT verified: the signature of {each}."
        for each in file.signatures
    )
    return "\n".join(
        (
            f"Governance action {file.action.digest}",
            *_describe_task(file, spec_json),
            *file.action.describe(),
            *signers,
        )
    )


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
    amount: Annotated[int, typer.Option(min=1, help="Amount in base units of the token.")],
    payer_context: PayerContext,
) -> CommandResult:
    """Pay into a task's reward pool before its first round. Every run pays again."""
    with payer_context as payer:
        payer.fund(task, amount)
    return CommandResult(
        {"task": task, "amount": str(amount)}, f"{payer.sender} paid {amount} for task {task}"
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
