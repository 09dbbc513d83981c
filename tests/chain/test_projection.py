"""The projection, built from events alone, agrees with the contracts' views."""

from collections.abc import Callable

from contracts.digests import ZERO_DIGEST
from contracts.protocol import governance_actions
from contracts.protocol.messages import BROKEN_SCORE, OwnerChange, PayeeChange, Revocation, Rotation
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
from tests.chain.world import NO_EXPIRY_UNIX_S, Script, World


def projected(world: World) -> Ledger:
    """Build the projection from all events since the deployment."""
    ledger, span = Ledger(), (world.deployment.block, world.reader.head().number)
    times = {block.number: block.timestamp_unix_s for block in world.reader.blocks(*span)}
    for indexed in world.reader.events(*span):
        ledger.apply(indexed, times[indexed.block_number])
    return ledger


def require_same(state: object, view: object, but: tuple[str, ...] = ()) -> None:
    """Assert that each field of a view equals the state's; None in the state is zero on chain."""
    for name, value in vars(view).items():
        if name not in but:
            ours = getattr(state, name)
            assert ours == value or (ours is None and value in (0, ZERO_DIGEST)), name


def require_equal(world: World) -> Ledger:
    """Compare the projection with the contracts' views."""
    ledger, read = projected(world), world.views.read
    council, task = ledger.get(CouncilState), ledger.get(TaskState, 1)
    assert council.members == read(tuple[str, ...], "Council", "members")
    assert council.threshold == read(int, "Council", "threshold")
    assert council.helper == read(str, "Registry", "helper")
    require_same(task, world.views.task(1), but=("stagnant_rounds",))
    for address in world.nodes:
        node = ledger.get(NodeState, address)
        require_same(node, world.views.node(address))
        assert node.tasks_nonce == read(int, "Tasks", "nonces", address)
        assert node.registry_nonce == read(int, "Registry", "nonces", address)
        group = ledger.get(GroupState, node.group)
        assert group.owner == read(str, "Registry", "ownerOf", node.group)
        assert group.payee == read(str, "Registry", "payeeOf", node.group)
        assert task.points.get(node.group, 0) == read(int, "Rounds", "pointsOf", 1, node.group)
        if task.terms.has_money:
            assert task.treasury.collateral[address] == read(int, "Treasury", "collateralOf", 1, address)
    for number in range(1, task.rounds_requested + 1):
        state, view = ledger.get(RoundState, 1, number), world.views.round(1, number)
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


def pay(world: World) -> None:
    """Send all payments that the reconciler plans; the contracts must accept each one."""
    now_unix_s = world.reader.head().timestamp_unix_s
    while due := list(plan_payments(projected(world).get(TaskState, 1), None, now_unix_s)):
        for send in due:
            world.send(send.call)


def test_faults_points_and_money(make_world: Callable[..., World]) -> None:
    world = make_world(collateral=10_000)
    world.create_task(pool=10**9, rounds=2, proposers=4)
    bad, hider, unopened, _ = world.nodes
    broken = {(voter, bad): BROKEN_SCORE for voter in world.nodes}
    world.play_round(
        1, Script(scores=broken, hiding_voters=frozenset([hider]), unopened=frozenset([unopened]))
    )
    pay(world)
    world.execute_action(governance_actions.Waive(task=1, round=1, node=hider))
    ledger = require_equal(world)
    results = [ledger.get(ResultState, 1, 1, node) for node in (bad, hider, unopened)]
    assert [(each.fault, each.fine.amount, each.fine.is_waived) for each in results if each.fine] == [
        (Fault.BROKEN, 2_000, False),
        (Fault.UNREVEALED, 500, True),
        (Fault.SILENT, 100, False),
    ]

    world.play_round(1)
    world.execute_action(governance_actions.VoidRound(task=1, round=2))
    world.anvil.pass_time(1_000)
    pay(world)
    money = require_equal(world).get(TaskState, 1).treasury
    assert money.claimed
    assert sum(money.claimed.values()) + money.refunded == money.funded == 10**9
    assert world.views.read(int, "Treasury", "totalOwed") == 0


def test_pauses_members_and_keys(make_world: Callable[..., World]) -> None:
    world = make_world(groups=(1, 1, 2, 3))
    world.create_task()
    world.open_round(1)
    world.execute_action(governance_actions.Pause(task=1))
    node, other, *_ = world.nodes.values()
    header = {"node": node.address, "expiry_unix_s": NO_EXPIRY_UNIX_S}
    revocation = Revocation(**header, task=1, nonce=1)
    world.send(chain.RelayRevocation(revocation, revocation.sign(world.deployment.tasks_domain, node.key)))
    rotation = Rotation(**header, signer=other.address, nonce=1)
    world.send(chain.RelayRotation(rotation, rotation.sign(world.deployment.registry_domain, node.key)))
    world.send_as_owner(node, "changePayee", PayeeChange, payee=world.payer.sender)
    world.execute_action(governance_actions.Dismiss(node=node.address))
    assert require_equal(world).get(RoundState, 1, 1).phase is Phase.ABORTED

    world.execute_action(governance_actions.Admit(node=node.address, signer=other.address, group=1))
    world.send_as_owner(node, "changeOwner", OwnerChange, owner=other.address)
    world.execute_action(governance_actions.Unpause(task=1))
    world.open_round(1)
    world.execute_action(governance_actions.Cancel(task=1))
    world.execute_action(governance_actions.NameHelper(helper=other.address))
    world.execute_action(governance_actions.SetMember(member=other.address, is_member=True, threshold=3))
    assert not require_equal(world).get(TaskState, 1).is_over
    world.close_phase(1)
    assert require_equal(world).get(TaskState, 1).is_over
