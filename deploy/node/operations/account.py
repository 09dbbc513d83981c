"""Operations on a node's identity: its sign-in to the hub, its signing key, and its group.

A group's changes have no route. They are signed by its owner and sent without the hub, so they also work
when the hub refuses to help, and no token can redirect the network's pay.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Annotated

from pydantic import BaseModel

from collegium.common.cli.lifetime import parse_lifetime_s
from collegium.common.cli.output import CommandResult
from collegium.common.machine.api.tokens import Scope
from collegium.common.machine.errors import MachineStateError
from collegium.common.machine.operations.declaration import Deferred, LocalOnly, Operation
from collegium.common.system.files import locked_folder, sync_folder, write_private
from collegium.common.system.settings_file import update_setting
from contracts.protocol.messages import GroupConsent, OwnerChange, PayeeChange
from contracts.protocol.terms import DAY_S
from deploy.node.node import NodeInstallation
from deploy.node.operations.inputs import PAYER_KEY, MessageRelay, OwnerKey
from deploy.node.setup import KEY_FILE, ROTATED_KEYS_FOLDER
from tier_global.daemon.membership import Group, GroupMessage, Member, read_group
from tier_global.keys import SigningKey, create_key, read_key
from tier_global.node.factory import connect_chain
from tier_global.node.hub_link import request_token

_NEXT_KEY_FILE = "next.key"

_Account = Annotated[str, LocalOnly("An account's address.")]


class HubToken(BaseModel):
    """An operator token for the hub's API at `url`. It expires after one hour."""

    url: str
    secret: str


def _save_token(
    result: HubToken, out: Annotated[Path, LocalOnly("File for the token, readable only by you.", read=Path)]
) -> CommandResult:
    write_private(out, result.secret)
    return CommandResult({"url": result.url, "file": str(out)}, f"wrote an operator token to {out}")


@Operation(
    route="POST /v1/hub-token",
    command="login",
    scope=Scope.POLICY,
    audit="sign in to the hub",
    save=_save_token,
)
def create_hub_token(node: NodeInstallation) -> HubToken:
    """Sign in to the hub with the node's key, for an operator token that is valid for one hour."""
    return HubToken(url=node.config.hub_url, secret=request_token(node.config))


def _rotate(
    node: NodeInstallation, relay: MessageRelay, owner_key: SigningKey | None, progress: Callable[[str], None]
) -> dict[str, str]:
    config, home = node.config, node.config.file.parent
    if owner_key is None and config.wallet is None:
        owner_key = read_key(home / KEY_FILE if (home / KEY_FILE).exists() else config.key_file)
    if owner_key is None or owner_key.address != config.address:
        remedy = "pass it to `collegium node rotate --owner-key-file`"
        raise MachineStateError(
            f"this needs the key of the node's account, {config.address}: {remedy}", "wrong_key"
        )
    # The new key is on disk before it is on chain, so that an interrupted rotation can be repeated.
    (folder := home / ROTATED_KEYS_FOLDER).mkdir(mode=0o700, exist_ok=True)
    pending = folder / _NEXT_KEY_FILE
    signer = (read_key(pending) if pending.exists() else create_key(pending)).address
    file = folder / f"signer-{signer}.key"
    with suppress(FileExistsError):
        os.link(pending, file)
    sync_folder(folder)
    sync_folder(home)
    if connect_chain(config).node(config.address).signer != signer:
        progress("waiting for the new key to appear on chain")
        relay.open_member(node).rotate(signer, owner_key)
    with locked_folder(home):
        if config.wallet is not None:
            update_setting(config.file, "wallet", None)
        update_setting(config.file, "key_file", str(file.relative_to(home)))
    pending.unlink()
    return {"signer": signer, "key_file": str(file)}


@Operation(
    route="POST /v1/signing-key",
    command="rotate",
    scope=Scope.POLICY,
    audit="replace the signing key",
    audit_result=dict,
    output="confirmed on chain: the node now signs as {result[signer]}, with {result[key_file]}. Make a new "
    "backup, and keep the account's own key: only that can replace the signing key",
)
def rotate_key(
    node: NodeInstallation, relay: MessageRelay, owner_key: OwnerKey = None
) -> Deferred[dict[str, str]]:
    """Replace the key that signs proposals, votes and approvals, on chain and in node.toml.

    The running node then uses it. The change is signed with the key of the node's own account.
    """
    return Deferred(partial(_rotate, node, relay, owner_key))


@dataclass(frozen=True)
class GroupOwner:
    """The keys that sign and pay for a change of the node's group. Both default to the signing key."""

    owner_key: OwnerKey = None
    payer_key: Annotated[SigningKey | None, PAYER_KEY] = None

    def send(
        self,
        node: NodeInstallation,
        kind: type[GroupMessage],
        addresses: dict[str, str],
        lifetime_s: int = DAY_S,
    ) -> Group:
        """Put a message on chain, and return the group's new state."""
        owner = self.owner_key or read_key(node.config.key_file)
        return Member(node.config, self.payer_key or owner, lifetime_s).change_group(kind, addresses, owner)


def _format_group(result: Group) -> str:
    return result.describe()


@Operation(route="GET /v1/group", command="group", scope=Scope.READ, output=_format_group)
def get_group(node: NodeInstallation) -> Group:
    """Show who owns this node's group, who receives its payouts, and whether they are held."""
    return read_group(connect_chain(node.config), node.config.address)


@Operation(
    route=None,
    command="group --consent MEMBER",
    audit="consent to {member} joining the group",
    output="The council can now admit {member} to group {result.group}.",
)
def consent_to_member(
    node: NodeInstallation,
    owner: GroupOwner,
    member: _Account,
    signer: Annotated[
        str | None, LocalOnly("The address of that node's signing key. Default: its account.")
    ] = None,
    lifetime_s: Annotated[
        int, LocalOnly("Lifetime of the consent. Default: 14d.", flag="--expires-in", parse=parse_lifetime_s)
    ] = 14 * DAY_S,
) -> Group:
    """Allow the council to admit the node with this account to your group.

    A group counts as one candidate when a round's proposers and voters are drawn. Its nodes share their
    reward points, so the new node's failures cost the whole group.
    """
    return owner.send(node, GroupConsent, {"member": member, "signer": signer or member}, lifetime_s)


@Operation(
    route=None, command="group --payee PAYEE", audit="set the group's payee to {payee}", output=_format_group
)
def set_payee(node: NodeInstallation, owner: GroupOwner, payee: _Account) -> Group:
    """Send your group's payouts, including unclaimed ones, to this account."""
    return owner.send(node, PayeeChange, {"payee": payee})


@Operation(
    route=None,
    command="group --transfer SUCCESSOR",
    audit="transfer the group to {successor}",
    output=_format_group,
)
def transfer_group(node: NodeInstallation, owner: GroupOwner, successor: _Account) -> Group:
    """Hand your group and its payouts to this account, another of its nodes. Only that can undo it."""
    return owner.send(node, OwnerChange, {"owner": successor})
