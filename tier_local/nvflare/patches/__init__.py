"""Replacements of NVFlare's internals, for which it has no extension point.

NVFlare assumes that the members of a federation trust each other, and Collegium does not. Each module says
what it replaces, why, and which test covers it. See `docs/contributing/upgrading.md` for the list.
"""
