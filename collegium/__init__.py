"""Collegium's public Python API.

Only the names in `__init__.pyi` are stable. Each is imported on first use, so `import collegium` is fast.

Example:
    ```python
    import collegium

    with collegium.Client("https://hub.example.org", token) as hub:
        print([task.task for task in hub.tasks()])

    verdict = collegium.verify_task("https://rpc.example.org", "artifacts/", "deployment.json", task=1)
    print(verdict.ok)
    ```
"""

from collegium._facade import Facade, require_own_packages

# Not read from the package metadata, which a sandbox can hide and an upgrade changes under running code.
__version__ = "0.4.0"

require_own_packages("contracts")
_exports = Facade(__name__, __file__)
__getattr__, __dir__ = _exports.load, _exports.list_names
