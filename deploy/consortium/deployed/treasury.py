"""The treasury for ``--money``: a funder pays the reward pool and the collaterals in test tokens."""

from collections.abc import Iterable, Mapping

from pydantic import BaseModel

from collegium.client.api import Client
from contracts.api.tasks import TreasuryResponse
from deploy.consortium.deployed.hub import LocalHub
from deploy.consortium.deployed.services import BIN, READY_TIMEOUT_S
from deploy.consortium.deployed.supervisor import ConsortiumError

TOKEN = 10**18
"""One token, in base units."""
POOL, COLLATERAL = 3_000 * TOKEN, 1_000 * TOKEN
"""The task's reward pool and each network's collateral, with ``--money``."""


class MoneyReport(BaseModel, frozen=True):
    """The payments of a run, in the token's base units. ``fined`` and ``paid`` are by node address."""

    pool: int
    collateral: int
    fined: Mapping[str, int]
    paid: Mapping[str, int]
    refunded: int


def fund_task(hub: LocalHub, task: int, nodes: Iterable[str]) -> None:
    """Pay a task's reward pool and each node's collateral into the treasury, from the run's funder account.

    The pool is paid first, because the collaterals let the task start, and the pool then accepts no more
    money.
    """
    deposit = ["deposit", *(f"--node={node}" for node in nodes)]
    for payment in (["fund", "--amount", str(POOL)], deposit):
        hub.supervisor.run(
            "treasury",
            [
                BIN / "collegium",
                *("council", "treasury", *payment, "--task", str(task), "--rpc-url", hub.addresses.rpc_url),
                *("--deployment", hub.layout.deployment, "--payer-key-file", hub.layout.funder_key),
            ],
            timeout_s=READY_TIMEOUT_S,
        )


def wait_for_payout(hub: LocalHub, task: int) -> MoneyReport:
    """Wait until a finished task's pool and collaterals have been paid out, and return the amounts.

    Raises:
        ConsortiumError: The task has no treasury, or the payout timed out.
    """
    nodes = list(hub.client.nodes())

    def read_treasury() -> TreasuryResponse:
        treasury = hub.client.task(task).treasury
        if treasury is None:
            raise ConsortiumError(f"task {task} has no treasury")
        return treasury

    def is_paid_out() -> bool:
        now = read_treasury()
        # Each payment is rounded down, by less than a base unit.
        left = now.funded - now.refunded - sum(now.claimed.values())
        return left <= len(nodes) and not any(now.collateral.values())

    hub.supervisor.wait_for(is_paid_out, "the payout", READY_TIMEOUT_S, poll_s=1.0)
    paid = read_treasury()
    return MoneyReport(
        pool=paid.funded,
        collateral=COLLATERAL,
        fined=_fines(hub.client, task),
        paid={node.node: paid.claimed.get(node.group, 0) for node in nodes},
        refunded=paid.refunded,
    )


def _fines(hub: Client, task: int) -> Mapping[str, int]:
    fined: dict[str, int] = {}
    for fault in (fault for each in hub.rounds(task) for fault in each.faults):
        if fault.fine is not None and not fault.fine.is_waived:
            fined[fault.node] = fined.get(fault.node, 0) + fault.fine.amount
    return fined
