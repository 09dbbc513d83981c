"""The watcher's state folder: signed verdicts, status, metrics and cache. Methods may raise ``OSError``."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from pydantic import ValidationError

from collegium.common.system.files import PARTIAL_PREFIX, atomic_write, try_lock
from collegium.verify.cache import Cache
from collegium.verify.errors import InvalidInputError
from collegium.verify.signed_verdict import SignedVerdict
from collegium.verify.watch.status import Status
from contracts.protocol.deployment import Deployment
from contracts.protocol.signatures import derive_address
from contracts.sanitize import describe_validation_error

MAX_WITHDRAWN = 10_000
"""Limits disk use, because an endpoint can fake a reorganisation at every check."""


@contextmanager
def open_folder(path: Path, deployment: Deployment, task: int, private_key: str) -> Iterator["WatchFolder"]:
    """Yield the state folder of ``collegium verify --watch`` under an exclusive lock, creating it if needed.

    Deletes temporary files that a killed watcher left, and loads the status and the signed verdicts.

    Args:
        path: The folder.
        deployment: The deployment that is watched.
        task: The task that is watched.
        private_key: The validator's key, which signs the verdicts.

    Raises:
        InvalidInputError: The folder is in use, damaged or belongs to another task or key, or the key is
            invalid.
    """
    try:
        validator = derive_address(private_key)
    except ValueError:
        raise InvalidInputError("the key file holds an invalid private key") from None
    for name in ("verdicts", "withdrawn"):
        (path / name).mkdir(parents=True, exist_ok=True)
    with (path / "lock").open("w") as lock:
        if not try_lock(lock):
            raise InvalidInputError(f"another watcher uses {path}")
        for left in (*path.glob(f"{PARTIAL_PREFIX}*"), *path.glob(f"verdicts/{PARTIAL_PREFIX}*")):
            left.unlink()
        new = Status(chain=deployment.chain_id, contract=deployment.rounds, task=task, validator=validator)
        yield WatchFolder(path, new, private_key)


class WatchFolder:
    """An open state folder; use ``open_folder``. ``verdicts`` maps the current verdicts to their files."""

    def __init__(self, path: Path, new: Status, private_key: str) -> None:
        self._path = path
        self._private_key = private_key
        self.cache = Cache(path / "cache")
        self.verdicts = {SignedVerdict.read(file): file for file in path.glob("verdicts/*.txt")}
        try:
            self.status = Status.model_validate_json((path / "status.json").read_bytes())
        except FileNotFoundError:
            self.status = new
        except ValidationError as error:
            raise InvalidInputError(
                f"{path / 'status.json'} is damaged, delete it: {describe_validation_error(error)}"
            ) from error
        for name in ("chain", "contract", "task", "validator"):
            if any(getattr(each, name) != getattr(new, name) for each in (self.status, *self.verdicts)):
                raise InvalidInputError(f"{path} belongs to another {name}; use a new folder")

    def save_status(self) -> None:
        """Write the watcher's status as JSON (``status.json``) and for Prometheus (``metrics.prom``)."""
        atomic_write(self._path / "status.json", self.status.model_dump_json(indent=2).encode())
        atomic_write(self._path / "metrics.prom", self.status.metrics().encode())

    def signed_before(self, verdict: SignedVerdict) -> SignedVerdict | None:
        """Return this validator's stored verdict for the same round and block as ``verdict``, or None.

        Verdicts that were withdrawn after a chain reorganisation count too.
        """
        files = (self._file(name, verdict) for name in ("verdicts", "withdrawn"))
        return next((SignedVerdict.read(file) for file in files if file.exists()), None)

    def sign(self, verdict: SignedVerdict) -> None:
        """Sign a round's verdict with the validator's key, and write it to the ``verdicts`` subfolder."""
        file = self._file("verdicts", verdict)
        atomic_write(file, verdict.to_file(self._private_key))
        self.verdicts[verdict] = file
        self._file("withdrawn", verdict).unlink(missing_ok=True)

    def require_room(self) -> None:
        """Raise ``InvalidInputError`` if the ``withdrawn/`` subfolder is full (``MAX_WITHDRAWN`` files).

        It holds the signed verdicts whose blocks were lost in chain reorganisations.
        """
        withdrawn = self._path / "withdrawn"
        if len(list(withdrawn.iterdir())) >= MAX_WITHDRAWN:
            raise InvalidInputError(f"{withdrawn} is full; use another endpoint, and move these files away")

    def withdraw(self, verdict: SignedVerdict) -> None:
        """Move a signed verdict whose block was lost in a chain reorganisation to ``withdrawn/``."""
        self.verdicts.pop(verdict).replace(self._file("withdrawn", verdict))

    def _file(self, name: str, verdict: SignedVerdict) -> Path:
        # With the validator in the name, the verdicts of many can be copied into one folder.
        stem = f"task-{verdict.task}-round-{verdict.round}-{verdict.validator}-{verdict.block_hash}"
        return self._path / name / f"{stem}.txt"
