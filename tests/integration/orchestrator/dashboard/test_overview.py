"""The dashboard says who is working, how good the model is, who earned what, and why a round failed."""

import html
import re
from collections.abc import Callable
from pathlib import Path
from typing import get_args

import pytest
from fastapi import FastAPI

from contracts.api.lifecycle import NetworkTask, PauseCause, Wait, find_reported_cause
from contracts.protocol.governance_actions import Pause, VoidRound
from contracts.protocol.messages import UNAVAILABLE_SCORE
from contracts.protocol.phase import Phase
from orchestrator.chain.projection.lookups import require_round
from orchestrator.reports.overview import SILENT_NETWORK_S
from orchestrator.rounds.rules import RoundFailure, explain_failure
from orchestrator.rounds.tables import AbsenceNote
from tests.support.dashboard_scenario import (
    AARE,
    BIRS,
    CASSARATE,
    DOUBS,
    HONEST,
    NAMES,
    POISONED,
    SPEC,
    Scenario,
    create_test_app,
    message,
    signed_in_client,
    visible_text,
)
from tests.support.dashboard_showcase import build_task_report, report_status
from tests.support.local_policies import PRIVACY
from tests.support.memory_consortium import TASK, digest
from tests.support.orchestrator_rig import Network
from tests.support.task_specs import changed

READY = {"General": "ready", "West": "ready"}


@pytest.fixture
def app(scenario: Scenario) -> FastAPI:
    return create_test_app(scenario)


def read(scenario: Scenario, app: FastAPI, path: str = "/", node: str | None = None) -> str:
    """Return a page in English, after checking that it also renders in German."""
    browser = signed_in_client(scenario, app, "operator" if node else "admin", node)
    browser.get(path, headers={"accept-language": "de"}).raise_for_status()
    return browser.get(path).raise_for_status().text


def list_activities(page: str, tier: str = "hospital") -> dict[str, str]:
    return dict(re.findall(rf'data-{tier}="(.*?)" data-activity="(\w+)"', page))


def list_points(page: str) -> list[str]:
    return re.findall(r'data-point="(.*?)"', page)


def report(app: FastAPI, node: str, task: NetworkTask, problem: str | None = None) -> None:
    report_status(app.state.services, node, problem, tasks=(task,))


def test_the_map_follows_each_hospital_through_a_round(scenario: Scenario, app: FastAPI) -> None:
    scenario.set_up_task(rounds=1)
    for node, west, problem in (
        (AARE, "ready paused", "paused"),
        (BIRS, "approved no_records", None),
        (CASSARATE, "refused", "policy_refused"),
        (DOUBS, "ready", "not_connected"),
    ):
        report(app, node, build_task_report(scenario, node, "ready", READY | {"West": west}), problem)
    scenario.start_round()
    scenario.propose([AARE])

    page = read(scenario, app)
    assert list_activities(page, "network") == {
        AARE: "waiting",
        BIRS: "waiting",
        CASSARATE: "training",
        DOUBS: "training",
    }
    assert list_activities(page) == {
        "Aare General": "ready",
        "Aare West": "paused",
        "Birs General": "ready",
        "Birs West": "blocked",
        "Cassarate General": "training",
        "Cassarate West": "refused",
        "Doubs General": "training",
        "Doubs West": "offline",
    }
    assert 'data-wait="hospital-no_records"' in page
    assert message("summary-problems", n=1) in visible_text(page), "a pause and a refusal are no problems"
    assert list(list_activities(read(scenario, app, node=BIRS))) == ["Birs General", "Birs West"]

    scenario.play_until(Phase.COMMITTING)
    assert list_activities(read(scenario, app))["Birs General"] == "voting"
    scenario.play_until(Phase.FINAL, HONEST)
    assert list_activities(read(scenario, app))["Birs General"] == "finished"


