"""A key for the tests' backups."""

from pathlib import Path

from pyrage.x25519 import Identity

IDENTITY = Identity.generate()
RECIPIENT = str(IDENTITY.to_public())


def write_identity(folder: Path) -> Path:
    """Write the private key into a folder, and return its file."""
    (file := folder / "backup.key").write_text(f"{IDENTITY}\n")
    return file
