"""Tests whether an RPC provider supports what Collegium needs. Sends no transactions."""

import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from itertools import pairwise

from collegium.common.chain.client import Rpc
from collegium.common.chain.endpoint import MAX_BATCH_REQUESTS, Endpoint
from collegium.common.chain.errors import ChainError, ContractRevertError, RpcUnavailableError
from collegium.common.chain.evm_probe import (
    EVM_VERSION,
    UnsupportedEvmError,
    has_pending_block,
    require_evm_version,
)
from collegium.common.chain.fees import fetch_gas_prices
from collegium.common.chain.gas_costs import fetch_gas_costs
from collegium.common.chain.logs import DEFAULT_RANGE_BLOCKS, fetch_block_logs, iter_log_ranges
from collegium.common.chain.transactions import MAX_TRANSACTION_GAS
from collegium.common.chain.values import parse_quantity
from collegium.common.system.checks import Check, CheckState
from collegium.common.system.clock_skew import CLOCK_SKEW_WARNING_S, MAX_CLOCK_SKEW_S, describe_clock_skew
from contracts.protocol.deployment import Deployment
from contracts.protocol.events import emitter_addresses
from contracts.protocol.views import calldata

_FEW_BLOCKS = 500
_RECENT_BLOCKS = 32
_OLD_BLOCK_S = 600
_NO_TASK = (1 << 64) - 1

_Outcome = tuple[CheckState, str]


def check_provider(
    endpoint: str | Endpoint, deployment: Deployment | None, *, for_hub: bool = False
) -> list[Check]:
    """Test an RPC endpoint and the local clock.

    Failures are returned, not raised, and their messages never show the API key. The state ``note`` means
    that the endpoint works with limitations.

    Args:
        endpoint: The endpoint, or its URL.
        deployment: The deployed contracts, or None to skip the tests that need them.
        for_hub: Also test what only the hub needs: EVM version, batches, fees, gas limit and blocks.
    """
    rpc = Rpc(endpoint, deployment.chain_id if deployment else None)
    findings: list[Check] = []
    for name, check in _checks(rpc, deployment, for_hub):
        try:
            state, detail = check()
        except ChainError as error:
            is_fatal = isinstance(error, RpcUnavailableError) or not findings
            remedy = "" if is_fatal else "; Collegium requires this feature, so use another endpoint"
            state, detail = "failed", f"{error}{remedy}"
        findings.append(Check(name=name, state=state, detail=detail))
        # The remaining checks would fail for the same reason.
        if state == "failed" and name in ("endpoint", "contracts"):
            break
    return findings


def _checks(
    rpc: Rpc, deployment: Deployment | None, for_hub: bool
) -> Iterator[tuple[str, Callable[[], _Outcome]]]:
    yield "endpoint", partial(_endpoint, rpc)
    yield "clock", partial(_clock, rpc)
    if for_hub:
        yield "EVM version", partial(_evm_version, rpc)
        yield "batches", partial(_batches, rpc)
        yield "fees", partial(_fees, rpc)
        yield "gas limit", partial(_gas_limit, rpc, deployment)
    if deployment is not None:
        yield "contracts", partial(_contracts, rpc, deployment)
        yield "logs", partial(_logs, rpc, deployment, for_hub)
        if for_hub:
            yield "estimates", partial(_estimates, rpc, deployment)
            yield "pending block", partial(_pending, rpc, deployment)
        if for_hub and not deployment.has_builtin_chain:
            yield "empty blocks", partial(_empty_blocks, rpc, deployment)


def _endpoint(rpc: Rpc) -> _Outcome:
    chain_id, head = rpc.request_int("eth_chainId"), rpc.head()
    number = parse_quantity(head.get("number"), "number of a block")
    summary = f"the RPC endpoint at {rpc.endpoints.all[0].host} is chain {chain_id} at block {number}"
    age_s = time.time() - rpc.clock_ahead_s() - parse_quantity(head.get("timestamp"), "time of a block")
    if age_s > _OLD_BLOCK_S:
        return (
            "note",
            f"{summary}, which is {age_s:.0f} s old; if the chain is not idle, let the endpoint catch up",
        )
    return "ok", summary


def _clock(rpc: Rpc) -> _Outcome:
    ahead_s = rpc.clock_ahead_s()
    if abs(ahead_s) <= CLOCK_SKEW_WARNING_S:
        return "ok", f"the clock is within {CLOCK_SKEW_WARNING_S} s of the chain's time"
    return "failed" if abs(ahead_s) > MAX_CLOCK_SKEW_S else "note", describe_clock_skew("the chain", ahead_s)


def _evm_version(rpc: Rpc) -> _Outcome:
    try:
        require_evm_version(rpc)
    except UnsupportedEvmError as error:
        return "failed", str(error)
    return "ok", f"the chain runs the opcodes of {EVM_VERSION.title()}, which the contracts require"


