"""The garbage collector in Collegium's own programs: it does not look through what is imported.

Modules, routes and schemas are up to a million objects that live as long as the process. Looking through them
while they are made, and again when the process ends, is a quarter of a short program's time. In a server it
is a pause at every full collection.
"""

import atexit
import gc
import sys
from functools import cache


@cache
def spare_imports() -> None:
    """From now on, what is there when a module has been imported is not looked at again.

    Of that, only cycles would ever have been freed by the collector. They stay: once for each module at most.
    """
    modules = 0

    def before_collection(_phase: str, _details: object) -> None:
        nonlocal modules
        if len(sys.modules) > modules:
            modules = len(sys.modules)
            gc.freeze()

    gc.callbacks.append(before_collection)
    atexit.register(gc.freeze)


def spare_imports_of_program() -> None:
    """The same, for a package's ``__init__``: only if ``python -m`` is about to run one of its modules.

    Who imports the package as a library keeps the collector as it is.
    """
    # So it is while Python looks for the module (https://docs.python.org/3/using/cmdline.html#cmdoption-m).
    if sys.argv[:1] == ["-m"]:
        spare_imports()
