"""What one RPC endpoint says of the chain, so that it can be held against what another says."""

import hashlib
import json
from typing import Any

from contracts.deployment import Deployment
from orchestrator.chain.bloom import emitters, with_logs_of
from orchestrator.chain.connection import Connection, translated_errors
from orchestrator.chain.endpoints import Endpoints
from orchestrator.chain.ports import ChainError

_OF_HEADER = ("hash", "parentHash", "stateRoot", "receiptsRoot", "logsBloom", "timestamp")
_OF_LOG = ("address", "topics", "data", "logIndex", "transactionHash")


class Web3Witness:
    """One RPC endpoint, asked by itself. Every method may raise ChainError."""

    def __init__(self, name: str, rpc_url: str, deployment: Deployment, *, timeout_s: float) -> None:
        self.name = name
        self._connection = Connection(rpc_url, None, timeout_s=timeout_s)
        self._addresses = emitters(deployment)

    def chain_id(self) -> int:
        """The chain that it belongs to."""
        return self._connection.ask_number("eth_chainId")

    def head(self) -> int:
        """The height of its newest block."""
        return self._connection.ask_number("eth_blockNumber")

    def accounts(self, first_block: int, last_block: int) -> dict[int, str]:
        """For every block of a range, a digest of its header and of our contracts' logs in it."""
        headers = self._connection.headers(first_block, last_block)
        with translated_errors():
            ours = with_logs_of(self._addresses, headers)
        logs_by_hash = self._logs([header["hash"] for header in ours])
        return {
            first_block + place: _digest(header, logs_by_hash.get(header["hash"], []))
            for place, header in enumerate(headers)
        }

    def _logs(self, hashes: list[str]) -> dict[str, list[dict[str, Any]] | None]:
        """Our contracts' logs of blocks; None where it has none of the blocks that it named itself."""
        filters = [{"blockHash": block_hash, "address": self._addresses} for block_hash in hashes]
        try:
            answers = self._connection.batch([("eth_getLogs", [each]) for each in filters])
        except ChainError:
            return dict.fromkeys(hashes)
        return dict(zip(hashes, answers, strict=True))


def open_witnesses(endpoints: Endpoints, deployment: Deployment, *, timeout_s: float) -> list[Web3Witness]:
    """Every endpoint by itself. Opening does no network I/O."""
    pairs = zip(endpoints.names, endpoints.urls, strict=True)
    return [Web3Witness(name, url, deployment, timeout_s=timeout_s) for name, url in pairs]


def _digest(header: dict[str, Any], logs: list[dict[str, Any]] | None) -> str:
    of_logs = None if logs is None else [[log.get(name) for name in _OF_LOG] for log in logs]
    said = [[header.get(name) for name in _OF_HEADER], of_logs]
    return hashlib.sha256(json.dumps(said).encode()).hexdigest()
