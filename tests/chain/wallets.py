"""Deploys the ERC-1271 wallets of the Solidity tests, both honest and misbehaving, on Anvil."""

import json
import re
import subprocess
from enum import IntEnum
from functools import cache

from eth_abi.abi import encode
from eth_keys import keys
from eth_keys.exceptions import BadSignature, ValidationError
from eth_utils.address import to_checksum_address

from collegium.common.chain.client import Rpc
from collegium.common.chain.sender import TransactionSender
from collegium.common.chain.transactions import CallData
from tests.chain.anvil import RICH_KEYS, Anvil
from tests.support.paths import REPOSITORY

_EVM = REPOSITORY / "contracts" / "evm"
_SOURCE = "test/helpers/OwnedWallet.sol"
_OPENZEPPELIN = "@openzeppelin/"
_IMPORT = re.compile(r'^import (?:\{[^}]*\} from )?"([^"]+)";', re.MULTILINE)
_SIGNATURE_BYTES = 65


class WalletBehaviour(IntEnum):
    """How a wallet responds to ``isValidSignature``, as in ``ContractSigner.sol``."""

    HONEST = 0
    BURN = 1
    REVERT = 2
    HUGE = 3
    SHORT = 4
    OTHER_WORD = 5


HOSTILE = (WalletBehaviour.BURN, WalletBehaviour.REVERT, WalletBehaviour.SHORT, WalletBehaviour.OTHER_WORD)


def deploy_wallet(anvil: Anvil, owner: str, behaviour: WalletBehaviour = WalletBehaviour.HONEST) -> str:
    """Deploy a wallet for which ``owner`` signs, and return its address. Needs automatic mining."""
    sender = TransactionSender(Rpc(anvil.rpc_url), int(anvil.rpc("eth_chainId"), 16), RICH_KEYS[0])
    data = "0x" + _creation_code() + encode(["address", "uint8"], [owner, int(behaviour)]).hex()
    return str(to_checksum_address(sender.transact(CallData(None, data))["contractAddress"]))


def recover_account(digest: str, signature: str) -> str | None:
    """Return the address that signed the digest, or None if the signature is not valid ECDSA."""
    raw = bytes.fromhex(signature[2:])
    if len(raw) != _SIGNATURE_BYTES:
        return None
    try:
        signed = keys.Signature(raw[:-1] + bytes([raw[-1] - 27]))
        return str(signed.recover_public_key_from_msg_hash(bytes.fromhex(digest[2:])).to_checksum_address())
    except (BadSignature, ValidationError, ValueError):
        return None


@cache
def _creation_code() -> str:
    """Compile the wallet with the pinned compiler; test contracts have no committed artifacts."""
    request = {
        "language": "Solidity",
        "sources": {name: {"content": text} for name, text in _sources().items()},
        "settings": {
            "evmVersion": "cancun",
            "outputSelection": {_SOURCE: {"OwnedWallet": ["evm.bytecode.object"]}},
        },
    }
    compiled = subprocess.run(
        ["node", _EVM / "solc.mjs", "--standard-json"],
        input=json.dumps(request).encode(),
        capture_output=True,
        timeout=120,
        check=True,
    )
    output = json.loads(compiled.stdout)
    assert "contracts" in output, output
    return str(output["contracts"][_SOURCE]["OwnedWallet"]["evm"]["bytecode"]["object"])


def _sources() -> dict[str, str]:
    """Return the wallet's source and its transitive imports, by source unit name."""
    found: dict[str, str] = {}
    waiting = [_SOURCE]
    while waiting:
        name = waiting.pop()
        if name in found:
            continue
        folder = _EVM / "node_modules" if name.startswith(_OPENZEPPELIN) else _EVM
        found[name] = (folder / name).read_text()
        for imported in _IMPORT.findall(found[name]):
            is_relative = imported.startswith(".")
            waiting.append(_joined(name, imported) if is_relative else imported)
    return found


def _joined(importer: str, imported: str) -> str:
    parts = importer.split("/")[:-1]
    for part in imported.split("/"):
        if part == "..":
            parts.pop()
        elif part != ".":
            parts.append(part)
    return "/".join(parts)