def test_a_hospital_that_shares_no_status_is_counted_and_may_be_working(
    scenario: Scenario, app: FastAPI
) -> None:
    scenario.set_up_task()
    wait = Wait(party="hospital", name="Aare West", cause="paused", since_unix_s=1)
    task = build_task_report(scenario, AARE, "ready", {"General": "refused", "West": "ready"})
    task = task.model_copy(update={"waits": (wait,)})
    report_status(app.state.services, AARE, "not_connected", tasks=(task,), is_named=False)
    scenario.start_round()
    scenario.track_waits()
    page = read(scenario, app)
    assert list_activities(page) == {"Aare General": "refused"}
    assert (list_activities(page, "network")[AARE], 'data-unnamed="1"' in page) == ("training", True)
    assert find_reported_cause(task.restrict_to(["Aare General"])) is None
    assert "West" not in task.restrict_to(["Aare General"]).model_dump_json()
    for path in ("/", "/tasks/1", "/networks", f"/networks/{AARE}"):
        assert "Aare West" not in read(scenario, app, path)


def test_the_map_claims_nothing_about_the_hospitals_of_a_silent_network(
    scenario: Scenario, app: FastAPI
) -> None:
    scenario.set_up_task()
    report(app, AARE, build_task_report(scenario, AARE, "ready", READY))
    scenario.time_unix_s += SILENT_NETWORK_S + 1
    page = read(scenario, app)
    assert list_activities(page, "network")[AARE] == "offline"
    assert list_activities(page) == {"Aare General": "unknown", "Aare West": "unknown"}


def test_waiting_for_the_networks_is_not_the_admins_decision(scenario: Scenario, app: FastAPI) -> None:
    scenario.set_up_task(approved=(AARE,))
    scenario.track_waits()
    page = read(scenario, app)
    assert list_activities(page, "network")[BIRS] == "undecided"
    assert "summary-decisions" not in page


def test_the_map_shows_forty_networks_without_a_task(scenario: Scenario, app: FastAPI) -> None:
    networks = [Network(f"network {number}") for number in range(40)]
    with scenario.batched():
        for network in networks:
            scenario.admit(network)
    report_status(app.state.services, networks[0].address, "not_connected")
    page = read(scenario, app)
    assert len(list_activities(page, "network")) == 40
    assert list_activities(page) == {"Some General": "connected", "Some West": "offline"}


def test_the_curve_is_the_voter_metric_or_else_follows_from_the_votes(
    scenario: Scenario, app: FastAPI
) -> None:
    scenario.set_up_task(rounds=9)
    assert 'data-no-curve="no-round"' in read(scenario, app)
    scenario.play_round()
    scenario.play_round(outcome=Phase.REJECTED)
    scenario.play_round()
    page = read(scenario, app, "/tasks/1")
    assert list_points(page) == ["0 0", "1 0.503", "2 0.503", "3 0.541"], "1 - exp(-0.7 - 0.7 / 9)"
    for each in (page, read(scenario, app, "/tasks/1/rounds/3")):
        unfolded = visible_text(re.sub(r"<details.*?</details>", "", each, flags=re.DOTALL))
        assert not re.search("nats|Committing|Revealing|Attesting", unfolded)

    scenario.report_voter_metric(1, 0.7)
    scenario.report_voter_metric(3, 0.8)
    page = read(scenario, app)
    assert list_points(page) == ["1 0.7", "3 0.8"]
    assert message("range", low="0.750", high="0.850") in visible_text(page)
    scenario.validate(3, accuracy=0.6)
    assert 'data-quality="accuracy"' in read(scenario, app)

    scenario.execute(VoidRound(task=TASK, round=3))
    page = read(scenario, app)
    assert (list_points(page), 'data-quality="auroc"' in page) == (["1 0.7"], True)


def test_the_curve_starts_at_the_initial_adapter(scenario: Scenario, app: FastAPI) -> None:
    scenario.set_up_task()
    for number, value, initial in ((1, 0.6, 0.4), (2, 0.7, 0.1)):
        scenario.play_round()
        scenario.report_voter_metric(number, value, initial=initial)
    assert list_points(read(scenario, app)) == ["0 0.4", "1 0.6", "2 0.7"]
    assert "0.600" in visible_text(read(scenario, app, "/tasks/1/rounds/1"))


