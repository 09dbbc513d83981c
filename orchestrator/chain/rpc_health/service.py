"""The periodic RPC health check: compares endpoints, stores faults and deprioritises faulty ones."""

import json
import logging
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from sqlalchemy import delete

from collegium.common.chain.client import EndpointPool, Rpc
from collegium.common.chain.errors import ChainError, RpcRateLimitError
from collegium.common.chain.logs import Log, fetch_block_logs
from collegium.common.system.clock_skew import CLOCK_SKEW_WARNING_S, describe_clock_skew
from contracts.digests import sha256_digest
from contracts.protocol.deployment import Deployment
from contracts.protocol.events import emitter_addresses
from orchestrator.chain.rpc_health.assessment import (
    EndpointProbe,
    assess_endpoints,
    find_first_disputed_block,
)
from orchestrator.chain.rpc_health.tables import EndpointHealth
from orchestrator.common.clock import WallClock
from orchestrator.database import Database

CHECK_INTERVAL_S = 10
_MAX_BLOCKS = 50
"""Maximum number of blocks compared per check; the newest are chosen."""
_TIMEOUT_S = 3.0
"""Short, because the health check of a slow endpoint delays the worker's whole iteration."""
_HEADER_FIELDS = ("hash", "parentHash", "stateRoot", "receiptsRoot", "logsBloom", "timestamp")
_LOG_FIELDS = ("address", "topics", "data", "transactionHash")
"""The log index is omitted, because chain clients differ in whether they count system logs."""

logger = logging.getLogger(__name__)


@dataclass
class RpcHealthCheck:
    """Checks that the RPC endpoints are reachable, current and consistent with one another.

    Args:
        database: Stores the results.
        clock: Time source.
        pool: The endpoints to check. It is told which of them failover should try last.
        deployment: The chain that they must serve, and the contracts whose logs are compared.
        confirmations: Only blocks at least this deep are compared.
    """

    database: Database
    clock: WallClock
    pool: EndpointPool
    deployment: Deployment
    confirmations: int
    _checked_unix_s: int | None = field(default=None, init=False)
    _agreed_to: int = field(default=-1, init=False)
    _logged_skew_s: dict[str, float] = field(default_factory=dict, init=False)
    _logged_faults: dict[str, str | None] = field(default_factory=dict, init=False)

    def run_once(self) -> None:
        """Probe and compare RPC endpoints and store their health, at most once every ``CHECK_INTERVAL_S``.

        The endpoint pool is told to avoid faulty endpoints, except those that merely contradict each other.
        Changes in health are logged.
        """
        now_unix_s = self.clock.now_unix_s()
        last = self._checked_unix_s
        # A clock that was set back also triggers a check.
        if last is not None and last <= now_unix_s < last + CHECK_INTERVAL_S:
            return
        self._checked_unix_s = now_unix_s
        results = assess_endpoints(self._probe_all(), self.deployment.chain_id, now_unix_s)
        self.pool.avoid(each.name for each in results if each.fault is not None and not each.is_disputed)
        for result in results:
            if self._logged_faults.get(result.name) != result.fault:
                logger.warning("%s", result.fault or f"the {result.name} is healthy again")
            self._logged_faults[result.name] = result.fault
        with self.database.write() as unit:
            unit.execute(delete(EndpointHealth))
            unit.add_all(results)

    @cached_property
    def _clients(self) -> dict[str, Rpc]:
        """One client per endpoint, so that failover hides no fault. Each remembers which log filter works."""
        pairs = zip(self.pool.names, self.pool.all, strict=True)
        return {name: Rpc(EndpointPool([endpoint]), timeout_s=_TIMEOUT_S) for name, endpoint in pairs}

    def _probe_all(self) -> list[EndpointProbe]:
        probes = [self._probe(name, rpc) for name, rpc in self._clients.items()]
        healthy = [
            each for each in probes if each.error is None and each.chain_id == self.deployment.chain_id
        ]
        heads = [each.head for each in healthy if each.head is not None]
        last = min(heads, default=-1) - self.confirmations
        first = max(self._agreed_to + 1, last - _MAX_BLOCKS + 1, 0)
        if len(healthy) < 2 or first > last:
            return probes
        for probe in healthy:
            try:
                probe.block_digests = digest_blocks(
                    self._clients[probe.name], self.deployment, range(first, last + 1)
                )
            except ChainError as error:
                probe.error = error
        dispute = find_first_disputed_block(probes)
        # A disputed block is compared again until the endpoints agree.
        self._agreed_to = last if dispute is None else dispute - 1
        return probes

    def _probe(self, name: str, rpc: Rpc) -> EndpointProbe:
        chain_id = None
        try:
            chain_id = rpc.request_int("eth_chainId")
            ahead_s = rpc.clock_ahead_s()
            if abs(ahead_s - self._logged_skew_s.get(name, 0)) > CLOCK_SKEW_WARNING_S:
                self._logged_skew_s[name] = ahead_s
                if abs(ahead_s) > CLOCK_SKEW_WARNING_S:
                    logger.warning("%s", describe_clock_skew(f"the chain at the {name}", ahead_s))
            return EndpointProbe(name, chain_id, rpc.request_int("eth_blockNumber"))
        except ChainError as error:
            return EndpointProbe(name, chain_id, error=error)


def digest_blocks(rpc: Rpc, deployment: Deployment, blocks: range) -> dict[int, str]:
    """Return a digest of each block's header and logs, for comparison with other endpoints.

    Args:
        rpc: A client for one endpoint.
        deployment: The contracts whose logs are included.
        blocks: The blocks' numbers.

    Raises:
        ChainError: The headers cannot be read, or the endpoint's quota is used up.
    """
    headers = rpc.headers(blocks)
    try:
        logs = fetch_block_logs(rpc, emitter_addresses(deployment), headers)
    except RpcRateLimitError:
        raise
    except ChainError:
        logs = []  # Missing logs for its own blocks must show up as a mismatch with other endpoints.
    return {number: _digest(header, logs) for number, header in zip(blocks, headers, strict=True)}


def _digest(header: dict[str, Any], logs: list[Log]) -> str:
    of_logs = [[log.get(name) for name in _LOG_FIELDS] for log in logs if log["blockHash"] == header["hash"]]
    return sha256_digest(json.dumps([[header.get(name) for name in _HEADER_FIELDS], of_logs]).encode())
