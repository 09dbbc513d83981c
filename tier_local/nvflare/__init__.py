"""The components that run the server and the sites on NVFlare, and the patches that harden it.

Importing this package checks NVFlare's version, so every process does that before it uses NVFlare.
"""

from collegium.common.system.patching import require_version

SUPPORTED_NVFLARE_VERSION = "2.9.0"
"""Must equal the pins in `pyproject.toml` and `constraints.txt`."""

require_version("nvflare", SUPPORTED_NVFLARE_VERSION)
