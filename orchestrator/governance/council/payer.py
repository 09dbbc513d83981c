"""Transactions that any funded account can send without the hub: actions, deposits and payouts."""

from collections.abc import Iterator, Sequence

from collegium.common.chain.bindings import ContractReader, encode_function
from collegium.common.chain.client import Rpc
from collegium.common.chain.sender import TransactionSender
from collegium.common.chain.transactions import CallData
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import GovernanceActionFile, InvalidGovernanceActionError
from orchestrator.chain import ports as chain
from orchestrator.chain.calls import encode_call, encode_deployment_call
from orchestrator.chain.projection.state import CouncilState
from orchestrator.governance.council.rules import with_quorum


class Payer(TransactionSender):
    """Sends council and treasury transactions directly to the chain, and waits for each to be mined.

    Methods raise `ChainError` if the endpoint fails or a contract reverts.

    Args:
        rpc_url: JSON-RPC endpoint.
        deployment: The consortium's contracts.
        private_key: Key of the account that pays.
    """

    def __init__(self, rpc_url: str, deployment: Deployment, private_key: str) -> None:
        super().__init__(Rpc(rpc_url, deployment.chain_id), deployment.chain_id, private_key)
        self._deployment = deployment
        self.views = ContractReader(self._rpc, deployment.addresses)

    def send(self, call: chain.Call) -> str:
        """Send a contract call and return its transaction hash."""
        return str(self.transact(encode_call(self._deployment, call))["transactionHash"])

    def execute(self, file: GovernanceActionFile) -> str:
        """Execute a signed governance action at this account's expense; return the transaction hash.

        Raises:
            InvalidGovernanceActionError: Too few current council members have signed. Nothing is sent.
            ContractRevertError: The contract rejects the action.
        """
        members = self.views.read(tuple[str, ...], "Council", "members")
        threshold = self.views.read(int, "Council", "threshold")
        if (enough := with_quorum(file, CouncilState(members, threshold))) is None:
            raise InvalidGovernanceActionError(
                f"the action needs the signatures of {threshold} of {', '.join(members)}"
            )
        return self.send(chain.ExecuteAction(enough))

    def fund(self, task: int, amount: int) -> None:
        """Pay `amount` base units of the token into a task's reward pool."""
        self._pay_in(amount, encode_deployment_call(self._deployment, "Treasury", "fund", task, amount))

    def deposit(self, task: int, node: str) -> int:
        """Top up a node's collateral for a task, and return the amount paid."""
        missing = max(0, self._amount("collateral") - self._amount("collateralOf", task, node))
        if missing:
            self._pay_in(missing, encode_deployment_call(self._deployment, "Treasury", "deposit", task, node))
        return missing

    def settle(self, task: int, funders: Sequence[str]) -> Iterator[tuple[chain.TreasuryCall, str | None]]:
        """Send the treasury transactions that account for a task's closed rounds and pay out what is due.

        That covers rewards, refunds and collateral. Transactions are sent only as the iterator is consumed.

        Args:
            task: Task number.
            funders: Addresses to check for refunds.

        Yields:
            Each call, with its revert reason or None on success.
        """
        for call in self._owed(task, funders):
            try:
                self.send(call)
                yield call, None
            except chain.ContractRevertError as refusal:
                # One failed payment must not block the others.
                yield call, refusal.reason

    def _owed(self, task: int, funders: Sequence[str]) -> Iterator[chain.TreasuryCall]:
        yield from [chain.BookRound(task)] * (
            self.views.task(task).rounds_closed - self._amount("roundsBooked", task)
        )
        nodes = self.views.read(tuple[str, ...], "Registry", "nodes")
        groups = sorted({self.views.node(node).group for node in nodes})
        yield from (chain.Claim(task, group) for group in groups if self._amount("claimableOf", task, group))
        yield from (
            chain.Refund(task, funder) for funder in funders if self._amount("refundableOf", task, funder)
        )
        yield from (chain.Withdraw(task, node) for node in nodes if self._amount("collateralOf", task, node))

    def _amount(self, view: str, *arguments: object) -> int:
        return self.views.read(int, "Treasury", view, *arguments)

    def _pay_in(self, amount: int, payment: CallData) -> None:
        """Approve the treasury's ERC-20 allowance, then send the payment."""
        token = self.views.read(str, "Treasury", "token")
        allowed = ContractReader(self._rpc, {"TestToken": token}).read(
            int, "TestToken", "allowance", self.sender, payment.to
        )
        # Some tokens require an allowance to be reset to zero before it can be changed.
        for each in (0, amount) if allowed else (amount,):
            self.transact(CallData(token, encode_function("TestToken", "approve", payment.to, each)))
        self.transact(payment)
