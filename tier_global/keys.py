"""A node's signing key: one line of 0x and 64 hex digits in a file that only its owner can read."""

from pathlib import Path

from collegium.chain import key_file
from collegium.system.files import write_private
from contracts.protocol.signatures import derive_address, new_private_key
from tier_global.errors import UnsafeKeyFileError


class SigningKey:
    """A private key that never shows itself in a log or a traceback.

    ``address`` is whom it signs for: its own account, or the contract ``wallet`` that accepts its signatures.
    """

    def __init__(self, private_key: str, wallet: str | None = None) -> None:
        self._private_key = private_key
        self.address: str = wallet or derive_address(private_key)

    def __repr__(self) -> str:
        return f"SigningKey({self.address})"

    def reveal(self) -> str:
        """The private key, for a signing call only."""
        return self._private_key


def read_key(path: Path, wallet: str | None = None) -> SigningKey:
    """The key in ``path``, which signs for a contract ``wallet`` if one is named.

    Raises:
        UnsafeKeyFileError: missing, readable by others, not the caller's own, or not a key.
    """
    try:
        return SigningKey(key_file.read_key(path), wallet)
    except key_file.ChainKeyError as error:
        raise UnsafeKeyFileError(str(error)) from error
    except ValueError:
        raise UnsafeKeyFileError(f"the key file {path} holds a number that is no private key") from None


def require_private(path: Path) -> None:
    """Refuse a file with a secret that is missing, not the caller's own, or readable by others.

    Raises:
        UnsafeKeyFileError: it is so.
    """
    try:
        key_file.require_private(path, path.stat())
    except key_file.ChainKeyError as error:
        raise UnsafeKeyFileError(str(error)) from error
    except OSError as error:
        raise UnsafeKeyFileError(f"the key file {path} cannot be read: {error.strerror}") from error


def create_key(path: Path) -> SigningKey:
    """Make a new key in a new file with mode 0600.

    Raises:
        UnsafeKeyFileError: the file exists already.
    """
    key = SigningKey(new_private_key())
    try:
        write_private(path, key.reveal(), overwrite=False)
    except FileExistsError as error:
        raise UnsafeKeyFileError(f"{path} exists already; a key is never overwritten") from error
    return key
