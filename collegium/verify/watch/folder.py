"""The watcher's state folder: status, metrics and cache. Methods may raise ``OSError``."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from pydantic import ValidationError

from collegium.common.system.files import PARTIAL_PREFIX, atomic_write, try_lock
from collegium.verify.cache import Cache
from collegium.verify.errors import VerificationInputError
from collegium.verify.watch.status import WatchStatus
from contracts.protocol.deployment import Deployment
from contracts.sanitize import describe_validation_error


@contextmanager
def open_folder(path: Path, deployment: Deployment, task: int) -> Iterator["WatchFolder"]:
    """Yield the state folder of ``collegium verify --watch`` under an exclusive lock, creating it if needed.

    Deletes temporary files that a killed watcher left, and loads the status.

    Raises:
        VerificationInputError: The folder is in use, damaged, or belongs to another deployment or task.
    """
    path.mkdir(parents=True, exist_ok=True)
    with (path / "lock").open("w") as lock:
        if not try_lock(lock):
            raise VerificationInputError(f"another watcher uses {path}")
        for left in path.glob(f"{PARTIAL_PREFIX}*"):
            left.unlink()
        yield WatchFolder(path, WatchStatus(chain=deployment.chain_id, contract=deployment.rounds, task=task))


class WatchFolder:
    """An open state folder; use ``open_folder``."""

    def __init__(self, path: Path, new: WatchStatus) -> None:
        self._path = path
        self.cache = Cache(path / "cache")
        try:
            self.status = WatchStatus.model_validate_json((path / "status.json").read_bytes())
        except FileNotFoundError:
            self.status = new
        except ValidationError as error:
            raise VerificationInputError(
                f"{path / 'status.json'} is damaged or from another release, delete it: "
                f"{describe_validation_error(error)}"
            ) from error
        for name in ("chain", "contract", "task"):
            if getattr(self.status, name) != getattr(new, name):
                raise VerificationInputError(f"{path} belongs to another {name}; use a new folder")

    def save_status(self) -> None:
        """Write the watcher's status as JSON (``status.json``) and for Prometheus (``metrics.prom``)."""
        atomic_write(self._path / "status.json", self.status.model_dump_json(indent=2).encode())
        atomic_write(self._path / "metrics.prom", self.status.metrics().encode())
