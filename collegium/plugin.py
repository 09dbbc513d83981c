"""The public API for plugins: task kinds and trainers. `plugin.pyi` lists its names.

A plugin's digest is part of its task, so an approved plugin cannot be edited when an internal module moves.
These names do not move. Each is imported on first use, because a trainer's environment has few packages.
"""

from collegium._facade import Facade

_exports = Facade(__name__, __file__)
__getattr__, __dir__ = _exports.load, _exports.list_names
