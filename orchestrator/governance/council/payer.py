"""Transactions that any funded account can send without the hub: actions, deposits and payouts."""

from collections.abc import Iterator, Sequence

from collegium.common.chain.bindings import ContractReader, LogDecoder, encode_function, encode_topics
from collegium.common.chain.client import Rpc
from collegium.common.chain.logs import iter_log_ranges
from collegium.common.chain.sender import TransactionSender
from collegium.common.chain.transactions import CallData
from contracts.protocol.deployment import Deployment
from contracts.protocol.events import Funded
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

    def fund(self, task: int, total: int) -> int:
        """Top up this account's part of a task's reward pool to `total`, and return the amount paid."""
        if self._deployment.treasury is None:
            raise chain.ContractRevertError("this deployment has no Treasury")
        while (missing := total - self._sum_contributions(task)) > 0:
            payment = encode_deployment_call(self._deployment, "Treasury", "fund", task, missing)
            self._allow(missing, payment)
            # Only now are the account's earlier transactions mined, such as that of an interrupted run.
            if total - self._sum_contributions(task) == missing:
                self.transact(payment)
                return missing
        return 0

    def deposit(self, task: int, node: str) -> int:
        """Top up a node's collateral for a task, and return the amount paid."""
        missing = max(0, self._amount("collateral") - self._amount("collateralOf", task, node))
        if missing:
            payment = encode_deployment_call(self._deployment, "Treasury", "deposit", task, node)
            self._allow(missing, payment)
            self.transact(payment)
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

    def _sum_contributions(self, task: int) -> int:
        """Return what this account has paid into a task's pool. Only the logs show that."""
        if not (pool := self._amount("fundedOf", task)):
            return 0
        at, decoder = self._deployment, LogDecoder(self._deployment.addresses)
        blocks = range(self._rpc.request_int("eth_blockNumber"), at.block - 1, -1)
        topics, own = encode_topics("Treasury", "Funded", task=task), 0
        for _, logs in iter_log_ranges(self._rpc, [at.addresses["Treasury"]], topics, blocks):
            for event in map(decoder.decode, logs):
                if isinstance(event, Funded):
                    pool -= event.amount
                    own += event.amount if event.funder == self.sender else 0
            if not pool:
                return own
        raise chain.ChainError(f"the RPC endpoint's logs do not add up to the pool of task {task}; try again")

    def _allow(self, amount: int, payment: CallData) -> None:
        """Approve the treasury's ERC-20 allowance for a payment."""
        token = self.views.read(str, "Treasury", "token")
        allowed = ContractReader(self._rpc, {"TestToken": token}).read(
            int, "TestToken", "allowance", self.sender, payment.to
        )
        # Some tokens require an allowance to be reset to zero before it can be changed.
        for each in (0, amount) if allowed else (amount,):
            self.transact(CallData(token, encode_function("TestToken", "approve", payment.to, each)))