@pytest.mark.parametrize("cause", get_args(PauseCause))
def test_a_pause_names_its_cause(scenario: Scenario, app: FastAPI, cause: PauseCause) -> None:
    scenario.set_up_task()
    for _ in range(4 if cause == "too_many_aborts" else 3):
        scenario.play_round(outcome=Phase.ABORTED)
    if cause != "too_many_aborts":
        scenario.request()
    if cause == "paused":
        # This aborts a fourth round, and one that is not drawn.
        scenario.execute(Pause(task=TASK))
    elif cause == "not_drawn":
        with scenario.batched():
            # The seed expires.
            for _ in range(257):
                scenario.mine(after_s=0)
            scenario.mine(after_s=scenario.round.deadline_unix_s + 1 - int(scenario.time_unix_s))
            scenario.advance()
    scenario.track_waits()
    page = read(scenario, app)
    assert re.findall(r'data-wait="(.*?)"', page) == [f"council-{cause}"]
    card = page[page.index('<li id="paused-') :].partition("</li>")[0]
    assert message(f"wait-{cause}", who="").strip() in visible_text(card)


def test_an_accuracy_on_held_out_records_is_called_that_and_is_bounded(
    scenario: Scenario, app: FastAPI
) -> None:
    scenario.set_up_task()
    for number, value in ((1, 1e9), (2, 0.8)):
        scenario.play_round()
        scenario.report_voter_metric(number, value, "accuracy", "heldout")
    page = read(scenario, app)
    assert list_points(page) == ["1 1", "2 0.8"]
    assert message("quality-source-heldout") in visible_text(page)
    assert message("range", low="0.750", high="0.850") in visible_text(page)
    assert message("records-heldout") in visible_text(read(scenario, app, "/tasks/1/rounds/2"))


@pytest.mark.parametrize(("name", "value"), [("loss_nats", 1e300), ("rmse", -1e308)])
def test_no_reported_metric_breaks_a_page(scenario: Scenario, app: FastAPI, name: str, value: float) -> None:
    scenario.set_up_task()
    for number, each in ((1, value), (2, -value)):
        scenario.play_round()
        scenario.report_voter_metric(number, each, name)
    assert len(list_points(read(scenario, app))) == 2
    read(scenario, app, "/tasks/1/rounds/1")


def test_a_private_task_has_no_curve_but_a_complete_model_card(tmp_path: Path) -> None:
    training = SPEC.training.model_dump(mode="json") | {"site_weights": "equal", "steps": 10}
    scenario = Scenario(
        tmp_path,
        spec=changed(
            SPEC,
            privacy=PRIVACY | {"label_noise_multiplier": 5},
            training=training,
            aggregation={"rule": "mean"},
        ),
    )
    app = create_test_app(scenario)
    scenario.set_up_task()
    scenario.play_round()
    assert 'data-no-curve="private"' in read(scenario, app)
    card = visible_text(read(scenario, app, f"/models/{digest('aggregate 1')}"))
    assert "ε ≤ 8.00, δ = 1e-05" in card
    assert message("noise-limit", epsilon="8.00") in card
    assert message("limitation-not_scored") in card
    assert message("validation-unfunded") in card
    assert message("noise-not_reported") not in card
    scenario.database.close()


def test_points_by_round_lead_to_their_transactions(scenario: Scenario, app: FastAPI) -> None:
    scenario.set_up_task()
    scenario.play_round()
    scenario.play_round(POISONED)
    (row,) = re.findall(rf'<tr id="points-{DOUBS}">.*?</tr>', read(scenario, app, "/ledger"), re.DOTALL)
    assert visible_text(row) == f"{NAMES[DOUBS]} 0.0 333.3 −333.3"

    listed = read(scenario, app, html.unescape(re.findall(r'href="(/ledger\?[^#]*)', row)[1]))
    rows = list(map(visible_text, re.findall(r'<tr id="intent-.*?</tr>', listed, re.DOTALL)))
    assert len(rows) == 7, "its proposal, and the round's six steps"
    assert [name for name in NAMES.values() if name in "".join(rows)] == [NAMES[DOUBS]]
    assert re.search(
        r'data-copy="0x\w{64}"', read(scenario, app, re.findall(r'href="(/ledger/\d+)"', listed)[0])
    )