def _batches(rpc: Rpc) -> _Outcome:
    rpc.headers([rpc.request_int("eth_blockNumber")] * MAX_BATCH_REQUESTS)
    max_size = rpc.endpoints.all[0].max_batch_size.value
    if max_size == 1:
        return "note", "no batch requests, so the hub catches up slowly; another endpoint may be faster"
    return "ok", f"batches of {max_size} requests are accepted"


def _fees(rpc: Rpc) -> _Outcome:
    prices = fetch_gas_prices(rpc)
    if prices.base_fee_wei is None:
        return "ok", f"the chain has no base fee, and gas costs {prices.tip_wei} wei"
    return "ok", f"the base fee is {prices.base_fee_wei} wei, and the suggested tip {prices.tip_wei} wei"


def _gas_limit(rpc: Rpc, deployment: Deployment | None) -> _Outcome:
    limit, costs = fetch_gas_prices(rpc).block_gas_limit, fetch_gas_costs(rpc)
    summary = f"a block holds {limit:,} gas"
    if deployment is None and limit < (needed := costs.estimate_creation("Rounds")):
        return "failed", f"{summary}, and the largest contract needs about {needed:,}; raise that limit"
    if limit < MAX_TRANSACTION_GAS:
        return "note", f"{summary}, and the largest rounds need {MAX_TRANSACTION_GAS:,}; raise that limit"
    return "ok", summary


def _contracts(rpc: Rpc, deployment: Deployment) -> _Outcome:
    if rpc.request("eth_getCode", deployment.lens, "latest") == "0x":
        return (
            "failed",
            f"there is no contract at {deployment.lens}; check the deployment file, or let the RPC sync",
        )
    try:
        rpc.call(deployment.lens, calldata("Lens", "taskOf", _NO_TASK))
    except ContractRevertError as refusal:
        if refusal.reason == "TaskUnknown":
            return "ok", "the contracts respond, and revert reasons are reported"
    return (
        "note",
        "the endpoint does not report revert reasons; ask its operator to enable them",
    )


def _logs(rpc: Rpc, deployment: Deployment, for_hub: bool) -> _Outcome:
    """Look for the council's first event, which is in the deployment's first blocks."""
    blocks = range(deployment.block, rpc.request_int("eth_blockNumber") + 1)[:DEFAULT_RANGE_BLOCKS]
    ranges = iter_log_ranges(rpc, [deployment.council], [], blocks)
    part, logs = next(((part, logs) for part, logs in ranges if logs), (blocks, []))
    if not logs:
        return (
            "failed",
            f"there are no logs from block {deployment.block} on; use an endpoint that keeps old logs",
        )
    headers = rpc.headers([parse_quantity(logs[0]["blockNumber"], "block of a log")])
    if for_hub and not fetch_block_logs(rpc, emitter_addresses(deployment), headers):
        return "failed", "the blocks' bloom filters omit the contracts' logs; use another endpoint"
    if len(part) < min(len(blocks), _FEW_BLOCKS):
        return (
            "note",
            f"log queries are limited to about {len(part)} blocks, which is slow; consider another endpoint",
        )
    return "ok", f"log queries over {len(part)} blocks are accepted"


def _estimates(rpc: Rpc, deployment: Deployment) -> _Outcome:
    data = "0x" + calldata("Lens", "taskOf", _NO_TASK).hex()
    if isinstance(rpc.estimate_gas([{"to": deployment.lens, "data": data}])[0], ContractRevertError):
        return "ok", "gas estimates show which calls would revert"
    return (
        "note",
        "gas estimates hide reverts, so the hub pays for calls that fail; consider another endpoint",
    )


def _pending(rpc: Rpc, deployment: Deployment) -> _Outcome:
    rpc.call(deployment.tasks, calldata("Tasks", "taskCount"), "pending")
    if has_pending_block(rpc):
        return "ok", "calls on the pending block are supported"
    return "note", "no pending block, so phases end one block later"


def _empty_blocks(rpc: Rpc, deployment: Deployment) -> _Outcome:
    """A busy chain shows no empty block, so a steady interval counts too."""
    headers = rpc.headers(
        range(max(1, deployment.block), rpc.request_int("eth_blockNumber") + 1)[-_RECENT_BLOCKS:]
    )
    times_unix_s = [parse_quantity(each.get("timestamp"), "time of a block") for each in headers]
    intervals = Counter(later - earlier for earlier, later in pairwise(times_unix_s) if later > earlier)
    is_steady = 2 * max(intervals.values(), default=0) > len(headers)
    if is_steady or any(each.get("transactions") == [] for each in headers):
        return "ok", "the chain adds blocks by itself"
    return (
        "note",
        "the chain seems to add blocks only for transactions, so the hub pays for one when a round waits for "
        "a block; if its blocks are final at once, set confirmations to 0",
    )
