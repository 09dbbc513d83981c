"""What anybody with gas can do straight on the chain, with no hub: execute an order, pay in, pay out."""

from collections.abc import Iterator, Sequence

from collegium.chain.bindings import ContractReader, encode_function
from collegium.chain.client import Rpc
from collegium.chain.sender import TransactionSender
from collegium.chain.transactions import CallData
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import GovernanceActionFile, InvalidGovernanceActionError
from orchestrator.chain import ports as chain
from orchestrator.chain.calls import encode_call, encode_deployment_call
from orchestrator.chain.projection.state import CouncilState
from orchestrator.governance.council.rules import with_quorum


class Payer(TransactionSender):
    """Every method waits for its transactions, and may raise ChainError, ContractRevertError and InvalidViewError."""

    def __init__(self, rpc_url: str, deployment: Deployment, private_key: str) -> None:
        super().__init__(Rpc(rpc_url, deployment.chain_id), deployment.chain_id, private_key)
        self._deployment = deployment
        self.views = ContractReader(self._rpc, deployment.addresses)

    def send(self, call: chain.Call) -> str:
        """Make a call; its transaction's hash."""
        return str(self.transact(encode_call(self._deployment, call))["transactionHash"])

    def execute(self, file: GovernanceActionFile) -> str:
        """Send an order with signatures of those who are members now. Raises InvalidGovernanceActionError: too few."""
        members = self.views.read(tuple[str, ...], "Council", "members")
        threshold = self.views.read(int, "Council", "threshold")
        if (enough := with_quorum(file, CouncilState(members, threshold))) is None:
            raise InvalidGovernanceActionError(
                f"the order needs the signatures of {threshold} of {', '.join(members)}"
            )
        return self.send(chain.ExecuteAction(enough))

    def fund(self, task: int, amount: int) -> None:
        """Pay into a task's pool."""
        self._pay_in(amount, encode_deployment_call(self._deployment, "Treasury", "fund", task, amount))

    def deposit(self, task: int, node: str) -> int:
        """Fill a node's collateral up; what was missing."""
        missing = max(0, self._amount("collateral") - self._amount("collateralOf", task, node))
        if missing:
            self._pay_in(missing, encode_deployment_call(self._deployment, "Treasury", "deposit", task, node))
        return missing

    def settle(self, task: int, funders: Sequence[str]) -> Iterator[tuple[chain.TreasuryCall, str | None]]:
        """Book a task's rounds and pay out what is due; each call, and why it was refused if it was."""
        for call in self._owed(task, funders):
            try:
                self.send(call)
                yield call, None
            except chain.ContractRevertError as refusal:
                # Nobody's payment waits for another's.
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
        """Let the treasury take the amount, and have it do so. The test token's ABI is any ERC-20's."""
        token = self.views.read(str, "Treasury", "token")
        allowed = ContractReader(self._rpc, {"TestToken": token}).read(
            int, "TestToken", "allowance", self.sender, payment.to
        )
        # Some tokens change an allowance only from zero.
        for each in (0, amount) if allowed else (amount,):
            self.transact(CallData(token, encode_function("TestToken", "approve", payment.to, each)))
        self.transact(payment)
