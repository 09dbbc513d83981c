"""Operations on the list of a network's hospitals."""

from pathlib import Path
from typing import Annotated, Literal

from pydantic import Field, StrictBool

from collegium.common.cli.lifetime import parse_lifetime_s
from collegium.common.cli.output import CommandResult, bad_input, print_status
from collegium.common.machine.api.tokens import Scope
from collegium.common.machine.errors import MachineStateError
from collegium.common.machine.operations.declaration import Caller, InBody, InUrl, LocalOnly, Operation
from collegium.common.system.files import atomic_write
from collegium.common.system.setup import lock_setup_folder
from contracts.api.base import ListPage
from contracts.digests import Digest
from contracts.protocol.terms import format_unix_time
from deploy.node.node import HospitalSummary, NodeInstallation, NodeOverview, serve_invites
from deploy.node.setup import get_members_folder
from tier_local.common.network import SiteName
from tier_local.nvflare.provisioning.invites import MAX_LIFETIME_S, HospitalInvite, read_invites

HospitalName = Annotated[SiteName, Field(examples=["hospital-1"]), InUrl("The hospital's name.")]
WaitForRequest = Annotated[bool, LocalOnly("Sign the hospital's request here, instead of in the node's API.")]


def _format_hospitals(result: NodeOverview) -> str:
    lines = []
    for each in result.hospitals:
        absence = "not connected" if each.key_fingerprint else "not certified"
        facts = (
            f"connected, version {each.version}" if each.is_connected else absence,
            "validates only" if each.validates_only else None,
            "has an unused invite" if each.invite_expires_unix_s else None,
            each.key_fingerprint and f"key {each.key_fingerprint}",
        )
        lines.append(f"{each.name}  {', '.join(filter(None, facts))}")
    if result.ca_fingerprint:
        lines.append(f"The network's CA is {result.ca_fingerprint}")
    return "\n".join(lines)


@Operation(route="GET /v1/status", command="hospital", scope=Scope.READ, output=_format_hospitals)
def get_status(node: NodeInstallation) -> NodeOverview:
    """Show each hospital's connection, version and key, and the fingerprint of the network's CA."""
    return node.read_overview()


@Operation(route="GET /v1/hospitals", command=None, scope=Scope.READ)
def list_hospitals(node: NodeInstallation, caller: Caller) -> ListPage[HospitalSummary]:
    """List the network's hospitals."""
    return caller.paging.by_position(node.read_overview().hospitals)


@Operation(
    route="PUT /v1/hospitals/{name}",
    command="hospital --add NAME",
    scope=Scope.POLICY,
    audit="add or change hospital {name}",
    output="{name} is listed; it needs an invite to connect",
)
def put_hospital(
    node: NodeInstallation,
    name: HospitalName,
    policy_digest: Annotated[
        Digest | Literal["keep"] | None,
        InBody("The digest of the policy that it must have; '' or null for any."),
    ] = "keep",
    validates_only: Annotated[
        StrictBool | None, InBody("Whether it stays out of all rounds.", flag="--validates-only/--trains")
    ] = None,
) -> None:
    """Add a hospital, or change its approved policy or its role. What is omitted stays as it is."""
    changes: dict[str, object] = {} if policy_digest == "keep" else {"policy_digest": policy_digest}
    if validates_only is not None:
        changes["validates_only"] = validates_only or None
    node.put_hospital(name, changes)


@Operation(
    route="DELETE /v1/hospitals/{name}",
    command="hospital --remove NAME",
    scope=Scope.POLICY,
    audit="remove hospital {name}",
    output="{name} is removed, and can no longer connect",
)
def remove_hospital(node: NodeInstallation, name: HospitalName) -> None:
    """Remove a hospital. The server disconnects it, and refuses its certificate from now on."""
    node.remove_hospital(name)


def _require_new_file(file: Path) -> Path:
    if file.exists():
        raise bad_input(f"{file} already exists; choose a new file for the invite", "bad_file")
    return file


def _require_certifier(node: NodeInstallation, wait: WaitForRequest = False) -> dict[str, object]:
    if node.config.api is None and not wait:
        raise bad_input("the node has no API that could sign the hospital's request: pass --wait", "no_api")
    return {}


def _save_invite(
    result: HospitalInvite,
    settings_file: Path,
    out: Annotated[Path, LocalOnly("New file for the invite, readable only by you.", read=_require_new_file)],
    wait: WaitForRequest = False,
) -> CommandResult:
    atomic_write(out, result.model_dump_json(indent=2).encode(), is_private=True)
    name, expires_unix_s = result.name, int(result.expires.timestamp())
    data = {"file": str(out), "expires_unix_s": expires_unix_s}
    text = f"send {out} to {name} over a confidential channel; it works once, until "
    text += format_unix_time(expires_unix_s)
    if not wait:
        return CommandResult(data, text)
    print_status(text)
    node = NodeInstallation.open(settings_file)
    serve_invites(settings_file, lambda: name not in node.list_open_invites())
    issued = read_invites(get_members_folder(node.config)).get(name)
    if issued is None or issued.signed is None:
        raise MachineStateError("the invite has expired or was revoked: create another", "not_certified")
    return CommandResult(data, f"{name} is certified")


def _parse_invite_lifetime_s(text: str) -> int:
    return parse_lifetime_s(text, f"{MAX_LIFETIME_S // 3600}h")


@Operation(
    route="POST /v1/hospitals/{name}/invite",
    command="invite NAME",
    scope=Scope.POLICY,
    audit="invite hospital {name}",
    ask=_require_certifier,
    save=_save_invite,
)
def invite_hospital(
    node: NodeInstallation,
    name: HospitalName,
    ttl_s: Annotated[
        int,
        Field(ge=60, le=MAX_LIFETIME_S),
        InUrl("The invite's lifetime. Default: 72h.", flag="--expires-in", parse=_parse_invite_lifetime_s),
    ] = 72 * 3600,
) -> HospitalInvite:
    """Add a hospital if it is new, and create the secret invite with which it joins or renews its key.

    This revokes the hospital's earlier invite. Its current key works until the new invite is used.
    """
    with lock_setup_folder(node.config.file.parent):
        return node.invite_hospital(name, ttl_s)
