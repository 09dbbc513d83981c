"""ECDSA signing and recovery, with EIP-712 and EIP-191 hashing.

Private keys are ``0x`` hex or bytes. Signatures are ``0x`` hex of r ‖ s ‖ v. ``eth_keys`` does the curve
arithmetic, in C if ``coincurve`` is installed. The hashing of flat structs is implemented here because
importing ``eth_account`` would double a node's import time; a test checks that both agree.
"""

from collections.abc import Sequence
from secrets import token_bytes

from eth_keys.datatypes import PrivateKey, Signature
from eth_keys.exceptions import BadSignature
from eth_utils.crypto import keccak
from eth_utils.exceptions import ValidationError

from contracts.errors import InvalidMessageError
from contracts.protocol.codec import abi_encode

_CURVE_ORDER = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
"""The order of secp256k1. Private keys are below it."""
_V_OFFSET = 27
_SIGNATURE_BYTES = 65

StructMember = tuple[str, str, object]
"""A struct member as (Solidity type, name, value). Byte values are ``0x`` hex strings."""


def bind_members(declaration: str, values: Sequence[object]) -> list[StructMember]:
    """Pair a struct's members, declared like ``address node,uint64 task``, with their values."""
    members = map(str.split, declaration.split(","))
    return [(kind, name, value) for (kind, name), value in zip(members, values, strict=True)]


def struct_hash(struct: str, members: Sequence[StructMember]) -> bytes:
    """Return EIP-712's ``hashStruct`` for a flat struct of numbers, addresses, strings and ``bytesN``.

    Args:
        struct: The struct's type name.
        members: Its members, in declaration order.
    """
    declaration = ",".join(f"{kind} {name}" for kind, name, _ in members)
    # A string is encoded as its hash.
    types = ["bytes32" if kind == "string" else kind for kind, _, _ in members]
    values = [keccak(text=str(value)) if kind == "string" else value for kind, _, value in members]
    return keccak(keccak(text=f"{struct}({declaration})") + abi_encode(types, values))


def typed_digest(separator: bytes, hash_of_struct: bytes) -> bytes:
    """Return the EIP-712 digest to sign, given a domain separator and a struct hash."""
    return keccak(b"\x19\x01" + separator + hash_of_struct)


def personal_digest(text: str) -> bytes:
    """Return the digest that ``personal_sign`` signs for ``text`` (EIP-191, version 0x45)."""
    data = text.encode()
    return keccak(b"\x19Ethereum Signed Message:\n" + str(len(data)).encode() + data)


def new_private_key() -> str:
    """Generate a random private key, as ``0x`` hex."""
    while not 0 < int.from_bytes(secret := token_bytes(32)) < _CURVE_ORDER:
        continue
    return "0x" + secret.hex()


def derive_address(private_key: str | bytes) -> str:
    """Return the checksummed address of a private key.

    Raises:
        ValueError: The key is invalid. The message does not contain it.
    """
    return str(_key(private_key).public_key.to_checksum_address())


def sign(digest: bytes, private_key: str | bytes) -> str:
    """Sign a 32-byte digest and return r ‖ s ‖ v as ``0x`` hex, with v = 27 or 28.

    Raises:
        ValueError: The private key is invalid.
    """
    signature: bytes = _key(private_key).sign_msg_hash(digest).to_bytes()
    return "0x" + signature[:-1].hex() + f"{signature[-1] + _V_OFFSET:02x}"


def recover_signer(digest: bytes, signature: str) -> str:
    """Return the checksummed address that signed ``digest``.

    Raises:
        InvalidMessageError: The signature is malformed.
    """
    try:
        data = bytes.fromhex(signature.removeprefix("0x"))
        if len(data) != _SIGNATURE_BYTES:
            raise ValueError(f"it has {len(data)} bytes")
        # Some wallets use 0 and 1 for v instead of 27 and 28.
        v = data[-1] - _V_OFFSET if data[-1] >= _V_OFFSET else data[-1]
        recovered = Signature(data[:-1] + bytes([v])).recover_public_key_from_msg_hash(digest)
    except (BadSignature, ValidationError, ValueError) as error:
        raise InvalidMessageError(f"the signature cannot be read: {error}") from error
    return str(recovered.to_checksum_address())


def is_signed_by(account: str, digest: str, signature: str) -> bool:
    """Return whether the key of ``account`` signed a ``0x`` hex digest; False for a malformed signature."""
    try:
        return recover_signer(bytes.fromhex(digest[2:]), signature).lower() == account.lower()
    except InvalidMessageError:
        return False


def is_canonical(signature: str) -> bool:
    """Return whether an ECDSA signature has the form that the contracts accept: low s, and v ≥ 27.

    Signatures are malleable: anyone can derive the other forms from this one.
    """
    data = bytes.fromhex(signature.removeprefix("0x"))
    return (
        len(data) == _SIGNATURE_BYTES
        and data[-1] >= _V_OFFSET
        and int.from_bytes(data[32:64]) <= _CURVE_ORDER // 2
    )


def _key(private_key: str | bytes) -> PrivateKey:
    data = bytes.fromhex(private_key.removeprefix("0x")) if isinstance(private_key, str) else private_key
    if len(data) != 32 or not 0 < int.from_bytes(data) < _CURVE_ORDER:
        raise ValueError("not a private key")
    return PrivateKey(data)
