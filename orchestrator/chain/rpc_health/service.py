"""The periodic RPC health check: compares endpoints, stores faults and deprioritises faulty ones."""

import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace

from sqlalchemy import delete

from collegium.system.clock_skew import CLOCK_SKEW_WARNING_S, describe_clock_skew
from orchestrator.chain.ports import ChainError
from orchestrator.chain.rpc_health.assessment import (
    EndpointProbe,
    assess_endpoints,
    find_first_disputed_block,
)
from orchestrator.chain.rpc_health.endpoint import MonitoredEndpoint
from orchestrator.chain.rpc_health.tables import EndpointHealth
from orchestrator.common.clock import Clock
from orchestrator.database import Database

CHECK_INTERVAL_S = 10
_MAX_BLOCKS = 50
"""Maximum number of blocks compared per check; the newest are chosen."""

logger = logging.getLogger(__name__)


@dataclass
class RpcHealthCheck:
    """Checks that the RPC endpoints are reachable, current and consistent with one another.

    Args:
        database: Stores the results.
        clock: Time source.
        endpoints: The endpoints to check.
        chain_id: The chain that they must serve.
        confirmations: Only blocks at least this deep are compared.
        avoid: Receives the names of the faulty endpoints, which failover should try last.
    """

    database: Database
    clock: Clock
    endpoints: Sequence[MonitoredEndpoint]
    chain_id: int
    confirmations: int
    avoid: Callable[[Iterable[str]], None]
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
        results = assess_endpoints(self._probe_all(), self.chain_id, now_unix_s)
        self.avoid(each.name for each in results if each.fault is not None and not each.is_disputed)
        for result in results:
            if self._logged_faults.get(result.name) != result.fault:
                logger.warning("%s", result.fault or f"the {result.name} is healthy again")
            self._logged_faults[result.name] = result.fault
        with self.database.write() as unit:
            unit.execute(delete(EndpointHealth))
            unit.add_all(results)

    def _probe_all(self) -> list[EndpointProbe]:
        probes = [self._probe(endpoint) for endpoint in self.endpoints]
        healthy = [each for each in probes if each.error is None and each.chain_id == self.chain_id]
        heads = [each.head for each in healthy if each.head is not None]
        last = min(heads, default=-1) - self.confirmations
        first = max(self._agreed_to + 1, last - _MAX_BLOCKS + 1, 0)
        if len(healthy) < 2 or first > last:
            return probes
        pairs = zip(self.endpoints, probes, strict=True)
        found = [
            self._add_block_digests(endpoint, each, first, last) if each in healthy else each
            for endpoint, each in pairs
        ]
        dispute = find_first_disputed_block(found)
        # A disputed block is compared again until the endpoints agree.
        self._agreed_to = last if dispute is None else dispute - 1
        return found

    def _probe(self, endpoint: MonitoredEndpoint) -> EndpointProbe:
        chain_id = None
        try:
            chain_id = endpoint.rpc.request_int("eth_chainId")
            ahead_s = endpoint.rpc.clock_ahead_s()
            if abs(ahead_s - self._logged_skew_s.get(endpoint.name, 0)) > CLOCK_SKEW_WARNING_S:
                self._logged_skew_s[endpoint.name] = ahead_s
                if abs(ahead_s) > CLOCK_SKEW_WARNING_S:
                    logger.warning("%s", describe_clock_skew(f"the chain at the {endpoint.name}", ahead_s))
            return EndpointProbe(endpoint.name, chain_id, endpoint.rpc.request_int("eth_blockNumber"))
        except ChainError as error:
            return EndpointProbe(endpoint.name, chain_id, error=error)

    def _add_block_digests(
        self, endpoint: MonitoredEndpoint, probe: EndpointProbe, first: int, last: int
    ) -> EndpointProbe:
        try:
            return replace(probe, block_digests=dict(endpoint.block_digests(first, last)))
        except ChainError as error:
            return replace(probe, error=error)
