"""Runs a real Anvil node on a free port."""

import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

from tests.support.paths import REPOSITORY

ANVIL = REPOSITORY / "contracts" / "evm" / "node_modules" / ".bin" / "anvil"
START_TIMEOUT_S = 30.0
RPC_TIMEOUT_S = 30.0
RICH_KEYS = (
    "0xac0974bec39a17e36ba4a6b4d238ff944bacb478cbed5efcae784d7bf4f2ff80",
    "0x59c6995e998f97a5a0044966f0945389dc9e86dae88c7a8412f4603b6b78690d",
)
"""Private keys of Anvil's first two prefunded development accounts."""
# Shared, because a history takes thousands of calls. They are plain HTTP, so it needs no CAs.
_CLIENT = httpx.Client(timeout=RPC_TIMEOUT_S, verify=False, trust_env=False)


@dataclass(frozen=True)
class Anvil:
    """A running Anvil node. It mines one block per transaction unless started with a block time."""

    rpc_url: str
    pid: int

    def rpc(self, method: str, *parameters: object) -> Any:
        """Make a JSON-RPC call and return its result."""
        body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": list(parameters)}
        response = _CLIENT.post(self.rpc_url, json=body).json()
        assert "error" not in response, response
        return response["result"]

    def head(self) -> int:
        """Return the latest block number."""
        return int(self.rpc("eth_blockNumber"), 16)

    def call(self, address: str, data: bytes, block: str = "latest") -> bytes:
        """Return the result of an ``eth_call``."""
        return bytes.fromhex(self.rpc("eth_call", {"to": address, "data": "0x" + data.hex()}, block)[2:])

    def wait_for_success(self, transaction_hash: str) -> Any:
        """Wait until a transaction is mined, and return its receipt. It must not revert."""
        give_up_s = time.monotonic() + RPC_TIMEOUT_S
        while (receipt := self.rpc("eth_getTransactionReceipt", transaction_hash)) is None:
            assert time.monotonic() < give_up_s, "the transaction is not mined"
            time.sleep(0.002)
        assert receipt["status"] == "0x1", (
            f"a transaction of {receipt['from']} to {receipt['to']} was refused"
        )
        return receipt

    def mine(self, blocks: int = 1) -> None:
        """Mine blocks."""
        self.rpc("anvil_mine", hex(blocks))

    def pass_time(self, seconds: int) -> None:
        """Advance the chain's time and mine a block."""
        self.rpc("evm_increaseTime", seconds)
        self.mine()

    @contextmanager
    def rolled_back(self) -> Iterator[None]:
        """Restore the chain's state on exit, which is much faster than redeploying."""
        snapshot = self.rpc("evm_snapshot")
        try:
            yield
        finally:
            self.rpc("anvil_dropAllTransactions")
            self.rpc("evm_revert", snapshot)
            self.rpc("evm_setAutomine", True)
            # Reverting does not reset the next base fee; mining a block exposes it.
            self.mine()

    def give_gas(self, address: str) -> None:
        """Fund an account so that it can pay for gas."""
        self.rpc("anvil_setBalance", address, hex(10**21))


@contextmanager
def running_anvil(log: Path, *arguments: str, port: int = 0) -> Iterator[Anvil]:
    """Start Anvil, wait until it listens, and stop it at the end."""
    process, anvil = start_anvil(log, *arguments, port=port)
    try:
        yield anvil
    finally:
        process.terminate()
        process.wait(timeout=10)
        shutil.rmtree(_states(log), ignore_errors=True)


def start_anvil(log: Path, *arguments: str, port: int = 0) -> tuple["subprocess.Popen[bytes]", Anvil]:
    """Start Anvil on a port (0: a free one) and wait until it listens; the caller stops it."""
    shutil.rmtree(_states(log), ignore_errors=True)
    command = [str(ANVIL), "--host", "127.0.0.1", "--port", str(port)]
    command += ["--cache-path", str(_states(log)), *arguments]
    with log.open("w") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output)
    try:
        port = _listening_port(process, log)
    except BaseException:
        process.terminate()
        process.wait(timeout=10)
        raise
    return process, Anvil(rpc_url=f"http://127.0.0.1:{port}", pid=process.pid)


def _states(log: Path) -> Path:
    """Return Anvil's state cache folder. By default a killed Anvil would leave it in the home folder."""
    return log.with_name(f"{log.stem}-states")


def _listening_port(process: "subprocess.Popen[bytes]", log: Path) -> int:
    give_up = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < give_up:
        found = re.search(r"Listening on 127\.0\.0\.1:(\d+)", log.read_text())
        if found:
            return int(found[1])
        assert process.poll() is None, f"Anvil ended:\n{log.read_text()}"
        time.sleep(0.02)
    raise AssertionError(f"Anvil did not listen in {START_TIMEOUT_S} s:\n{log.read_text()}")
