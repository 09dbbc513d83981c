"""The components that run the server and the sites on NVFlare, and the patches that harden it.

Importing this package checks NVFlare's version, so every process does that before it uses NVFlare.
"""

from tier_local.nvflare.version import require_supported_nvflare

require_supported_nvflare()
