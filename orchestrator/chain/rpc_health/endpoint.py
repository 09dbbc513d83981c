"""Per-block digests from a single RPC endpoint, for comparison with other endpoints."""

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
"""The log index is omitted, because chain clients differ in whether they count system logs."""


class MonitoredEndpoint:
    """One RPC endpoint, queried without failover.

    Args:
        name: The endpoint's name in messages.
        rpc: A client for only this endpoint.
        deployment: The contracts whose logs are compared.
    """

    def __init__(self, name: str, rpc: Rpc, deployment: Deployment) -> None:
        self.name, self.rpc, self._addresses = name, rpc, emitter_addresses(deployment)

    def block_digests(self, first_block: int, last_block: int) -> dict[int, str]:
        """Return a digest of the header and our contracts' logs for each block in an inclusive range.

        If the logs cannot be read, the digests are computed as if there were none.

        Raises:
            ChainError: The headers cannot be read, or the endpoint's quota is used up.
        """
        headers = self.rpc.headers(range(first_block, last_block + 1))
        try:
            logs = fetch_block_logs(self.rpc, self._addresses, headers)
        except RpcRateLimitError:
            raise
        except ChainError:
            logs = []  # Missing logs for its own blocks must show up as a mismatch with other endpoints.
        return {number: _digest(header, logs) for number, header in enumerate(headers, first_block)}


def open_monitored_endpoints(
    endpoints: EndpointPool, deployment: Deployment, *, timeout_s: float
) -> list[MonitoredEndpoint]:
    """Create a separate health check client for each of the chain's RPC endpoints, without network I/O.

    Args:
        endpoints: The configured RPC endpoints.
        deployment: The contracts whose logs are compared.
        timeout_s: Timeout of each request.
    """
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
