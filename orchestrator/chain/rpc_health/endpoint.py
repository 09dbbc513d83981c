"""What one RPC endpoint says of the chain, so that it can be held against what another says."""

import hashlib
import json
from typing import Any

from collegium.chain.client import EndpointPool, Rpc
from collegium.chain.errors import ChainError, RpcRateLimitError
from collegium.chain.logs import Log, fetch_block_logs
from contracts.protocol.deployment import Deployment
from contracts.protocol.events import emitter_addresses

_HEADER_FIELDS = ("hash", "parentHash", "stateRoot", "receiptsRoot", "logsBloom", "timestamp")
_LOG_FIELDS = ("address", "topics", "data", "transactionHash")
"""Not its index: some of a chain's programs count the logs of its system, and some do not."""


class MonitoredEndpoint:
    """One RPC endpoint, asked by itself. Every method may raise ChainError."""

    def __init__(self, name: str, rpc: Rpc, deployment: Deployment) -> None:
        self.name, self.rpc, self._addresses = name, rpc, emitter_addresses(deployment)

    def block_digests(self, first_block: int, last_block: int) -> dict[int, str]:
        """For every block of a range, a digest of its header and of our contracts' logs in it."""
        headers = self.rpc.headers(range(first_block, last_block + 1))
        try:
            logs = fetch_block_logs(self.rpc, self._addresses, headers)
        except RpcRateLimitError:
            raise
        except ChainError:
            logs = []  # It lacks the logs of blocks that it named itself: that contradicts who has them.
        return {number: _digest(header, logs) for number, header in enumerate(headers, first_block)}


def open_monitored_endpoints(
    endpoints: EndpointPool, deployment: Deployment, *, timeout_s: float
) -> list[MonitoredEndpoint]:
    """Every endpoint by itself. Opening does no network I/O."""
    pairs = zip(endpoints.names, endpoints.all, strict=True)
    return [
        MonitoredEndpoint(name, Rpc(EndpointPool([each]), timeout_s=timeout_s), deployment)
        for name, each in pairs
    ]


def _digest(header: dict[str, Any], logs: list[Log]) -> str:
    of_logs = [[log.get(name) for name in _LOG_FIELDS] for log in logs if log["blockHash"] == header["hash"]]
    return hashlib.sha256(
        json.dumps([[header.get(name) for name in _HEADER_FIELDS], of_logs]).encode()
    ).hexdigest()
