"""Runs a real Anvil node on a free port, or connects to the chain that the environment names."""

import os
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import httpx
import pytest

from collegium.common.chain.safe_web3 import Account
from contracts.protocol.signatures import derive_address
from tests.support.paths import REPOSITORY

ANVIL = REPOSITORY / "contracts" / "evm" / "node_modules" / ".bin" / "anvil"
START_TIMEOUT_S = 30.0
RPC_TIMEOUT_S = 30.0
RICH_KEYS = (
    "0xac0974bec39a17e36ba4a6b4d238ff944bacb478cbed5efcae784d7bf4f2ff80",
    "0x59c6995e998f97a5a0044966f0945389dc9e86dae88c7a8412f4603b6b78690d",
)
"""Private keys of Anvil's first two prefunded development accounts."""
EXTERNAL_URL = os.environ.get("COLLEGIUM_TEST_RPC_URL")
"""Another client's endpoint to test instead of Anvil. `COLLEGIUM_TEST_KEY` is a funded key on its chain."""
_MAX_WAIT_S = 120
_EXTERNAL_BALANCE_WEI = 10 * 10**18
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


@dataclass(frozen=True)
class ExternalChain(Anvil):
    """Any node, through standard methods alone. A test that needs more is skipped when it asks for it."""

    funder_key: str = field(repr=False)

    def rpc(self, method: str, *parameters: object) -> Any:
        """Make a standard JSON-RPC call and return its result."""
        if method.startswith(("anvil_", "evm_")):
            pytest.skip(f"needs Anvil's {method}")
        return super().rpc(method, *parameters)

    def mine(self, blocks: int = 1) -> None:
        """Wait for blocks. Sends transactions, because some chains add no empty ones."""
        last = self.head() + blocks
        while self.head() < last:
            self._transfer(derive_address(self.funder_key), 0)

    def pass_time(self, seconds: int) -> None:
        """Wait until the chain's time has advanced."""
        if seconds > _MAX_WAIT_S:
            pytest.skip(f"needs Anvil to pass {seconds} s")
        self.mine()
        time.sleep(seconds)
        self.mine()

    def give_gas(self, address: str) -> None:
        """Top up an account from the funded key."""
        if (
            missing_wei := _EXTERNAL_BALANCE_WEI - int(self.rpc("eth_getBalance", address, "latest"), 16)
        ) > 0:
            self._transfer(address, missing_wei)

    def _transfer(self, to: str, value_wei: int) -> None:
        fields = {
            "chainId": int(self.rpc("eth_chainId"), 16),
            "nonce": int(self.rpc("eth_getTransactionCount", derive_address(self.funder_key), "latest"), 16),
            "to": to,
            "value": value_wei,
            "gas": 21_000,
        }
        price_wei = 2 * int(self.rpc("eth_gasPrice"), 16)
        # EthereumJS's `eth_gasPrice` fails while the latest block holds a legacy transaction.
        if "baseFeePerGas" in self.rpc("eth_getBlockByNumber", "latest", False):
            fields |= {"maxFeePerGas": price_wei, "maxPriorityFeePerGas": price_wei // 2}
        else:
            fields["gasPrice"] = price_wei
        raw = bytes(Account.sign_transaction(fields, self.funder_key).raw_transaction)
        self.wait_for_success(self.rpc("eth_sendRawTransaction", "0x" + raw.hex()))


def connect_external(rpc_url: str, funder_key: str) -> ExternalChain:
    """Return a chain on which the accounts of `RICH_KEYS` can pay for gas."""
    chain = ExternalChain(rpc_url, 0, funder_key)
    for key in RICH_KEYS:
        chain.give_gas(derive_address(key))
    return chain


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
    if EXTERNAL_URL:
        pytest.skip("needs an Anvil of its own")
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