def test_all_networks_with_the_most_points_are_named(scenario: Scenario, app: FastAPI) -> None:
    scenario.set_up_task()
    scenario.play_round(POISONED)
    (summary,) = re.findall(
        r'data-summary="summary-ledger".*?</strong>', read(scenario, app, "/ledger"), re.DOTALL
    )
    assert [node for node, name in NAMES.items() if name in summary] == [AARE, CASSARATE], (
        "the honest proposers"
    )


def pause(scenario: Scenario) -> None:
    scenario.execute(Pause(task=TASK))


def disagree(scenario: Scenario) -> None:
    scenario.attest([AARE, BIRS])
    scenario.attest([CASSARATE, DOUBS], digest("another aggregate"))


def object_to_the_model(scenario: Scenario) -> None:
    scenario.attest([AARE])
    scenario.attest([BIRS, CASSARATE, DOUBS], is_better=False)


def vote(*scores: int) -> Callable[[Scenario], None]:
    """Have all voters give these scores to the proposals of Aare, Cassarate and Doubs."""

    def play(scenario: Scenario) -> None:
        scenario.commit(scores=dict.fromkeys(NAMES, scores))
        scenario.reveal()

    return play


def withhold_the_deciding_vote(scenario: Scenario) -> None:
    scenario.commit(scores=HONEST | {AARE: (0, 1, -900_000)})
    scenario.reveal([AARE, CASSARATE, DOUBS])


@pytest.mark.parametrize(
    ("phase", "play", "failure"),
    [
        (Phase.REQUESTED, pause, RoundFailure("not_drawn")),
        (Phase.TRAINING, pause, RoundFailure("interrupted")),
        (
            Phase.TRAINING,
            lambda each: each.propose([AARE]),
            RoundFailure("too_few_proposals", (DOUBS, CASSARATE), 1, 2),
        ),
        (
            Phase.COMMITTING,
            lambda each: each.commit([BIRS, AARE]),
            RoundFailure("too_few_votes", (DOUBS, CASSARATE), 2, 3),
        ),
        (
            Phase.COMMITTING,
            vote(-900_000, -900_000, -900_000),
            RoundFailure("refused", (AARE, CASSARATE, DOUBS)),
        ),
        (
            Phase.COMMITTING,
            vote(1, UNAVAILABLE_SCORE, UNAVAILABLE_SCORE),
            RoundFailure("unscored", (CASSARATE, DOUBS)),
        ),
        (Phase.COMMITTING, withhold_the_deciding_vote, RoundFailure("undecided", (DOUBS,))),
        (Phase.ATTESTING, disagree, RoundFailure("disagreement")),
        (Phase.ATTESTING, object_to_the_model, RoundFailure("worse", (BIRS, CASSARATE, DOUBS))),
    ],
)
def test_a_failed_round_names_its_cause(
    scenario: Scenario, app: FastAPI, phase: Phase, play: Callable[[Scenario], None], failure: RoundFailure
) -> None:
    scenario.set_up_task()
    scenario.start_round(phase)
    play(scenario)
    if not scenario.round.phase.closed:
        scenario.advance()
    with scenario.database.write() as unit:
        assert explain_failure(require_round(unit, TASK, 1)) == failure
        unit.add(AbsenceNote(TASK, 1, phase, DOUBS, "too_late", scenario.time_unix_s))
    for path in ("/", "/tasks/1", "/tasks/1/rounds/1"):
        page = read(scenario, app, path)
        assert f'data-failure="{failure.cause}"' in page
    (lead,) = re.findall(r'<p class="lead">.*?</p>', page, re.DOTALL)
    assert (message("missed-because-too_late") in visible_text(lead)) == bool(failure.needed)
