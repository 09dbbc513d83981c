"""Early warnings about certificates, tokens, disk space and gas. Each check returns a message or None."""

import shutil
import ssl
from collections.abc import Iterable
from contextlib import suppress

from cryptography import x509
from sqlalchemy import select

from collegium.common.chain.client import Rpc
from collegium.common.chain.fees import fetch_gas_prices
from collegium.common.chain.gas_costs import fetch_gas_costs
from contracts.protocol.terms import DAY_S
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.chain.projection.state import TaskState
from orchestrator.database import UnitOfWork
from orchestrator.database.tables import ROUNDS_PAUSED
from orchestrator.identity.tables import TokenRecord
from orchestrator.settings import Settings

WARNING_WINDOW_S = 30 * DAY_S
ROUND_GAS = 13_000_000
"""Gas for a round of 16 networks with a treasury and the default terms, rounded up, under Cancun."""
_CANCUN_SLOT_GAS, _ROUND_SLOTS = 22_100, 270
"""The gas of a new storage slot under Cancun, and about how many such a round fills."""
NO_GAS = f"{ROUNDS_PAUSED}: the relayer has no gas for a round"
_MIN_ROUNDS = 30
_TIMEOUT_S = 10.0


def check_certificate_expiry(settings: Settings, now_unix_s: int) -> str | None:
    """Return a warning if the CA's, the SuperLink's or the hub's certificate expires within 30 days.

    The hub's is fetched from the running proxy, because nginx reads the file only when it starts.
    """
    files = {"the CA's": settings.ca_file, "the SuperLink's": settings.superlink_certificate_file}
    texts = {name: file.read_text() for name, file in files.items() if file is not None and file.exists()}
    if settings.certificate_file is not None:
        with suppress(OSError):  # the proxy is down; the warning about disconnected nodes covers that
            texts["the hub's"] = ssl.get_server_certificate(settings.proxy_address, timeout=_TIMEOUT_S)
    for name, text in texts.items():
        end = max(each.not_valid_after_utc for each in x509.load_pem_x509_certificates(text.encode()))
        if end.timestamp() < now_unix_s + WARNING_WINDOW_S:
            return (
                f"{name} certificate expires on {end:%Y-%m-%d}: `collegium hub doctor` says how to renew it"
            )
    return None


def check_token_expiry(unit: UnitOfWork, now_unix_s: int) -> str | None:
    """Return a warning that lists up to ten API tokens that expire within 30 days, or None if there are none.

    Ignores the coordinator's tokens, and tokens that were issued for 30 days or less.
    """
    query = select(TokenRecord.id).where(
        TokenRecord.role != "coordinator",
        TokenRecord.expires_unix_s - TokenRecord.created_unix_s > WARNING_WINDOW_S,
        TokenRecord.expires_unix_s.between(now_unix_s, now_unix_s + WARNING_WINDOW_S),
    )
    numbers = ", ".join(map(str, unit.scalars(query.order_by(TokenRecord.id).limit(10))))
    return (
        f"these tokens expire within 30 days: {numbers}; run `collegium api rotate_token`"
        if numbers
        else None
    )


def check_artifact_space(settings: Settings, store: ArtifactStore, now_unix_s: int) -> str | None:
    """Return a warning unless there is space for another 30 days of artifacts plus one of maximum size.

    Args:
        settings: The hub's settings.
        store: The artifact store, whose growth over the last 30 days is the estimate.
        now_unix_s: The current time.
    """
    stored_bytes = new_bytes = 0
    if settings.artifact_bucket_url is None:
        stored_bytes = store.usage().size_bytes
        new_bytes = stored_bytes - sum(
            map(store.size_bytes, store.list_unused_since(now_unix_s - WARNING_WINDOW_S))
        )
    free_bytes = shutil.disk_usage(settings.artifact_folder).free - settings.artifact_reserve_bytes
    if settings.artifact_quota_bytes:
        free_bytes = min(free_bytes, settings.artifact_quota_bytes - stored_bytes)
    if free_bytes >= new_bytes + settings.artifact_limit_bytes:
        return None
    return "space for artifacts may run out within 30 days: enlarge the disk or artifact_quota_bytes"


def gas_price_wei(chain: Rpc) -> int:
    """Return the current price of a unit of gas: base fee plus tip."""
    prices = fetch_gas_prices(chain)
    return (prices.base_fee_wei or 0) + prices.tip_wei


def estimate_round_gas(chain: Rpc) -> int:
    """Return the gas of a round of 16 networks at the chain's cost of storage."""
    return ROUND_GAS + _ROUND_SLOTS * max(0, fetch_gas_costs(chain).new_slot - _CANCUN_SLOT_GAS)


def count_affordable_rounds(chain: Rpc, account: str) -> int:
    """Return how many rounds an account can pay for at the current gas price."""
    balance_wei, price_wei = chain.request_int("eth_getBalance", account, "latest"), gas_price_wei(chain)
    return balance_wei // (estimate_round_gas(chain) * price_wei) if price_wei else 1 << 32


def check_gas_balance(rounds: int, relayer: str, tasks: Iterable[TaskState]) -> str | None:
    """Return a warning if the hub lacks the gas for all planned rounds or for 30 rounds, else None.

    Args:
        rounds: How many rounds the relayer (the hub's account on chain) can pay for.
        relayer: Its address, for the message.
        tasks: The tasks whose remaining rounds count as planned.
    """
    if rounds == 0:
        return f"{NO_GAS}; pay {relayer}"
    planned = sum(task.terms.rounds - task.rounds_played for task in tasks if not task.is_over)
    if rounds >= max(_MIN_ROUNDS, planned):
        return None
    return f"the relayer has gas for {rounds} rounds; rounds stop when it runs out: pay {relayer}"
