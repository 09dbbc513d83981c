"""The signers file, in which a validator pins the keys that it knows independently of any endpoint."""

from dataclasses import dataclass, field

from eth_utils.address import is_address, to_checksum_address

from collegium.verify.errors import VerificationInputError
from contracts.protocol.events import CouncilChanged
from contracts.protocol.settlement import sort_addresses


@dataclass
class PinnedSigners:
    """The keys that a validator knows without asking an endpoint. Empty by default."""

    council: CouncilChanged | None = None
    """The founding council. A later one is not enough: a forged council could admit nodes, then hand over."""
    nodes: dict[str, set[str]] = field(default_factory=dict)
    """The current and former signing keys of each node."""
    wallets: dict[str, set[str]] = field(default_factory=dict)
    """For each current or former contract wallet, the known keys that may each sign for it."""

    @property
    def pins(self) -> tuple[str, ...]:
        """The kinds of keys that the validator's signers file lists: "council", "nodes", both or neither."""
        return tuple(name for name, known in (("council", self.council), ("nodes", self.nodes)) if known)


def parse_signers(text: str) -> PinnedSigners:
    """Parse a signers file: the council and node keys that a validator trusts without asking the chain.

    Each line is ``council THRESHOLD MEMBER…``, ``NODE KEY`` or ``wallet WALLET [KEY]``. ``#`` starts a
    comment.

    Raises:
        VerificationInputError: A line is malformed, or the file names neither a council nor a node.
    """
    signers = PinnedSigners()
    for number, line in enumerate(text.splitlines(), start=1):
        try:
            match line.partition("#")[0].split():
                case []:
                    pass
                case ["council", threshold, *members]:
                    if signers.council is not None:
                        raise ValueError("a second council; name only the founding one")
                    signers.council = _council(threshold, members)
                case ["wallet", wallet, *key] if len(key) <= 1:
                    signers.wallets.setdefault(_account(wallet), set()).update(map(_account, key))
                case [node, key]:
                    signers.nodes.setdefault(_account(node), set()).add(_account(key))
                case _:
                    raise ValueError("not 'council THRESHOLD MEMBER…', 'NODE KEY' or 'wallet WALLET [KEY]'")
        except ValueError as error:
            raise VerificationInputError(f"line {number} of the signers' file: {error}") from error
    if signers.council is None and not signers.nodes:
        raise VerificationInputError("the signers' file names neither a council nor a node")
    return signers


def _council(threshold: str, members: list[str]) -> CouncilChanged:
    distinct = sort_addresses(set(map(_account, members)))
    if len(distinct) != len(members):
        raise ValueError("a member is named twice")
    if not threshold.isdecimal() or not 1 <= int(threshold) <= len(members):
        raise ValueError("the threshold comes first, and is from 1 to the number of members")
    return CouncilChanged(distinct, int(threshold))


def _account(word: str) -> str:
    if not is_address(word):
        raise ValueError("an account is 0x and 40 hex digits")
    return to_checksum_address(word)
