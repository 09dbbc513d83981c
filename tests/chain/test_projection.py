"""The projection, built from events alone, agrees with the contracts' views."""

from collections.abc import Callable

from contracts.digests import ZERO_DIGEST
from contracts.protocol import governance_actions
from contracts.protocol.messages import OwnerChange, PayeeChange, Revocation, Rotation
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Fault
from orchestrator.chain import ports as chain
from orchestrator.chain.projection.rules import Ledger
from orchestrator.chain.projection.state import (
    CouncilState,
    GroupState,
    NodeState,
    ResultState,
    RoundState,
    TaskState,
)
from orchestrator.worker.reconciler.rules import plan_payments
from tests.chain.consortium import APPEAL_S, PAYER, ChainConsortium
from tests.chain.scripted_nodes import NO_EXPIRY_UNIX_S, RoundScript
from tests.support.lanes import send_call


def projected(consortium: ChainConsortium) -> Ledger:
    """Build the projection from all events since the deployment."""
    ledger, span = Ledger(), (consortium.deployment.block, consortium.reader.head().number)
    times = {block.number: block.timestamp_unix_s for block in consortium.reader.blocks(*span)}
    for indexed in consortium.reader.events(*span):
        ledger.apply(indexed, times[indexed.block_number])
    return ledger


def require_same(state: object, view: object, but: tuple[str, ...] = ()) -> None:
    """Assert that each field of a view equals the state's; None in the state is zero on chain."""
    for name, value in vars(view).items():
        if name not in but:
            ours = getattr(state, name)
            assert ours == value or (ours is None and value in (0, ZERO_DIGEST)), name


def require_equal(consortium: ChainConsortium) -> Ledger:
    """Compare the projection with the contracts' views."""
    ledger, read = projected(consortium), consortium.views.read
    council, task = ledger.get(CouncilState), ledger.get(TaskState, 1)
    assert council.members == read(tuple[str, ...], "Council", "members")
    assert council.threshold == read(int, "Council", "threshold")
    assert council.helper == read(str, "Registry", "helper")
    require_same(task, consortium.views.task(1), but=("stagnant_rounds",))
    for address in consortium.nodes:
        node = ledger.get(NodeState, address)
        require_same(node, consortium.views.node(address))
        assert node.tasks_nonce == read(int, "Tasks", "nonces", address)
        assert node.registry_nonce == read(int, "Registry", "nonces", address)
        group = ledger.get(GroupState, node.group)
        assert group.owner == read(str, "Registry", "ownerOf", node.group)
        assert group.payee == read(str, "Registry", "payeeOf", node.group)
        assert task.points.get(node.group, 0) == read(int, "Rounds", "pointsOf", 1, node.group)
        if task.terms.has_money:
            assert task.treasury.collateral[address] == read(int, "Treasury", "collateralOf", 1, address)
    for number in range(1, task.rounds_requested + 1):
        state, view = ledger.get(RoundState, 1, number), consortium.views.round(1, number)
        require_same(
            state, view, ("seed", "seed_block", "seals", "proposals", "votes", "attestations", "results")
        )
        for pair in zip((*state.proposals, *state.results), (*view.proposals, *view.results), strict=True):
            require_same(*pair)
        unopened = {node: state.seals[node] for node in state.missing(Phase.OPENING)}
        assert unopened == {each.node: each.seal for each in view.seals}
        scores = {each.node: each.scores_micronats or () for each in state.votes}
        assert scores == {each.node: each.scores_micronats for each in view.votes if each.committed}
        assert state.submitters(Phase.ATTESTING) == {each.node for each in view.attestations if each.attested}
    return ledger


def pay(consortium: ChainConsortium) -> None:
    """Send all payments that the reconciler plans; the contracts must accept each one."""
    now_unix_s = consortium.reader.head().timestamp_unix_s
    while due := list(plan_payments(projected(consortium).get(TaskState, 1), None, now_unix_s)):
        for send in due:
            send_call(consortium.lane, send.call)


def test_faults_points_and_money(make_consortium: Callable[..., ChainConsortium]) -> None:
    consortium = make_consortium(groups=(1, 2, 3, 4), collateral=10_000)
    consortium.create_task(pool=10**9, rounds=2, proposers=4)
    bad, hider, unopened, _ = consortium.nodes
    consortium.play_round(1, RoundScript(broken=[bad], hiding_voters=[hider], unopened=[unopened]))
    pay(consortium)
    consortium.execute_action(governance_actions.Waive(task=1, round=1, node=hider))
    ledger = require_equal(consortium)
    results = [ledger.get(ResultState, 1, 1, node) for node in (bad, hider, unopened)]
    assert [(each.fault, each.fine.amount, each.fine.is_waived) for each in results if each.fine] == [
        (Fault.BROKEN, 2_000, False),
        (Fault.UNREVEALED, 500, True),
        (Fault.SILENT, 100, False),
    ]

    consortium.play_round(1)
    consortium.execute_action(governance_actions.VoidRound(task=1, round=2))
    consortium.anvil.pass_time(APPEAL_S)
    pay(consortium)
    money = require_equal(consortium).get(TaskState, 1).treasury
    assert money.claimed
    assert sum(money.claimed.values()) + money.refunded == money.funded == 10**9
    assert consortium.views.read(int, "Treasury", "totalOwed") == 0


def test_pauses_members_and_keys(make_consortium: Callable[..., ChainConsortium]) -> None:
    consortium = make_consortium(groups=(1, 1, 2, 3))
    consortium.create_task()
    consortium.open_round(1)
    consortium.execute_action(governance_actions.Pause(task=1))
    node, other, *_ = consortium.nodes.values()
    header = {"node": node.address, "expiry_unix_s": NO_EXPIRY_UNIX_S}
    revocation = Revocation(**header, task=1, nonce=1)
    signature = revocation.sign(consortium.deployment.tasks_domain, node.key)
    send_call(consortium.lane, chain.RelayRevocation(revocation, signature))
    rotation = Rotation(**header, signer=other.address, nonce=1)
    signature = rotation.sign(consortium.deployment.registry_domain, node.account_key)
    send_call(consortium.lane, chain.RelayRotation(rotation, signature))
    consortium.send_as_owner("changePayee", PayeeChange, node.group, payee=PAYER)
    consortium.execute_action(governance_actions.Dismiss(node=node.address))
    assert require_equal(consortium).get(RoundState, 1, 1).phase is Phase.ABORTED

    consortium.execute_action(governance_actions.Admit(node=node.address, signer=other.address, group=1))
    consortium.send_as_owner("changeOwner", OwnerChange, node.group, owner=other.address)
    consortium.execute_action(governance_actions.Unpause(task=1))
    consortium.open_round(1)
    consortium.execute_action(governance_actions.Cancel(task=1))
    consortium.execute_action(governance_actions.NameHelper(helper=other.address))
    consortium.execute_action(governance_actions.SetMember(member=other.address, is_member=True, threshold=3))
    assert not require_equal(consortium).get(TaskState, 1).is_over
    consortium.close_phase(1)
    assert require_equal(consortium).get(TaskState, 1).is_over
