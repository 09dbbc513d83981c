"""Shared options, input parsing, and files for secrets."""

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from collegium.common.cli.output import bad_input
from collegium.common.system.files import atomic_writer
from collegium.common.system.privileges import UnsafePathError, require_root_only
from collegium.common.system.text_file import read_text

if TYPE_CHECKING:
    from contracts.protocol.deployment import Deployment


TaskOption = Annotated[int, typer.Option("--task", min=1, max=(1 << 63) - 1, help="The task ID.")]


@contextmanager
def translate_file_errors(file: Path) -> Iterator[None]:
    """Re-raise I/O and unsafe-path errors in the block as a `CommandError` about `file`."""
    try:
        yield
    except OSError as error:
        raise bad_input(f"{file}: {error.strerror}", "bad_file") from error
    except UnsafePathError as error:
        raise bad_input(str(error), error.code) from error


def read_file(file: Path, max_bytes: int = 1 << 20) -> bytes:
    """Read a text file of at most `max_bytes` and return its content as UTF-8 bytes.

    Raises:
        CommandError: The file is unreadable or too large, or this process is root and another user controls
            the path.
    """
    with translate_file_errors(file):
        # The check in `collegium.cli.plugins` misses paths inside text options, such as terms=FILE.
        require_root_only(file)
        return read_text(file, max_bytes).encode()


def read_json_object(file: Path) -> dict[str, object]:
    """Read a JSON object from a file; raise `CommandError` if it is unreadable or not an object."""
    try:
        return {**json.loads(read_file(file))}
    except (ValueError, TypeError, RecursionError) as error:
        raise bad_input(f"{file} is not a JSON object: {error}", "bad_file") from error


def read_deployment_file(file: Path) -> "Deployment":
    """Read and parse a deployment file.

    Raises:
        CommandError: The file cannot be read.
        InvalidDeploymentError: Its content is invalid.
    """
    from contracts.protocol.deployment import Deployment

    return Deployment.parse(read_file(file))


def write_secret(
    create_secret: Callable[[], Mapping[str, Any]], out: Path, format_secret: Callable[[str], str] = str
) -> dict[str, Any]:
    """Have the hub create a secret, and write it to a file that only its owner can read.

    Args:
        create_secret: Sends the API request, and returns its JSON response with the key `secret`.
        out: The file to write.
        format_secret: Converts the secret into the file's content.

    Returns:
        The response without the secret, plus the path under `file`.
    """
    # Open the file first: the hub returns the secret only once, so a failed write would lose it.
    with translate_file_errors(out):
        out.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with atomic_writer(out, is_private=True) as file:
            created = {**create_secret(), "file": str(out)}
            file.write((format_secret(created.pop("secret")) + "\n").encode())
    return created


def parse_address(text: str) -> str:
    """Return a user-supplied Ethereum address in checksum form.

    Raises:
        CommandError: It is not an address, or it has mixed case and a wrong EIP-55 checksum.
    """
    from eth_utils import address

    is_mistyped = address.is_checksum_formatted_address(text) and not address.is_checksum_address(text)
    if is_mistyped or not address.is_address(text):
        raise bad_input(f"{text} is not a valid address, or its checksum is wrong", "bad_address")
    return address.to_checksum_address(text)
