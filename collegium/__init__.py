"""Collegium's public Python API: the hub's REST client, task specs, and verification.

Only the names exported here are stable. Each is imported on first use, so ``import collegium`` is fast.

Example:
    ```python
    import collegium

    with collegium.Client("https://hub.example.org", token) as hub:
        print([task.task for task in hub.tasks()])

    verdict = collegium.verify_task("https://rpc.example.org", "artifacts/", "deployment.json", task=1)
    print(verdict.ok)
    ```
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collegium.chain.errors import ChainError
    from collegium.client.api import Client
    from collegium.client.errors import HubError, HubRejectedError, HubUnavailableError
    from collegium.verify.checks import verify_task
    from collegium.verify.errors import VerificationError
    from collegium.verify.verdict import Verdict
    from contracts.protocol.deployment import Deployment
    from contracts.task import TaskSpec

    """The installed version of Collegium, such as ``"0.1.0"``."""

# Not read from the package metadata, which a sandbox can hide and an upgrade changes under running code.
__version__ = "0.1.0"

__all__ = [
    "ChainError",
    "Client",
    "Deployment",
    "HubError",
    "HubRejectedError",
    "HubUnavailableError",
    "TaskSpec",
    "Verdict",
    "VerificationError",
    "__version__",
    "verify_task",
]

_MODULES = {
    "ChainError": "collegium.chain.errors",
    "Client": "collegium.client.api",
    "Deployment": "contracts.protocol.deployment",
    "HubError": "collegium.client.errors",
    "HubRejectedError": "collegium.client.errors",
    "HubUnavailableError": "collegium.client.errors",
    "TaskSpec": "contracts.task",
    "Verdict": "collegium.verify.verdict",
    "VerificationError": "collegium.verify.errors",
    "verify_task": "collegium.verify.checks",
}

# Hidden from type checkers, which would otherwise accept any attribute of this package.
if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(_MODULES[name]), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
