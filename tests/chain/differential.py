"""Sends every call to both the EVM contracts and the Python reference, and asserts that they agree."""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import lru_cache

from eth_utils.crypto import keccak
from pydantic.alias_generators import to_snake

from contracts.digests import format_digest
from contracts.protocol import views
from contracts.protocol.abi import ContractName
from contracts.protocol.events import ContractEvent, RelaySkipped
from contracts.protocol.governance_actions import GovernanceAction, GovernanceActionFile
from contracts.protocol.settlement import sort_addresses
from tests.chain.evm import FUNDERS, EvmChain, RevertError, error_selectors
from tests.chain.reference import Reference, Task

# Most view calls repeat with the same arguments and results.
_calldata = lru_cache(maxsize=1024)(views.calldata)
_decoded = lru_cache(maxsize=1024)(views.decode_result)


class DifferentialHarness:
    """Both implementations. ``reached`` counts the events and errors seen; calls return success."""

    def __init__(self, members: Sequence[str], threshold: int, collateral: int) -> None:
        self.chain = EvmChain(members, threshold, collateral)
        self.reference = Reference(self.chain, members, threshold, collateral)
        self.reached: Counter[str] = Counter()
        self._addresses = self.chain.deployment.addresses | {"TestToken": self.chain.token}

    def send(
        self, contract: ContractName, function: str, *arguments: object, sender: str = FUNDERS[0]
    ) -> bool:
        data, method = (
            views.calldata(contract, function, *arguments),
            getattr(self.reference, to_snake(function)),
        )
        return self._compare(contract, data, lambda: method(*arguments), sender)

    def execute(
        self, action: GovernanceAction, signers: tuple[str, ...], signatures: tuple[str, ...]
    ) -> bool:
        signed = (action.target, action.call.calldata, action.salt, action.expiry_unix_s)
        data = views.calldata("Council", "execute", *signed, signers, signatures)
        if signers == sort_addresses(set(signers)):
            assert (
                GovernanceActionFile.model_construct(
                    action=action, signatures=dict(zip(signers, signatures, strict=True))
                ).calldata
                == data
            )
        return self._compare("Council", data, lambda: self.reference.execute(action, signers, signatures))

    def relay(self, calls: Sequence[tuple[object, ...]]) -> None:
        """Relay a batch; each call is a function name followed by its arguments."""
        items = [views.calldata("Rounds", *call) for call in calls]

        def one_by_one() -> None:
            for index, (function, *arguments) in enumerate(calls):
                try:
                    getattr(self.reference, function)(*arguments)
                except RevertError as error:
                    skipped = RelaySkipped(
                        index, format_digest(keccak(items[index])), error_selectors()[str(error)]
                    )
                    self.reference.events.append(skipped)

        self._compare("Rounds", views.calldata("Rounds", "relay", items), one_by_one)

    def assert_reverts(self, contract: ContractName, data: bytes, error: str) -> None:
        """Assert that a call which is invalid in every state reverts with ``error``."""
        assert _outcome(lambda: self.chain.send(self._addresses[contract], data, FUNDERS[0])) == error
        self.reached[error] += 1

    def _compare(
        self, contract: ContractName, data: bytes, in_python: Callable[[], None], sender: str = FUNDERS[0]
    ) -> bool:
        self.reference.sender, self.reference.events = sender, []
        expected = _outcome(in_python) or self.reference.events
        actual = _outcome(lambda: self.chain.send(self._addresses[contract], data, sender))
        assert actual == expected, f"{contract} gave {actual}, the reference {expected}"
        self.reached.update([actual] if isinstance(actual, str) else [type(each).__name__ for each in actual])
        return not isinstance(actual, str)

    def compare_task(self, task: Task) -> None:
        self._assert_view(task.view(), "Lens", "taskOf", task.number)
        self._assert_view(task.latest.view(), "Lens", "roundOf", *task.place)
        self._assert_view(self.reference.next_seats(task), "Lens", "seatsOf", task.number)
        self._assert_view(self.reference.is_due(task.latest), "Rounds", "isDue", task.number)
        self._assert_view(task.earned, "Rounds", "earnedOf", task.number)
        self._assert_view(self.reference.total_owed(), "Treasury", "totalOwed")

    def compare_everything(self) -> None:
        reference, at = self.reference, self.chain.deployment
        self._assert_view(reference.members, "Council", "members")
        self._assert_view(reference.threshold, "Council", "threshold")
        self._assert_view(reference.helper, "Registry", "helper")
        self._assert_view(tuple(reference.nodes), "Registry", "nodes")
        for node, view in reference.nodes.items():
            self._assert_view(view, "Registry", "nodeOf", node)
            self._assert_view(reference.owners[view.group], "Registry", "ownerOf", view.group)
            self._assert_view(reference.payees[view.group], "Registry", "payeeOf", view.group)
            self._assert_view(reference.is_pay_held(view.group), "Registry", "isPayHeld", view.group)
            self._assert_view(reference.nonces[at.registry_domain, node], "Registry", "nonces", node)
            self._assert_view(reference.nonces[at.tasks_domain, node], "Tasks", "nonces", node)
        for account, amount in reference.tokens.items():
            self._assert_view(amount, "TestToken", "balanceOf", account)
        for number, task in reference.tasks.items():
            self.compare_task(task)
            self._assert_view(task.funded.total(), "Treasury", "fundedOf", number)
            self._assert_view(task.booked, "Treasury", "roundsBooked", number)
            for round_number, state in enumerate(task.rounds, 1):
                self._assert_view(state.view(), "Lens", "roundOf", number, round_number)
            for node, view in reference.nodes.items():
                self._assert_view(task.held[node], "Treasury", "collateralOf", number, node)
                self._assert_view(task.get_points(view.group), "Rounds", "pointsOf", number, view.group)
                self._assert_view(
                    reference.claimable(task, view.group), "Treasury", "claimableOf", number, view.group
                )
            for funder in FUNDERS:
                self._assert_view(
                    reference.refundable(task, funder), "Treasury", "refundableOf", number, funder
                )

    def _assert_view(
        self, expected: object, contract: ContractName, function: str, *arguments: object
    ) -> None:
        response = self.chain.call(self._addresses[contract], _calldata(contract, function, *arguments))
        kind = tuple[str, ...] if isinstance(expected, tuple) else type(expected)
        actual = _decoded(kind, contract, function, response)
        assert actual == expected, f"{function}{arguments} shows {actual}, the reference {expected}"


def _outcome(call: Callable[[], list[ContractEvent] | None]) -> list[ContractEvent] | str | None:
    try:
        return call()
    except RevertError as error:
        return str(error)
