"""The contracts on an in-process EVM (pyrevm), which handles thousands of calls per second."""

import re
from collections.abc import Sequence
from functools import cache
from typing import get_args

import pytest
from eth_utils.abi import collapse_if_tuple, function_abi_to_4byte_selector
from eth_utils.crypto import keccak

from contracts.protocol import abi
from contracts.protocol.abi import CONTRACT_VERSION
from contracts.protocol.codec import abi_encode
from contracts.protocol.deployment import Deployment
from contracts.protocol.events import ContractEvent, EventDecoder
from contracts.protocol.views import calldata

FUNDERS = ("0x" + "71" * 20, "0x" + "72" * 20)
MINTED = 10**27 // 2
"""Each funder's token balance, and its allowance for the treasury."""
HELPER = "0x" + "73" * 20
YES_WALLET = "0x" + "74" * 20
"""An ERC-1271 wallet that accepts every signature."""
MIN_PHASE_S = 60
_DEPLOYER = "0x" + "70" * 20
# Returns the four bytes of isValidSignature, left-aligned in a word.
_YES_CODE = bytes.fromhex("7f1626ba7e" + "00" * 28 + "60005260206000f3")


class RevertError(Exception):
    """A call reverted; the message is the name of the contract's error."""


class EvmChain:
    """A new deployment with a treasury, on its own in-process chain."""

    def __init__(self, members: Sequence[str], threshold: int, collateral: int) -> None:
        self._pyrevm = pytest.importorskip("pyrevm", reason="pyrevm needs Python 3.11 or 3.12")
        self._evm = self._pyrevm.EVM()
        self.block, self.now_unix_s = 5_000, 1_800_000_000
        self.mine()
        self._evm.insert_account_info(YES_WALLET, self._pyrevm.AccountInfo(code=_YES_CODE))
        self._deployed = 0
        self.token = self._deploy("TestToken", _DEPLOYER)
        randomness, settlement = self._deploy("BlockhashRandomness"), self._deploy("Settlement")
        council = self._deploy("Council", members, threshold)
        registry = self._deploy("Registry", council, HELPER)
        # RLP of the deployer and a nonce from 1 to 127.
        future_rounds = keccak(hexstr=f"d694{_DEPLOYER[2:]}{self._deployed + 1:02x}")[12:]
        tasks = self._deploy("Tasks", registry, future_rounds, MIN_PHASE_S)
        rounds = self._deploy("Rounds", registry, tasks, randomness, Settlement=settlement)
        self.deployment = Deployment(
            contract_version=CONTRACT_VERSION,
            chain_id=1,
            council=council,
            registry=registry,
            tasks=tasks,
            rounds=rounds,
            lens=self._deploy("Lens", rounds),
            anchors=self._deploy("Anchors"),
            settlement=settlement,
            randomness=randomness,
            treasury=self._deploy("Treasury", rounds, self.token, collateral),
            block=self.block,
        )
        self._decoder = EventDecoder(self.deployment)
        for funder in FUNDERS:
            self.call(self.token, calldata("TestToken", "transfer", funder, MINTED))
            self.call(self.token, calldata("TestToken", "approve", self.deployment.treasury, MINTED), funder)

    def mine(self, blocks: int = 1, *, seconds: int = 1) -> None:
        """Advance the block number and the time."""
        self.block += blocks
        self.now_unix_s += seconds
        self._evm.set_block_env(self._pyrevm.BlockEnv(number=self.block, timestamp=self.now_unix_s))

    def block_hash(self, number: int) -> str:
        """Return the hash of a block."""
        return "0x" + bytes(self._evm.block_hash(number)).hex()

    def call(self, to: str, data: bytes, sender: str = _DEPLOYER) -> bytes:
        """Execute a transaction in the current block and return its output. Raises RevertError."""
        try:
            return bytes(self._evm.message_call(caller=sender, to=to, calldata=data, gas=30_000_000))
        except RuntimeError as error:
            output = re.search(r"output: (0x[0-9a-f]{8})", str(error))
            names = {selector: name for name, selector in error_selectors().items()}
            raise RevertError(names.get(output and output[1], str(error))) from error
        finally:
            self._evm.reset_transient_storage()

    def send(self, to: str, data: bytes, sender: str) -> list[ContractEvent]:
        """Execute a transaction in the current block and return its events. Raises RevertError."""
        self.call(to, data, sender)
        events = (self._decoder.decode(log.address, *log.data) for log in self._evm.result.logs)
        return [event for event in events if event is not None]

    def _deploy(self, name: abi.ContractName, *arguments: object, **libraries: str) -> str:
        artifact = abi.load(name).link(libraries)
        inputs = next((entry["inputs"] for entry in artifact.abi if entry["type"] == "constructor"), [])
        data = bytes.fromhex(artifact.bytecode[2:]) + abi_encode(
            [collapse_if_tuple(each) for each in inputs], arguments
        )
        self._deployed += 1
        return str(self._evm.deploy(_DEPLOYER, data))


@cache
def error_selectors() -> dict[str, str]:
    """Return the selectors of all contract errors, by error name."""
    return {
        error: "0x" + function_abi_to_4byte_selector(entry).hex()
        for name in get_args(abi.ContractName)
        for error, entry in abi.load(name).entries("error").items()
    }
