"""The money of a local run that has some: a funder with test tokens pays the pool and the collaterals."""

from collections.abc import Mapping, Sequence

from collegium.client.api import Client
from contracts.api.tasks import TreasuryResponse
from deploy.demo.commands import CommandRunner
from deploy.demo.layout import RunLayout
from deploy.demo.networks import NetworkNode
from deploy.demo.profile import COLLATERAL, POOL
from deploy.demo.report import MoneyReport
from deploy.demo.services import BIN, READY_TIMEOUT_S, HubAddresses, create_account, fund_gas
from deploy.demo.supervisor import DemoError, Supervisor


def create_funder(layout: RunLayout, hub: HubAddresses) -> list[str]:
    """Make the funder's account; the options of ``hub init`` for a treasury and its test tokens."""
    funder = create_account(layout.funder_key)
    fund_gas(hub.rpc_url, funder)
    return ["--test-token-holder", funder, "--collateral", str(COLLATERAL)]


def fund_task(
    commands: CommandRunner, layout: RunLayout, hub: HubAddresses, task: int, nodes: Sequence[NetworkNode]
) -> None:
    """Fund the task, then pay the collaterals: with these the rounds begin, and the pool is closed."""
    deposit = ["deposit", *(f"--node={node.address}" for node in nodes)]
    for payment in (["fund", "--amount", str(POOL)], deposit):
        commands.run(
            "treasury",
            [
                BIN / "collegium",
                *("treasury", *payment, "--task", str(task), "--rpc-url", hub.rpc_url),
                *("--deployment", layout.deployment, "--key-file", layout.funder_key),
            ],
            timeout_s=READY_TIMEOUT_S,
        )


def wait_for_payout(supervisor: Supervisor, hub: Client, task: int) -> MoneyReport:
    """Wait until the hub has had the pool and the collaterals of an ended task paid out.

    Raises:
        LauncherError: that did not happen in time.
    """
    nodes = list(hub.nodes())

    def read_treasury() -> TreasuryResponse:
        treasury = hub.task(task).treasury
        if treasury is None:
            raise DemoError(f"task {task} has no treasury")
        return treasury

    def is_paid_out() -> bool:
        now = read_treasury()
        # Each payment is rounded down, by less than a base unit.
        left = now.funded - now.refunded - sum(now.claimed.values())
        return left <= len(nodes) and not any(now.collateral.values())

    supervisor.wait_for(is_paid_out, "the payout", READY_TIMEOUT_S, poll_s=1.0)
    paid = read_treasury()
    return MoneyReport(
        pool=paid.funded,
        collateral=COLLATERAL,
        fined=_fines(hub, task),
        paid={node.node: paid.claimed.get(node.group, 0) for node in nodes},
        refunded=paid.refunded,
    )


def _fines(hub: Client, task: int) -> Mapping[str, int]:
    fined: dict[str, int] = {}
    for fault in (fault for each in hub.rounds(task) for fault in each.faults):
        if fault.fine is not None and not fault.fine.is_waived:
            fined[fault.node] = fined.get(fault.node, 0) + fault.fine.amount
    return fined
