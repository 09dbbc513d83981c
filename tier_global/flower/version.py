"""The Flower version that ``tier_global.flower_patches`` was written for."""

from importlib import metadata

from tier_global.errors import UnsupportedFlowerVersionError

SUPPORTED_FLOWER_VERSION = "1.41.0"
"""Must equal the pins in ``pyproject.toml`` and ``constraints.txt``."""


def require_supported_flower() -> None:
    """Check that exactly the supported Flower version is installed.

    On another version a patch could stop applying without any error, which would remove a security check.

    Raises:
        UnsupportedFlowerVersionError: Flower is missing or has another version.
    """
    try:
        installed = metadata.version("flwr")
    except metadata.PackageNotFoundError:
        installed = None
    if installed != SUPPORTED_FLOWER_VERSION:
        found = "Flower is not installed" if installed is None else f"Flower {installed} is installed"
        raise UnsupportedFlowerVersionError(
            f"{found}, but Collegium patches Flower's internals and supports only version "
            f"{SUPPORTED_FLOWER_VERSION}; run `pip install flwr=={SUPPORTED_FLOWER_VERSION}`"
        )
