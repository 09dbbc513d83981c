"""An EthereumJS client without peers, whose blocks this module requests through the Engine API."""

import json
import subprocess
import threading
import time
from contextlib import contextmanager
from pathlib import Path

import httpx

from collegium.common.system.retry import call_with_retry
from contracts.protocol.signatures import derive_address
from deploy.consortium.deployed.ports import reserve_port
from tests.chain.anvil import Anvil
from tests.support.waiting import until

PROGRAM = Path(__file__).with_name("ethereumjs") / "node_modules/@ethereumjs/client/dist/esm/bin/cli.js"
FUNDER_KEY = "0x" + "e1" * 32
START_TIMEOUT_S = 300.0
_FORKS = "homestead eip150 eip155 eip158 byzantium constantinople petersburg istanbul berlin london"
_ZERO = "0x" + "00" * 32
_GENESIS = {
    "config": {
        "chainId": 123456,
        **{f"{fork}Block": 0 for fork in _FORKS.split()},
        "terminalTotalDifficulty": 0,
        "terminalTotalDifficultyPassed": True,
        "shanghaiTime": 0,
        "cancunTime": 0,
    },
    "nonce": "0x0",
    "extraData": "0x",
    "difficulty": "0x0",
    "gasLimit": hex(30_000_000),
    "baseFeePerGas": hex(10**9),
    "alloc": {derive_address(FUNDER_KEY): {"balance": hex(10**27)}},
}


def _add_block(client, engine):
    head = client.rpc("eth_getBlockByNumber", "latest", False)
    attributes = {
        "timestamp": hex(max(int(time.time()), int(head["timestamp"], 16) + 1)),
        "prevRandao": head["hash"],
        "suggestedFeeRecipient": "0x" + "00" * 20,
        "withdrawals": [],
        "parentBeaconBlockRoot": _ZERO,
    }

    def choose(block_hash, attributes=None):
        state = {"headBlockHash": block_hash, "safeBlockHash": _ZERO, "finalizedBlockHash": _ZERO}
        return engine.rpc("engine_forkchoiceUpdatedV3", state, attributes)

    payload = engine.rpc("engine_getPayloadV3", choose(head["hash"], attributes)["payloadId"])[
        "executionPayload"
    ]
    assert engine.rpc("engine_newPayloadV3", payload, [], _ZERO)["status"] == "VALID"
    choose(payload["blockHash"])


@contextmanager
def running_ethereumjs(folder):
    """Yield the URL of a Cancun chain that adds a block every second, on which `FUNDER_KEY` is rich."""
    port, engine_port, log = reserve_port(), reserve_port(), folder / "ethereumjs.log"
    genesis = folder / "genesis.json"
    genesis.write_text(json.dumps(_GENESIS | {"timestamp": hex(int(time.time()))}))
    command = [
        *("node", PROGRAM, f"--gethGenesis={genesis}", f"--dataDir={folder}"),
        *("--sync=none", "--discDns=false", "--discV4=false", "--isSingleNode", "--saveReceipts"),
        *("--rpc", "--rpcAddr=127.0.0.1", f"--rpcPort={port}"),
        *(
            "--rpcEngine",
            "--rpcEngineAddr=127.0.0.1",
            f"--rpcEnginePort={engine_port}",
            "--rpcEngineAuth=false",
        ),
    ]
    stop = threading.Event()
    with (
        log.open("w") as output,
        subprocess.Popen(
            command, cwd=folder, stdin=subprocess.DEVNULL, stdout=output, stderr=output
        ) as process,
    ):
        client, engine = (Anvil(f"http://127.0.0.1:{each}", process.pid) for each in (port, engine_port))

        def produce():
            while not stop.wait(1 - time.time() % 1):
                _add_block(client, engine)

        producer = threading.Thread(target=produce)
        try:
            until(
                lambda: "started successfully" in log.read_text() or process.poll() is not None,
                START_TIMEOUT_S,
            )
            assert process.poll() is None, log.read_text()
            call_with_retry(lambda: _add_block(client, engine), httpx.ConnectError, START_TIMEOUT_S)
            producer.start()
            yield client.rpc_url
        finally:
            stop.set()
            if producer.is_alive():
                producer.join()
            process.kill()
