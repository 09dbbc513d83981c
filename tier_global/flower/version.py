"""The Flower version that ``tier_global.flower.patches`` was written for."""

from collegium.common.system.patching import require_version
from tier_global.errors import SetupError

SUPPORTED_FLOWER_VERSION = "1.42.0"
"""Must equal the pins in ``pyproject.toml`` and ``constraints.txt``."""


def require_supported_flower() -> None:
    """Raise ``SetupError`` if Flower is missing or has another version."""
    require_version("flwr", SUPPORTED_FLOWER_VERSION, SetupError)
