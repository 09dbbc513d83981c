"""An operator's decision holds, whenever the node's signature reaches the chain."""

import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from collegium.common.machine.api.store import ApiStore
from collegium.common.system.clock import Clock
from contracts.api.lifecycle import (
    Decision,
    HospitalReports,
    NetworkReports,
    Participation,
    TaskPart,
    Wait,
    WaitCause,
)
from contracts.digests import ZERO_DIGEST
from contracts.protocol.views import TaskView
from deploy.node.single_hospital import delegate_decisions
from tests.support.node_settings import set_settings
from tests.support.protocol_examples import TERMS
from tests.support.task_specs import task_spec
from tests.unit.tier_global.node.test_node_files import CONFIG
from tier_global.daemon import membership, task_starter, task_tracker
from tier_global.daemon.task_tracker import TaskTracker
from tier_global.errors import ChainUnavailableError, SetupError
from tier_global.node.config import NodeConfig
from tier_global.node.decisions import Decisions
from tier_global.node.hub_link import HubLogin

NETWORK = NetworkReports(sites=("a",), training_sites=("a",), min_sites=1, reports=HospitalReports())
VIEW = TaskView(TERMS, 1, 0, 0, 0, 0, 0, False, False, ZERO_DIGEST, ())


class Node:
    """A node's tracker, on a chain with one task and without a hub."""

    def __init__(self, folder: Path, **settings: object) -> None:
        self.config = NodeConfig.load(set_settings(folder / "node.toml", **CONFIG, **settings))
        self.config.state_folder.mkdir(exist_ok=True)
        self.decisions, self.signed = (
            Decisions(self.config.file),
            replace(VIEW, approved=(self.config.address,)),
        )
        self.chain, self.network = Mock(read=lambda *_: 1, clock_ahead_s=lambda: 0), NETWORK
        login = HubLogin(Mock(side_effect=SetupError("no hub")), Clock())
        self.tracker = TaskTracker(self.config, lambda: self.chain, login, lambda *_: self.network, Clock())

    def track(self, read_view: Callable[[int], TaskView]) -> str:
        self.chain.task = read_view
        self.tracker.run_once()
        return self.tracker.tasks[0].decision

    def follow(self, view: TaskView, decision: Decision, obstacle: WaitCause | None = None) -> str:
        """Return the network's decision once it has taken in this report of its hospital."""
        own = {TERMS.spec_digest: Participation(decision=decision, obstacle=obstacle, since_unix_s=1)}
        reports = HospitalReports(sites={"a": own}, connected=("a",))
        self.network = NETWORK.model_copy(update={"reports": reports})
        self.track(lambda _: view)
        return self.track(lambda _: view)


@pytest.fixture
def node(tmp_path: Path) -> Node:
    (node := Node(tmp_path)).decisions.write(1, "approved", TERMS.digest)
    return node


def test_a_signature_just_after_the_chain_was_read_is_no_refusal(node: Node) -> None:
    assert node.track(lambda _: node.decisions.mark_signed(1) or VIEW) == "approved"
    assert node.track(Mock(side_effect=ChainUnavailableError("down"))) == "approved"
    assert node.track(lambda _: node.signed) == "ready"
    assert node.track(lambda _: VIEW) == "refused"


def test_without_an_event_the_chain_is_read_only_after_a_failure_or_a_minute(tmp_path: Path) -> None:
    config, clock = Node(tmp_path).config, Mock(monotonic_s=lambda: 0, now_unix_s=lambda: 0)
    chain, offer = Mock(read=Mock(return_value=0), clock_ahead_s=lambda: -7200), Mock(return_value=NETWORK)
    login = Mock(connect=lambda: Mock(task_templates=list))
    tracker = TaskTracker(config, lambda: chain, login, offer, clock)

    def count_reads(*, has_changed: bool = False) -> int:
        chain.read.reset_mock()
        tracker.run_once(has_changed=has_changed)
        return chain.read.call_count

    assert [count_reads(), count_reads(), count_reads(has_changed=True)] == [1, 0, 1]
    assert offer.call_count == 3, "the hospitals are asked every time"
    assert offer.call_args.args[-1] == 7200, "and get the chain's time"
    clock.monotonic_s, chain.read.side_effect = lambda: 60, [ChainUnavailableError("down"), 0]
    assert [count_reads(), count_reads(), count_reads()] == [1, 1, 0]


