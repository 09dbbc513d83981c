"""Inputs that several of a node's operations take."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated

from pydantic import Field

from collegium.common.cli.lifetime import parse_lifetime_s
from collegium.common.machine.operations.declaration import InUrl, LocalOnly
from collegium.common.system.text_file import read_text
from contracts.audit.hash_chain import MAX_SAFE_INTEGER
from contracts.protocol.terms import DAY_S
from deploy.node.node import NodeInstallation
from tier_global.daemon.membership import Member
from tier_global.keys import SigningKey, read_key
from tier_global.node.hub_link import connect_hub

OWNER_KEY_HELP = "Key file of the node's own account, if that differs from the signing key."

SafeTaskNumber = Annotated[int, Field(ge=1, le=MAX_SAFE_INTEGER)]
TaskId = Annotated[SafeTaskNumber, InUrl("The task's ID on chain.")]
OwnerKey = Annotated[SigningKey | None, LocalOnly(OWNER_KEY_HELP, flag="--owner-key-file", read=read_key)]
PAYER_KEY = LocalOnly(
    "Key file of any account that pays the gas, to bypass the hub.", flag="--payer-key-file", read=read_key
)


def _read_token(file: Path) -> str:
    return read_text(file).strip()


@dataclass(frozen=True)
class MessageRelay:
    """Options for sending a signed message to the chain. By default, the hub relays it."""

    payer_key: Annotated[SigningKey | None, PAYER_KEY] = None
    hub_token: Annotated[
        str | None,
        LocalOnly(
            "File with an operator token, instead of signing in.", flag="--token-file", read=_read_token
        ),
    ] = field(default=None, repr=False)
    lifetime_s: Annotated[
        int,
        LocalOnly(
            "Lifetime of the signed message. Default: 1d.", flag="--expires-in", parse=parse_lifetime_s
        ),
    ] = DAY_S

    def open_member(self, node: NodeInstallation) -> Member:
        """Return what signs and sends the node's messages."""
        return Member(
            node.config, self.payer_key or connect_hub(node.config, self.hub_token), self.lifetime_s
        )
