"""Hardhat's node as a replacement for Anvil."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from deploy.consortium.deployed.ports import reserve_port
from tests.chain.anvil import Anvil
from tests.faults.chain import Chain
from tests.support.flower_rig import until

FOLDER = Path(__file__).with_name("hardhat")
START_TIMEOUT_S = 300.0


class _Node(Anvil):
    def rpc(self, method: str, *parameters: object) -> Any:
        return super().rpc(method.replace("anvil_", "hardhat_"), *parameters)


class _HardhatChain(Chain):
    """Translates Anvil's RPC methods to Hardhat's."""

    def rpc(self, method: str, *parameters: Any) -> Any:
        match method:
            case "anvil_mine":
                # `hardhat_mine` creates some blocks lazily, without parent hashes.
                return [self.rpc("evm_mine") for _ in range(int(parameters[0], 16))]
            case "anvil_dropAllTransactions":
                return [self.rpc("hardhat_dropTransaction", each["hash"]) for each in self._pool()]
            case "txpool_status":
                return {"pending": hex(len(self._pool())), "queued": "0x0"}
            case "eth_getBlockReceipts":
                hashes = self.rpc("eth_getBlockByNumber", parameters[0], False)["transactions"]
                return [self.rpc("eth_getTransactionReceipt", each) for each in hashes]
        return super().rpc(method, *parameters)

    def _pool(self) -> Any:
        return self.rpc("eth_pendingTransactions")


@contextmanager
def hardhat_chain(folder: Path) -> Iterator[Chain]:
    """Start Hardhat's node, wait until it listens, and stop it on exit."""
    port, log = reserve_port(), folder / "hardhat.log"
    command = [FOLDER / "node_modules/.bin/hardhat", "node", "--hostname", "127.0.0.1", "--port", str(port)]
    # Keep Hardhat's files in the test's folder. CI=true disables its prompts and telemetry.
    own = dict.fromkeys(("XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_CACHE_HOME"), str(folder)) | {"CI": "true"}
    with log.open("w") as output:
        process = subprocess.Popen(
            command, cwd=FOLDER, env=os.environ | own, stdin=subprocess.DEVNULL, stdout=output, stderr=output
        )
    try:
        until(
            lambda: "Started HTTP" in log.read_text() or process.poll() is not None,
            START_TIMEOUT_S,
            "Hardhat",
        )
        assert process.poll() is None, log.read_text()
        yield _HardhatChain(_Node(f"http://127.0.0.1:{port}", process.pid))
    finally:
        process.kill()
        process.wait()
