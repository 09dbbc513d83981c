"""The one way in which Collegium changes the internals of NVFlare and Flower.

Each patch records a digest of the source that it was written against::

    patch(ConnManager, "process_frame", "0123456789ab").replace(process_frame_with_limit)

`python -m tests.patch_digests` compares the digests with the installed sources, and so lists the patches that
a new release affects. A running process reads no source: it checks the library's exact version instead.
"""

from collections.abc import Callable
from dataclasses import dataclass
from importlib import metadata
from typing import TypeVar

_Method = TypeVar("_Method")


@dataclass(frozen=True)
class Patch:
    """An attribute of a library's module or class, and the ways to take its place."""

    owner: object
    name: str
    source_digest: str

    def replace(self, replacement: object) -> None:
        """Replace the attribute in this process. Raises `AttributeError` if the library lacks it."""
        getattr(self.owner, self.name)
        setattr(self.owner, self.name, replacement)

    def replace_item(self, key: object, replacement: object) -> None:
        """Set one item of the attribute, which is a dictionary."""
        getattr(self.owner, self.name)[key] = replacement

    def freeze(self, value: object) -> None:
        """Give an instance attribute this value in all instances of the class, and ignore assignments."""
        setattr(self.owner, self.name, property(lambda _: value, lambda _, _assigned: None))

    def override(self, method: _Method) -> _Method:
        """Mark a method that is used instead of the library's. Raises `AttributeError` if there is none."""
        getattr(self.owner, self.name)
        return method


def patch(owner: object, name: str, source_digest: str) -> Patch:
    """Select an attribute of a library to patch.

    Args:
        owner: The imported module or class in which the library looks the attribute up.
        name: The attribute's name, as a literal.
        source_digest: The literal that `python -m tests.patch_digests` prints. It covers the attribute's
            definition, and the owner's lines that mention it.
    """
    return Patch(owner, name, source_digest)


def stands_in_for(module: str, source_digest: str) -> Callable[[_Method], _Method]:
    """Mark a function that is used instead of a library's command, whose module it need not import.

    Args:
        module: The full name of the module that implements the command, as a literal.
        source_digest: As for `patch`. It covers the whole module.
    """
    return lambda function: function


def require_version(library: str, supported: str, error: type[Exception] = ImportError) -> None:
    """Raise `error` unless exactly the supported version of a library is installed. Does not import it.

    In another version a patch could silently stop applying, which would remove a security check.
    """
    try:
        installed = metadata.version(library)
    except metadata.PackageNotFoundError:
        installed = None
    if installed != supported:
        found = "is not installed" if installed is None else f"{installed} is installed"
        raise error(
            f"{library} {found}, but Collegium's security patches support only {supported}; "
            f"run `pip install {library}=={supported}`"
        )