def test_an_offer_names_the_hub_and_the_networks_also_while_the_hub_is_down(node, tmp_path):
    parts = [TaskPart(name=name, state="offered", since_unix_s=1) for name in ("east", "west")]
    hub = Mock(task_templates=list, lifecycle=lambda _: Mock(waits=(), parts=parts))
    login = Mock(connect=lambda: hub)
    node.tracker = TaskTracker(node.config, lambda: node.chain, login, lambda *_: NETWORK, Clock())
    node.tracker._specs[TERMS.spec_digest] = task_spec()
    node.track(lambda _: VIEW)
    (restarted := Node(tmp_path)).track(lambda _: VIEW)
    origin = restarted.tracker.tasks[0].offer.origin
    assert (origin, origin.networks) == (node.tracker.tasks[0].offer.origin, ("east", "west"))
    assert f"//{origin.hub}" in node.config.hub_url


def test_a_hospital_is_named_only_after_it_has_agreed_and_until_it_withdraws(
    node: Node, tmp_path: Path
) -> None:
    def hear(node: Node, **said: bool) -> frozenset[str]:
        node.network = NETWORK.model_copy(update={"reports": HospitalReports(shares_status=said)})
        node.track(lambda _: VIEW)
        return node.tracker.named_sites

    assert [hear(node), hear(node, a=True, stranger=True)] == [set(), {"a"}]
    restarted = Node(tmp_path)
    assert [hear(restarted), hear(restarted, a=False), hear(restarted)] == [{"a"}, set(), set()]


def test_a_site_that_only_validates_is_not_reported_as_ready_for_rounds(node: Node) -> None:
    own = {TERMS.spec_digest: Participation(decision="ready", since_unix_s=1)}
    reports = HospitalReports(sites={"a": own, "b": own}, connected=("a", "b"))
    node.network = NETWORK.model_copy(update={"sites": ("a", "b"), "reports": reports})
    node.track(lambda _: node.signed)
    hospitals = node.tracker.tasks[0].to_report().hospitals
    assert [each.obstacle for each in hospitals.values()] == [None, "statistics_only"]


def test_an_old_view_does_not_use_up_a_new_approval(node: Node) -> None:
    node.decisions.delete(1)
    node.track(lambda _: node.signed)
    node.decisions.write(1, "approved", TERMS.digest)
    node.track(Mock(side_effect=ChainUnavailableError("down")))
    assert node.track(lambda _: VIEW) == "approved"


