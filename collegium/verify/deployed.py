"""Checks that the deployment's addresses hold this version's contracts, correctly linked to each other.

The code on chain is compared byte for byte with the committed artifacts, except where the compiler leaves
placeholders: library addresses and immutables. Each placeholder must have the same value in all its
positions, so a getter shows what the code really uses, and the immutables must match the deployment. The
token can be any ERC-20, so its code is not checked. A custom source of randomness is compared with the code
hash in the deployment file.

The contracts are never asked for their version: forged ones would claim another, to avoid a verdict.
"""

from collections.abc import Iterable, Iterator, Mapping

from eth_utils.address import to_checksum_address
from eth_utils.crypto import keccak

from collegium.common.chain.endpoint import Endpoint
from collegium.verify.chain_source import ChainSource, open_rpc
from collegium.verify.comparison import Comparison, MismatchError, build_mismatch
from collegium.verify.facts import ViewCall
from collegium.verify.verdict import Suspect
from contracts.digests import sha256_digest
from contracts.protocol import abi
from contracts.protocol.deployment import Deployment
from contracts.protocol.messages import ZERO_ADDRESS, Domain

_ADDRESS_BYTES = 20
_WORD_BYTES = 32
_GETTERS: Mapping[abi.ContractName, tuple[str, ...]] = {
    "Council": (),
    "Rounds": ("council", "registry", "tasks", "randomness"),
    "Registry": ("council",),
    "Tasks": ("council", "registry", "rounds", "minPhaseSeconds"),
    "Lens": ("rounds",),
    "Treasury": ("council", "rounds", "token", "collateral"),
}
"""The getters of each contract's immutables. One named after a contract must return that contract's address.
"""
_TAKE_SIGNATURES = ("Council", "Registry", "Tasks", "Rounds")


def check_contracts(chain: ChainSource, deployment: Deployment, compare: Comparison) -> None:
    """Verify each deployed contract's bytecode, references to the others, and immutable variables.

    Args:
        chain: The chain at the block to check.
        deployment: The expected addresses and parameters.
        compare: Compares expected with actual values, and counts the comparisons.

    Raises:
        MismatchError: The first difference.
        ChainError: The endpoint failed or returned unusable data.
    """
    addresses = deployment.committed_contracts
    codes = dict(zip(addresses, chain.codes(addresses.values()), strict=True))
    fixed = {name: _check_code(name, code, compare) for name, code in codes.items()}
    if deployment.has_custom_randomness:
        (code,) = chain.codes([deployment.randomness])
        compare.assert_equal(
            "the code hash of the source of randomness",
            expected=deployment.randomness_code_hash,
            found="0x" + keccak(code).hex(),
            suspect=Suspect.DEPLOYMENT,
        )
    reported = chain.views(
        {
            ViewCall(name, getter): object
            for name in _GETTERS
            if name in addresses
            for getter in _GETTERS[name]
        }
    )
    for call, found in reported.items():
        if expected := getattr(deployment, call.function, None):
            compare.assert_equal(str(call), expected=expected, found=found, suspect=Suspect.DEPLOYMENT)
    for name, code in codes.items():
        for library, offsets_bytes in abi.load(name).runtime.link_references.items():
            compare.assert_equal(
                f"the address of {library} in the code of {name}",
                expected=getattr(deployment, library.lower()),
                found=to_checksum_address(code[offsets_bytes[0] :][:_ADDRESS_BYTES]),
                suspect=Suspect.DEPLOYMENT,
            )
    # A library stores its own address, to tell a delegatecall from a direct call.
    without_getter = {"Settlement": [deployment.settlement], "Treasury": [deployment.tasks]}
    for name, words in fixed.items():
        values = [reported[call] for call in reported if call.contract == name] + without_getter.get(name, [])
        if name in _TAKE_SIGNATURES:
            values += _domain_values(Domain(deployment.chain_id, addresses[name]))
        fact = f"the immutables of {name}"
        compare.assert_equal(fact, expected=_texts(values), found=_texts(words), suspect=Suspect.DEPLOYMENT)


def describe_wrong_contracts(endpoint: str | Endpoint, deployment: Deployment) -> str | None:
    """Return how the contracts on chain differ from those that the deployment names, or None if they do not.

    Raises:
        ChainError: The endpoint failed or returned unusable data.
    """
    try:
        chain = ChainSource(open_rpc(endpoint, deployment.chain_id), deployment)
        check_contracts(chain, deployment, Comparison())
    except MismatchError as error:
        return (
            f"the deployment file names contract version {deployment.contract_version}, but its addresses "
            f"hold other contracts, or none ({error}): check that file and rpc_url"
        )
    return None


def matches_bytecode(contract: abi.ContractName, code: bytes) -> bool:
    """Return whether code is that of a committed contract, whatever its immutables and libraries are."""
    try:
        _check_code(contract, code, Comparison())
    except MismatchError:
        return False
    return True


def _check_code(contract: abi.ContractName, code: bytes, compare: Comparison) -> list[bytes]:
    """Compare code with the committed artifact, and return the values of its immutables."""
    fact = f"the code of {contract}"
    runtime = abi.load(contract).runtime
    committed = bytes.fromhex(runtime.link(dict.fromkeys(runtime.link_references, ZERO_ADDRESS)).bytecode[2:])
    if len(code) != len(committed):
        expected, found = f"{len(committed)} bytes", f"{len(code)} bytes"
        raise build_mismatch(fact, expected=expected, found=found, suspect=Suspect.DEPLOYMENT)
    rest = bytearray(code)
    for offsets_bytes in runtime.link_references.values():
        _take(rest, offsets_bytes, _ADDRESS_BYTES, fact)
    fixed = [_take(rest, offsets_bytes, _WORD_BYTES, fact) for offsets_bytes in runtime.immutables_bytes]
    compare.assert_equal(
        fact, expected=sha256_digest(committed), found=sha256_digest(bytes(rest)), suspect=Suspect.DEPLOYMENT
    )
    return fixed


def _take(code: bytearray, offsets_bytes: tuple[int, ...], length_bytes: int, fact: str) -> bytes:
    """Return the value that all these offsets must hold, and overwrite them with zeros."""
    values = {bytes(code[start : start + length_bytes]) for start in offsets_bytes}
    if len(values) != 1:
        raise build_mismatch(
            fact,
            expected="one value in all places of each",
            found=f"{len(values)} at {offsets_bytes}",
            suspect=Suspect.DEPLOYMENT,
        )
    for start in offsets_bytes:
        code[start : start + length_bytes] = bytes(length_bytes)
    return values.pop()


def _texts(values: Iterable[bytes | str | int]) -> tuple[str, ...]:
    """Return the values as sorted hex numbers. The artifact does not say which immutable is which."""
    numbers = (int.from_bytes(each) if isinstance(each, bytes) else int(str(each), 0) for each in values)
    return tuple(map(hex, sorted(numbers)))


def _domain_values(domain: Domain) -> Iterator[bytes | str | int]:
    """Yield the immutables of OpenZeppelin's EIP712: the domain's fields, their hashes, the separator."""
    yield from (domain.chain_id, domain.verifying_contract, domain.separator)
    for text in (str(value).encode() for kind, _, value in domain.members if kind == "string"):
        yield from (keccak(text), text.ljust(_WORD_BYTES - 1, b"\0") + bytes([len(text)]))
