"""All code that replaces, subclasses or stands in for Flower's internals.

Flower trusts the hub's app bundles and the nodes' messages; Collegium trusts neither. Each module says what
it replaces, why, and which tests cover it. ``docs/contributing/upgrading.md`` lists them all.

Importing this package checks the installed Flower version. The check therefore runs at the start of every
process that uses a patch, and before any of Flower's private modules is imported from here.
"""

from tier_global.flower.version import require_supported_flower

require_supported_flower()
