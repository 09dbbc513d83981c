"""Runs Foundry's Anvil so that only this process can reach it."""

import io
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from collegium.common.cli.output import CommandError, print_status
from collegium.common.system.files import atomic_write
from collegium.common.system.privileges import require_root_only
from contracts.protocol.deployment import BUILTIN_CHAIN_ID

VERSION = "1.7.1"
"""Another version may compute other block hashes from the same transactions."""
BLOCK_GAS_LIMIT = 30_000_000
_TIMEOUT_S, _INSTALL_S = 60.0, 600.0
_NPM_PROJECT = Path(__file__).parents[3] / "contracts" / "evm"
_NPM_FOLDERS = "node_modules/@foundry-rs/anvil-*/bin"
"""Not npm's launcher, which would keep a Node process running beside it."""
_REMEDY = f"copy Foundry's `anvil` to {Path(sys.executable).parent}"
_OPTIONS = (
    # Anvil always listens on TCP. Linux lets it bind a multicast address, but lets nobody connect to one.
    *("--host=224.0.0.0", "--port=0", "--accounts=0", "--no-mining", "--quiet", "--hardfork=cancun"),
    *(f"--chain-id={BUILTIN_CHAIN_ID}", f"--gas-limit={BLOCK_GAS_LIMIT}", "--prune-history=128"),
    *("--disable-default-create2-deployer", "--disable-console-log"),
)


def find_anvil() -> Path:
    """Return Anvil's executable, from this installation, a source checkout or ``PATH``.

    Raises:
        CommandError: It is missing, or has another version.
    """
    checkout = _NPM_PROJECT.glob(_NPM_FOLDERS)
    folders = (Path(sys.executable).parent, *checkout, *os.get_exec_path())
    if found := shutil.which("anvil", path=os.pathsep.join(map(str, folders))):
        require_root_only(Path(found))
        words = subprocess.run(
            [found, "-V"], capture_output=True, text=True, timeout=_TIMEOUT_S
        ).stdout.split()
        if VERSION in (word.partition("-")[0] for word in words):
            return Path(found)
    raise CommandError(f"the chain needs Anvil {VERSION}, which is not installed: {_REMEDY}", code="no_anvil")


def ensure_anvil() -> Path:
    """Return Anvil's executable. If there is none, first install it with npm, beside this Python.

    The lock file pins the version and checksum of Foundry's own build.

    Raises:
        CommandError: It cannot be installed.
    """
    with suppress(CommandError):
        return find_anvil()
    print_status(f"Installing Anvil {VERSION}, which runs the chain")
    command = ["npm", "ci", "--omit=dev", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"]
    try:
        with tempfile.TemporaryDirectory() as folder:
            for name in ("package.json", "package-lock.json"):
                shutil.copy(_NPM_PROJECT / name, folder)
            subprocess.run(command, cwd=folder, stdout=subprocess.DEVNULL, timeout=_INSTALL_S, check=True)
            for fetched in Path(folder).glob(f"{_NPM_FOLDERS}/anvil"):
                atomic_write(installed := Path(sys.executable).with_name("anvil"), fetched.read_bytes())
                installed.chmod(0o755)
    except (OSError, subprocess.SubprocessError) as error:
        raise CommandError(
            f"Anvil {VERSION} cannot be installed ({error}). That needs Node 20 with npm, and write access "
            f"to this installation. Otherwise, {_REMEDY}",
            code="no_anvil",
        ) from error
    return find_anvil()


class Anvil:
    """The only connection to an Anvil process. Not thread-safe."""

    def __init__(self, stream: io.BufferedRWPair) -> None:
        self._stream = stream

    def exchange(self, method: str, *parameters: object) -> dict[str, Any]:
        """Return the JSON-RPC response, which may be an error. Raises ``OSError`` if there is none."""
        request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": parameters}
        self._stream.write(json.dumps(request).encode())
        self._stream.flush()
        if not (line := self._stream.readline()).endswith(b"\n"):
            raise ConnectionError("Anvil has exited")
        return dict(json.loads(line))

    def request(self, method: str, *parameters: object) -> Any:
        """Return the result of a request that must succeed. Raises ``OSError`` otherwise."""
        if "error" in (response := self.exchange(method, *parameters)):
            raise OSError(f"Anvil rejected {method}: {response['error']}")
        return response["result"]


@contextmanager
def run_anvil(genesis_unix_s: int) -> Iterator[Anvil]:
    """Run an empty chain in memory until the block ends, or the calling thread dies."""
    with ExitStack() as stack:
        connection = stack.enter_context(socket.socket(socket.AF_UNIX))
        connection.settimeout(_TIMEOUT_S)
        # The folder is private, and once it is deleted nobody else can connect.
        with tempfile.TemporaryDirectory() as folder:
            command = [str(find_anvil()), *_OPTIONS, f"--timestamp={genesis_unix_s}", f"--ipc={folder}/ipc"]
            process = subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", *command],
                cwd=folder,
                env={"HOME": folder},
                stdout=subprocess.DEVNULL,
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            deadline_s = time.monotonic() + _TIMEOUT_S
            while connection.connect_ex(f"{folder}/ipc"):
                if process.poll() is not None or time.monotonic() > deadline_s:
                    raise CommandError("Anvil did not start: see its output above", code="chain_error")
                time.sleep(0.02)
        yield Anvil(stack.enter_context(connection.makefile("rwb")))
