"""The public API for testing a task kind. `testing.pyi` lists its names."""

from collegium._facade import Facade

_exports = Facade(__name__, __file__)
__getattr__, __dir__ = _exports.load, _exports.list_names
