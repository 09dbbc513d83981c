"""For whom a task waits within a network, and when its node signs."""

from dataclasses import replace

import pytest

from contracts.api.lifecycle import Decision, HospitalReports, NetworkReports, Offer, Participation, Wait
from contracts.digests import ZERO_DIGEST
from contracts.protocol.views import TaskView
from tests.support.protocol_examples import TERMS
from tier_global.node.decisions import OperatorDecision
from tier_global.node.lifecycle import TrackedTask, assess_network, describe_task, merge_reports, merge_waits

TIMEOUT_S = 1000
PARTS = {
    "ready": ("ready", None),
    "failed": ("ready", "failed"),
    "off": ("ready", "not_connected"),
    "offered": ("offered", "decision"),
    "never joined": ("offered", "not_connected"),
    "refused": ("refused", None),
    "paused": ("approved", "paused"),
    "evasive": ("approved", "working"),
    "validates": ("approved", "statistics_only"),
}
REFUSALS = {"a": "refused", "b": "refused"}
NETWORK = NetworkReports(sites=("a", "b"), training_sites=("a", "b"), min_sites=1, reports=HospitalReports())


def make_task(decision: Decision, **parts: str) -> TrackedTask:
    hospitals = {
        name: Participation(decision=PARTS[each][0], obstacle=PARTS[each][1], since_unix_s=7)
        for name, each in parts.items()
    }
    offer = Offer(spec_digest=ZERO_DIGEST, task=1)
    return TrackedTask(offer=offer, decision=decision, since_unix_s=0, hospitals=hospitals)


@pytest.mark.parametrize(
    ("decision", "a", "b", "min_sites", "is_due", "waits"),
    [
        ("offered", "ready", "ready", 1, False, {"north": "decision"}),
        ("approved", "ready", "ready", 1, True, {}),
        ("approved", "ready", "offered", 1, False, {"b": "decision"}),
        ("approved", "ready", "paused", 1, False, {"b": "paused"}),
        ("approved", "ready", "evasive", 1, False, {"b": "decision"}),
        ("approved", "ready", "refused", 1, True, {}),
        ("approved", "ready", "validates", 1, True, {}),
        ("approved", "ready", "off", 1, True, {}),
        ("approved", "ready", "off", 2, False, {"b": "not_connected"}),
        ("approved", "ready", "refused", 2, False, {"north": "hospitals_refused", "b": "refused"}),
        ("offered", "refused", "refused", 1, False, {"north": "hospitals_refused", **REFUSALS}),
        ("approved", "ready", "validates", 2, False, {"north": "too_few_hospitals"}),
        ("approved", "failed", "refused", 1, True, {"a": "failed"}),
        ("ready", "ready", "offered", 1, False, {}),
        ("ready", "ready", "paused", 1, False, {}),
        (
            "ready",
            "off",
            "paused",
            1,
            False,
            {"north": "too_few_hospitals", "a": "not_connected", "b": "paused"},
        ),
    ],
)
def test_waits_and_signing(
    decision: Decision, a: str, b: str, min_sites: int, is_due: bool, waits: dict[str, str]
) -> None:
    task = assess_network(make_task(decision, a=a, b=b), NETWORK, "north", min_sites, TIMEOUT_S, 10)
    assert (task.is_due, {each.name: each.cause for each in task.own_waits}) == (is_due, waits)


@pytest.mark.parametrize(("a", "is_due"), [("ready", True), ("offered", False)])
def test_a_silent_hospital_holds_the_others_only_until_the_timeout(a: str, is_due: bool) -> None:
    task = make_task("approved", a=a, b="offered")
    assert assess_network(task, NETWORK, "north", 1, TIMEOUT_S, TIMEOUT_S).is_due == is_due


@pytest.mark.parametrize(("b", "is_due"), [("paused", True), ("never joined", True), ("offered", False)])
def test_a_hospital_that_is_away_delays_the_signature_by_under_a_minute(b: str, is_due: bool) -> None:
    task = make_task("approved", a="ready", b=b)
    assert assess_network(task, NETWORK, "north", 1, TIMEOUT_S, 50).is_due == is_due


@pytest.mark.parametrize(("now_unix_s", "is_due"), [(10, False), (TIMEOUT_S, True)])
def test_the_only_count_waits_for_a_hospital_that_is_off(now_unix_s: int, is_due: bool) -> None:
    template = make_task("approved", a="ready", b="off")
    template.offer = Offer(spec_digest=ZERO_DIGEST, task=None)
    found = assess_network(template, NETWORK, "north", 1, TIMEOUT_S, now_unix_s)
    assert (found.is_due, [each.name for each in found.own_waits]) == (is_due, ["b"])


@pytest.mark.parametrize("old", ["ready", "refused"])
def test_old_reports_count_for_nothing_while_the_server_is_down(old: str) -> None:
    down = NETWORK.model_copy(update={"reports": None})
    task = assess_network(make_task("approved", a=old, b=old), down, "north", 1, TIMEOUT_S, 10)
    assert (task.is_due, [each.cause for each in task.own_waits]) == (False, ["server_unreachable"])


def test_a_restarted_server_loses_no_decision_and_no_start_of_a_wait() -> None:
    task = make_task("ready", a="ready", b="refused")
    first = merge_reports(task, NETWORK, task.hospitals, 100)
    assert first["a"] == Participation(decision="ready", obstacle="not_connected", since_unix_s=100)
    assert first["b"] == task.hospitals["b"]
    assert merge_reports(task, NETWORK, first, 200) == first
    early, late = (Wait(party="hub", cause="not_connected", since_unix_s=each) for each in (100, 200))
    assert merge_waits([late, late], [early]) == (early,)


@pytest.mark.parametrize(
    ("status", "terms_digest", "expected"),
    [("approved", TERMS.digest, "approved"), ("approved", ZERO_DIGEST, "offered"), ("done", None, "refused")],
)
def test_an_approval_is_for_its_terms_and_for_one_signature(
    status: str, terms_digest: str, expected: str
) -> None:
    view = TaskView(TERMS, 1, 0, 0, 0, 0, 0, False, False, ZERO_DIGEST, ())
    said = OperatorDecision(status=status, terms_digest=terms_digest, since_unix_s=5)
    assert describe_task(1, view, "node", said).decision == expected
    assert describe_task(1, replace(view, approved=("node",)), "node", said).decision == "ready"


def test_a_hospitals_wrong_clock_starts_no_wait_in_the_future() -> None:
    task, ahead = make_task("offered"), Participation(decision="refused", since_unix_s=7300)
    reports = HospitalReports(sites={"a": {ZERO_DIGEST: ahead}}, connected=("a",))
    network = NETWORK.model_copy(update={"reports": reports})
    first = merge_reports(task, network, {}, 100)
    assert first["a"].since_unix_s == merge_reports(task, network, first, 200)["a"].since_unix_s == 100
