"""``collegium node group``: show a node's group, and manage it as its owner.

These commands send their transactions directly to the chain. They never contact the hub, so they also work
when the hub refuses to help or the owner has been dismissed.
"""

import time
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.lifetime import lifetime_option, parse_lifetime_s
from collegium.cli.output import CommandGroup, CommandResult
from collegium.machine.errors import translate_errors
from collegium.machine.token_cli import ConfigOption
from tier_global.cli.common import OwnerKeyOption

if TYPE_CHECKING:
    from contracts.protocol.messages import GroupConsent, OwnerChange, PayeeChange
    from tier_global.rounds.chain_view import JsonRpcChainView

app = CommandGroup(translate_errors, help="Show this node's group; as its owner, manage members and pay.")

_DAY_S = 86_400
_REMEDIES = {
    "NotInGroup": "the new owner must be an admitted node of this group; consent to its admission first",
    "ZeroAddress": "the zero address is not allowed",
    "Expired": "the message has expired by the chain's clock; check this machine's clock",
    "InvalidAccountNonce": "another message of this account arrived first; check the group and try again",
}

PayerKeyOption = Annotated[
    Path | None,
    typer.Option("--payer-key-file", help="The key of any account that pays the gas. Default: the owner's."),
]


@dataclass(frozen=True)
class _OwnerFiles:
    owner_key_file: OwnerKeyOption = None
    payer_key_file: PayerKeyOption = None
    config: ConfigOption = None


OwnerFiles = Annotated[_OwnerFiles, _OwnerFiles]
"""The options of every command that the group's owner signs."""


@dataclass(frozen=True)
class Group:
    """A group's state in the registry contract."""

    group: int
    owner: str
    payee: str
    is_pay_held: bool

    def describe(self) -> str:
        """Describe the node group's owner and payee, and any hold on its pay, as text for the terminal."""
        text = f"Group {self.group} is owned by {self.owner}, and its pay goes to {self.payee}."
        if self.is_pay_held:
            text += (
                " The pay is held because the owner or the payee is dismissed."
                " The owner releases it with `collegium node group transfer` or `set-payee`."
            )
        return text


@app.result_command("show")
def show(config: ConfigOption = None) -> CommandResult:
    """Show who owns this node's group, who receives its payouts, and whether they are frozen.

    A group consists of the nodes with the same owner.
    """
    from tier_global.cli.settings import open_settings
    from tier_global.node.factory import connect_chain

    settings = open_settings(config)
    group = _read_group(connect_chain(settings), settings.address)
    return CommandResult(asdict(group), group.describe())


@app.result_command("consent")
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
    group = _send("consent", GroupConsent, fields, parse_lifetime_s(expires_in), files)
    return CommandResult(asdict(group) | fields, f"The council can now admit {node} to group {group.group}.")


@app.result_command("set-payee")
def set_payee(
    payee: Annotated[str, typer.Option(help="The account that receives all pay not yet claimed.")],
    files: OwnerFiles,
) -> CommandResult:
    """Set the account that receives the payouts for your group of nodes, including unclaimed ones."""
    from contracts.protocol.messages import PayeeChange

    fields = {"payee": payee}
    group = _send("changePayee", PayeeChange, fields, _DAY_S, files)
    return CommandResult(asdict(group), group.describe())


@app.result_command("transfer")
def transfer(
    to: Annotated[str, typer.Option(help="The account of an admitted node of your group.")],
    files: OwnerFiles,
) -> CommandResult:
    """Hand ownership of your group of nodes, and its payouts, to another of its nodes.

    Only the new owner can undo this.
    """
    from contracts.protocol.messages import OwnerChange

    fields = {"owner": to}
    group = _send("changeOwner", OwnerChange, fields, _DAY_S, files)
    return CommandResult(asdict(group), group.describe())


def _read_group(chain: "JsonRpcChainView", node: str) -> Group:
    from tier_global.errors import NodeRefusalError

    group = chain.node(node).group
    if group == 0:
        raise NodeRefusalError(
            "not_admitted", f"{node} has no group yet; wait until the council has admitted it"
        )
    return Group(
        group=group,
        owner=chain.read(str, "Registry", "ownerOf", group),
        payee=chain.read(str, "Registry", "payeeOf", group),
        is_pay_held=chain.read(bool, "Registry", "isPayHeld", group),
    )


def _send(
    function: str,
    kind: "type[GroupConsent | PayeeChange | OwnerChange]",
    addresses: dict[str, str],
    expires_in_s: int,
    files: _OwnerFiles,
) -> Group:
    """Sign a message as the group's owner, send it to the registry, and return the group's new state."""
    from eth_utils.address import is_checksum_address, is_checksum_formatted_address

    from collegium.chain.errors import ContractRevertError
    from tier_global.cli.settings import open_settings
    from tier_global.cli.transaction import transact
    from tier_global.errors import NodeRefusalError
    from tier_global.keys import read_key
    from tier_global.node.factory import connect_chain

    for address in addresses.values():
        # Pay that is sent to a mistyped address is lost.
        if is_checksum_formatted_address(address) and not is_checksum_address(address):
            raise NodeRefusalError(
                "bad_checksum", f"{address} has a wrong checksum; check it for a typing error"
            )
    # These are the caller's files, so they are read before root switches to the node's user.
    owner_key = None if files.owner_key_file is None else read_key(files.owner_key_file)
    payer_key = None if files.payer_key_file is None else read_key(files.payer_key_file)
    settings = open_settings(files.config)
    owner_key = owner_key or read_key(settings.key_file)
    chain = connect_chain(settings)

    group = _read_group(chain, settings.address)
    if owner_key.address != group.owner:
        raise NodeRefusalError(
            "not_owner",
            f"group {group.group} is owned by {group.owner}, but the key is that of {owner_key.address}; "
            "pass the key of the owner's account with --owner-key-file",
        )
    message = kind.parse(
        {
            "node": group.owner,
            "group": group.group,
            "nonce": chain.read(int, "Registry", "nonces", group.owner),
            "expiry_unix_s": int(time.time()) + expires_in_s,
            **addresses,
        }
    )
    signature = message.sign(chain.deployment.registry_domain, owner_key.reveal())
    try:
        transact(chain, payer_key or owner_key, "Registry", function, message, signature)
    except ContractRevertError as error:
        remedy = _REMEDIES.get(error.reason, "check the group with `collegium node group show`")
        raise NodeRefusalError("chain_refused", f"the registry refused ({error.reason}): {remedy}") from error
    return _read_group(chain, settings.address)
