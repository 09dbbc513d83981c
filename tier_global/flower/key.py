"""The key with which a SuperNode authenticates to the SuperLink: ECDSA P-384 in OpenSSH format."""

from pathlib import Path

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from collegium.common.system.files import atomic_write
from tier_global.errors import SetupError
from tier_global.keys import require_private


def create_flower_key(file: Path) -> None:
    """Generate the key with which a node authenticates to Flower's server; save it in an owner-only file."""
    key = ec.generate_private_key(ec.SECP384R1())
    atomic_write(
        file, key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()), is_private=True
    )


def read_public_flower_key(file: Path, *, as_pem: bool = False) -> bytes:
    """Return the public key of a Flower private key file.

    Args:
        file: The private key file.
        as_pem: Return PEM, as Flower sends it, instead of the OpenSSH line used in enrolments.

    Raises:
        SetupError: The file is missing, readable by other users, or not a key.
    """
    require_private(file)
    try:
        key = serialization.load_ssh_private_key(file.read_bytes(), password=None).public_key()
    except (ValueError, TypeError):
        raise SetupError(
            f"{file} is not a Flower key; restore the one created by `collegium node init`"
        ) from None
    if as_pem:
        return key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    return key.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH)