@pytest.mark.parametrize("is_refused", [False, True])
def test_an_approval_that_the_hub_relays_after_a_refusal_is_revoked(
    node: Node, is_refused: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if is_refused:
        node.decisions.write(1, "refused")
    node.track(lambda _: node.signed)
    member = Mock(address=node.config.address, chain=node.chain)
    monkeypatch.setattr(task_starter, "Member", lambda *_: member)
    monkeypatch.setattr(task_starter, "connect_hub", Mock())
    starter = task_starter.TaskStarter(lambda: node.config, Mock(), lambda _, work: work(), Clock())
    starter.run_once(node.tracker)
    assert member.revoke.called == is_refused


def test_a_finished_task_waits_for_the_hospitals_that_lack_its_model(node: Node) -> None:
    decisions = {"has": "ready", "lacks": "ready", "refuses": "refused", "silent": "offered"}
    sites = {
        name: {TERMS.spec_digest: Participation(decision=each, since_unix_s=1)}
        for name, each in decisions.items()
    }
    node.network = NETWORK.model_copy(update={"sites": tuple(sites), "reports": HospitalReports(sites=sites)})
    ended = replace(node.signed, ended_unix_s=9, parent_digest="trained")
    (file := node.config.state_folder / "validations/1/trained.delivered").parent.mkdir(parents=True)
    file.write_text('["has"]')
    node.track(lambda _: ended)
    (task,) = node.tracker.tasks
    expected = Wait(party="hospital", name="lacks", cause="undelivered", since_unix_s=9)
    undelivered, outage = task.to_report().waits
    assert (undelivered, outage.party) == (expected, "hub")
    assert task.offer.waits == (undelivered, outage)
    assert node.tracker.awaits_delivery(1)

    node.network = node.network.model_copy(update={"reports": None})
    node.track(lambda _: ended)
    *earlier, latest = node.tracker.tasks[0].offer.waits
    assert (earlier, latest.cause) == ([undelivered, outage], "server_unreachable")

    restarted = Node(node.config.file.parent)
    restarted.track(Mock(side_effect=ChainUnavailableError("down")))
    assert [each.party for each in restarted.tracker.tasks[0].offer.waits] == ["hospital", "chain"]

    file.write_text('["has", "lacks"]')
    node.track(lambda _: ended)
    (task,) = node.tracker.tasks
    assert (task.offer.waits, task.hospitals["lacks"].obstacle) == ((), None)
    assert not node.tracker.awaits_delivery(1)


def test_the_hospitals_learn_of_the_operators_refusal_while_the_task_is_open(node: Node) -> None:
    node.decisions.write(1, "refused")
    node.track(lambda _: VIEW)
    assert [(each.party, each.cause) for each in node.tracker.tasks[0].offer.waits] == [
        ("network", "refused")
    ]
    node.track(lambda _: replace(VIEW, ended_unix_s=9))
    assert node.tracker.tasks[0].offer.waits == ()


def test_leaving_ends_an_approval_that_is_not_signed_yet(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    node.track(lambda _: VIEW)
    monkeypatch.setattr(membership, "connect_chain", lambda _: node.chain)
    membership.Member(node.config, Mock()).leave()
    assert node.track(lambda _: VIEW) == "refused"


def test_a_backups_decisions_cause_no_signature(node: Node) -> None:
    node.decisions.expire()
    assert node.track(lambda _: VIEW) == "offered"
    node.decisions.write(1, "refused")
    node.decisions.expire()
    assert node.track(lambda _: VIEW) == "refused"
    node.track(lambda _: node.signed)
    assert not node.tracker.must_revoke(node.tracker.tasks[0])


def connect_hub(node: Node, monkeypatch: pytest.MonkeyPatch, **own: object) -> Mock:
    """Give the node a hub that shows this as its network's part in every task."""
    part = Mock(node=node.config.address, **{"reason": None} | own)
    part.name = "aurora"
    hub = Mock(lifecycle=lambda _: Mock(waits=(), parts=[part]), task_templates=list)
    monkeypatch.setattr(HubLogin, "connect", lambda _: hub)
    monkeypatch.setattr(task_tracker, "download", Mock(side_effect=SetupError("no such file")))
    return hub


@pytest.mark.parametrize(("after_s", "decision"), [(-5, "approved"), (5, "refused")])
def test_declining_in_the_dashboard_counts_unless_the_approval_is_newer(
    node: Node, after_s: int, decision: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    approved_unix_s = node.decisions.read(1).since_unix_s
    connect_hub(node, monkeypatch, reason="no", since_unix_s=approved_unix_s + after_s)
    monkeypatch.setattr(time, "time", lambda: approved_unix_s + 10)
    node.track(lambda _: VIEW)
    assert node.track(lambda _: VIEW) == decision
    if decision == "refused":
        with node.decisions.suspend(1):
            node.track(lambda _: VIEW)
        assert node.decisions.read(1) is None, "the operator is signing after all"
        assert node.track(lambda _: node.signed) == "ready"
        assert not node.tracker.must_revoke(node.tracker.tasks[0])


def test_a_broken_spec_shows_only_on_its_own_task(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    hub, spec = connect_hub(node, monkeypatch), task_spec()
    hub.task_templates = lambda: [Mock(task_template=spec.digest), Mock(asks_for_counts=False)]
    hub.template_spec = lambda _: spec.canonical_bytes()
    node.track(lambda _: VIEW)
    assert ["hub" in {wait.party for wait in each.own_waits} for each in node.tracker.tasks] == [True, False]
    node.decisions.write(spec.digest, "refused")
    node.track(lambda _: VIEW)
    assert (node.tracker.tasks[1].decision, node.tracker.tasks[1].offer.is_over) == ("refused", True)


def test_a_failed_signature_keeps_the_stored_approval(node: Node) -> None:
    with pytest.raises(SetupError), node.decisions.suspend(1):
        raise SetupError("no hub")
    assert node.decisions.is_approved(1, TERMS.digest)


def test_a_single_hospital_decides_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    delegate_decisions(Node(tmp_path).config.file)
    node = Node(tmp_path)
    assert [each.outcome for each in ApiStore(node.config.file).list_events(None, 9).items] == [
        "started",
        "done",
    ]
    assert node.follow(VIEW, "offered", "decision") == "offered"
    offer = node.tracker.tasks[0].offer
    assert (offer.terms, [each.party for each in offer.waits if each.cause == "decision"]) == (
        TERMS,
        ["hospital"],
    )
    assert node.follow(VIEW, "approved", "statistics_only") == "offered"
    assert node.follow(VIEW, "ready") == "approved"
    assert node.decisions.is_approved(1, TERMS.digest)

    member = Mock(address=node.config.address, chain=node.chain)
    monkeypatch.setattr(task_starter, "Member", lambda *_: member)
    monkeypatch.setattr(task_starter, "connect_hub", Mock())
    starter = task_starter.TaskStarter(lambda: node.config, Mock(), lambda _, work: work(), Clock())
    for decision in ("ready", "refused"):
        node.follow(node.signed, decision)
        starter.run_once(node.tracker)
        assert member.revoke.called == (decision == "refused")
    assert [node.follow(VIEW, each) for each in ("refused", "ready")] == ["offered", "approved"]


def test_a_followed_approval_ends_with_its_reason_but_an_operators_does_not(tmp_path: Path) -> None:
    node = Node(tmp_path, follows_hospitals=True)
    assert node.follow(VIEW, "ready") == "approved"
    assert node.follow(VIEW, "ready", "not_connected") == "approved"
    assert node.follow(VIEW, "approved", "statistics_only") == "offered"
    assert node.follow(VIEW, "ready") == "approved"
    set_settings(node.config.file, follows_hospitals=False)
    node = Node(tmp_path)
    assert node.follow(VIEW, "ready") == "offered"
    node.decisions.write(1, "approved", TERMS.digest)
    assert node.follow(VIEW, "refused") == "approved"


@pytest.mark.parametrize("case", ["not delegated", "paid", "repeated", "refused", "revoked"])
def test_some_decisions_stay_with_the_operator(case: str, tmp_path: Path) -> None:
    delegate_decisions(Node(tmp_path, follows_hospitals=case != "not delegated").config.file)
    node, gate = Node(tmp_path), "0x" + ("11" if case == "paid" else "00") * 20
    if case in ("refused", "revoked"):
        node.decisions.write(1, "refused" if case == "refused" else "done")
    node.chain.read = lambda *_: 2 if case == "repeated" else 1
    view = replace(VIEW, terms=TERMS.model_copy(update={"gate": gate}))
    assert node.follow(view, "ready") == ("refused" if case in ("refused", "revoked") else "offered")


@pytest.mark.parametrize(("version", "expected"), [(2, "offered"), (3, "approved"), (4, "approved")])
def test_an_approval_from_before_the_upgrade_signs_no_new_terms(
    version: int, expected: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec, node = task_spec(schema=f"collegium.task/{version}"), Node(tmp_path, follows_hospitals=True)
    view = replace(VIEW, terms=TERMS.model_copy(update={"spec_digest": spec.digest}))
    own = {spec.digest: Participation(decision="ready", since_unix_s=1)}
    reports = HospitalReports(sites={"a": own}, connected=("a",))
    node.network = NETWORK.model_copy(update={"reports": reports})
    # The hub may withhold the spec at first.
    for _ in range(2):
        node.track(lambda _: view)
        assert not node.tracker.tasks[0].is_due
    monkeypatch.setattr(TaskTracker, "_download", lambda *_, **__: spec.canonical_bytes())
    node.track(lambda _: view)
    assert node.decisions.is_approved(1, view.terms.digest) == (expected == "approved")
    assert node.track(lambda _: view) == expected


@pytest.mark.parametrize("was_approved", [False, True])
def test_a_second_hospital_returns_the_decision_to_the_operator(was_approved: bool, tmp_path: Path) -> None:
    node = Node(tmp_path, follows_hospitals=True)
    node.follow(VIEW, "ready" if was_approved else "offered")
    own = {TERMS.spec_digest: Participation(decision="ready", since_unix_s=1)}
    reports = HospitalReports(sites={"b": own}, connected=("b",))
    node.network = NetworkReports(sites=("a", "b"), training_sites=("a", "b"), min_sites=1, reports=reports)
    node.track(lambda _: VIEW)
    assert was_approved or node.decisions.read(1) is None
    node.track(lambda _: VIEW)
    assert (node.track(lambda _: VIEW), node.tracker.tasks[0].offer.terms) == ("offered", None)
    node.follow(VIEW, "ready")
    assert node.follow(VIEW, "ready") == "approved", "the network has one hospital again"
