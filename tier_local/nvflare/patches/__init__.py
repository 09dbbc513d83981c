"""All code that replaces or extends NVFlare's internals.

NVFlare assumes that the members of a federation trust each other, and Collegium does not. Each module says
what it replaces, why, and which test covers it. `filtered_cell.apply_patches` installs the patches in a
process. See `docs/contributing/upgrading-nvflare.md` for the full list.

Importing this package checks NVFlare's version. Every process that uses a patch therefore runs the check at
start-up, before it imports any of NVFlare's internals.
"""

from tier_local.nvflare.patches.version import require_supported_nvflare

require_supported_nvflare()
