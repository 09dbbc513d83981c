"""A task starts when all members have decided, at a date, or when the admin starts it."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import NETWORKS

*EARLY, LATE = (each.address for each in NETWORKS)
ENROLMENT_S = 5_000


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[Rig]:
    with closing(Rig(tmp_path)) as rig:
        rig.admit_networks()
        rig.execute_create_task(enrolment_s=ENROLMENT_S, min_seats=2)
        rig.step_until(lambda: rig.chain.state.tasks)
        rig.step()
        assert rig.admin.post("/v1/tasks/1/start").json()["code"] == "too_few_approvals"
        for node in EARLY:
            rig.consortium.approve(node)
        for _ in range(5):
            rig.step()
        assert rig.get("/v1/tasks/1")["rounds_requested"] == 0
        yield rig


def test_the_last_network_to_sign_has_a_seat_in_the_first_round(rig: Rig) -> None:
    rig.consortium.approve(LATE)
    assert LATE in rig.round_in("training")["seats"]


def test_a_refusal_is_a_decision(rig: Rig) -> None:
    assert rig.operator(LATE).put(f"/v1/tasks/1/refusals/{LATE}", json={"reason": "No data"}).is_success
    assert set(rig.round_in("training")["seats"]) == set(EARLY)


def test_the_period_ends_at_its_date(rig: Rig) -> None:
    rig.clock.unix_s += ENROLMENT_S
    rig.step_until(lambda: rig.chain.state.tasks[1].rounds)


def test_only_the_admin_starts_it_and_a_latecomer_is_not_shown_in_the_round(rig: Rig) -> None:
    assert rig.operator(EARLY[0]).post("/v1/tasks/1/start").status_code == 403
    assert rig.admin.post("/v1/tasks/1/start").is_success
    rig.round_in("training")
    rig.consortium.approve(LATE)
    rig.step()
    states = {each["node"]: each["state"] for each in rig.get("/v1/tasks/1/lifecycle")["parts"]}
    assert states == dict.fromkeys(EARLY, "in_round") | {LATE: "ready"}
