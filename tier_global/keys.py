"""A node's signing key, stored as 0x-prefixed hex in a file that only its owner can read."""

from pathlib import Path

from collegium.common.chain import key_file
from collegium.common.system.files import write_private
from contracts.protocol.signatures import derive_address, new_private_key
from tier_global.errors import SetupError


class SigningKey:
    """A secp256k1 private key that never appears in logs or tracebacks.

    Args:
        private_key: The key as 0x-prefixed hex.
        wallet: A contract wallet (ERC-1271) that accepts this key's signatures, if any.

    Attributes:
        address: The wallet's address if one is given, otherwise the key's own.
    """

    def __init__(self, private_key: str, wallet: str | None = None) -> None:
        self._private_key = private_key
        self.address: str = wallet or derive_address(private_key)

    def __repr__(self) -> str:
        return f"SigningKey({self.address})"

    def reveal(self) -> str:
        """Return the private key. Pass it only to signing functions."""
        return self._private_key


def read_key(path: Path, wallet: str | None = None) -> SigningKey:
    """Load a signing key from a file.

    Args:
        path: The key file.
        wallet: The contract wallet that the key signs for, if any.

    Raises:
        SetupError: The file is missing, belongs to or is readable by another user, or is not a key.
    """
    try:
        return SigningKey(key_file.read_key(path), wallet)
    except key_file.ChainKeyError as error:
        raise SetupError(str(error)) from error
    except ValueError:
        raise SetupError(f"the key file {path} does not contain a valid secp256k1 private key") from None


def require_private(path: Path) -> None:
    """Check that a secret file exists and that only the current user can read it.

    Raises:
        SetupError: The file is missing, or belongs to or is readable by another user.
    """
    try:
        key_file.require_private(path, path.stat())
    except key_file.ChainKeyError as error:
        raise SetupError(str(error)) from error
    except OSError as error:
        raise SetupError(f"the key file {path} cannot be read: {error.strerror}") from error


def create_key(path: Path) -> SigningKey:
    """Generate a signing key and write it to a new file with mode 0600.

    Raises:
        SetupError: The file already exists.
    """
    key = SigningKey(new_private_key())
    try:
        write_private(path, key.reveal(), overwrite=False)
    except FileExistsError as error:
        raise SetupError(f"{path} already exists; a key is never overwritten") from error
    return key
