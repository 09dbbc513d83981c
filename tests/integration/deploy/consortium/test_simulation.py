"""`collegium.simulate` and its command, on a table and on the tiny random Llama."""

import inspect
import json
import math
import random
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pandas as pd
import pytest
from typer.testing import CliRunner

import collegium
from collegium.common.cli.exit_codes import ExitCode
from contracts.digests import file_digest
from deploy.consortium.cli import app
from deploy.consortium.in_process import InProcessConsortium
from tests.support.kind_data import make_table
from tests.support.local_policies import policy_fields
from tests.support.local_world import LocalWorld, draft, make_world, write_records
from tests.support.simulated_tables import ROWS, draft_table
from tier_local.common.errors import JobFailedError
from tier_local.learning.training.learner import Learner
from tier_local.site.policy.budgets import find_exceeded_daily_limit
from tier_local.site.policy.egress import EgressEvent, read_rows, select_events
from tier_local.site.policy.schema import PAUSE_FILE, read_policy

pytestmark = pytest.mark.usefixtures("no_memory_limit")

TRAINING = {"steps": 20, "inner_rounds": 2, "batch_size": 8, "learning_rate": 0.01, "seed": 7}


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> LocalWorld:
    world = make_world(tmp_path_factory.mktemp("world"))
    write_records(world.folder / "all.jsonl", 600, random.Random(1))
    return world


@pytest.fixture
def task(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> collegium.Task:
    return draft_table(tmp_path, monkeypatch)


def invoke(world: LocalWorld, folder: Path, *options: str, source: Path | None = None, **changes: Any) -> Any:
    (file := folder / "draft.json").write_text(json.dumps(draft(**{"training": TRAINING} | changes)))
    arguments = [str(file), str(source or world.folder / "all.jsonl"), f"--model-cache={world.model_cache}"]
    arguments += [f"--out={folder / 'out'}", "--threads=1", "--json", *options]
    result = CliRunner().invoke(app, arguments, catch_exceptions=False)
    return json.loads(result.stdout)["data"] if result.exit_code == 0 else result.exit_code


def test_from_a_data_frame_to_a_comparison_with_baselines(task: collegium.Task) -> None:
    frame = pd.DataFrame(ROWS).assign(hospital=["North", "South", "East"] * 200)
    run = collegium.simulate(task, frame, site_column="hospital", baselines=True)
    models = run.evaluate(make_table(100, seed=9)).models
    learned = {name for name, scores in models.items() if scores["auroc"].value > 0.85}
    assert learned - {"base"} == {"north alone", "south alone", "east alone", "central", "federated"}
    assert not run.relaxed_rules
    assert read_rows(run.folder / "networks/north/north/state"), "the hospital logged what it sent"
    assert not list(run.folder.rglob("train.jsonl"))


def test_a_deployed_simulation_gives_a_draft_the_name_and_purpose_that_a_hub_needs(
    task: collegium.Task, monkeypatch: pytest.MonkeyPatch
) -> None:
    deploy = Mock(side_effect=InterruptedError)
    monkeypatch.setattr("deploy.consortium.deployed.consortium.deploy_consortium", deploy)
    with pytest.raises(InterruptedError):
        collegium.simulate(task, ROWS, deployed=True)
    submitted = deploy.call_args.args[0].task.spec
    assert [(each.has_name, each.has_purpose) for each in (task.spec, submitted)] == [
        (False, False),
        (True, True),
    ]


def test_the_learning_curve_has_each_rounds_own_model(task: collegium.Task) -> None:
    run = collegium.simulate(task, ROWS, rounds=3, learning_curve=True)
    curve = run.learning_curve
    assert curve is not None
    assert list(curve.models) == ["base", "round 1", "round 2", "federated"]
    digests = [curve.adapter_digests[name] for name in list(curve.models)[1:]]
    assert digests == [each.model_digest for each in run.rounds]
    assert curve.metrics == ["auroc", "loss_nats"]
    assert curve.models["federated"]["loss_nats"].value < curve.models["base"]["loss_nats"].value
    assert (run.folder / "learning-curve.png").is_file()
    assert len(list(run.folder.glob("*/*.safetensors"))) == 1, "only the initial adapter stays"


def test_the_report_names_only_the_hospital_that_consents(task: collegium.Task) -> None:
    frame = pd.DataFrame(ROWS).assign(region=["a", "b", "c"] * 200, hospital=["north", "south", "west"] * 200)
    options, consent = (
        {"site_column": "hospital", "network_column": "region"},
        {"destinations": ["site_report"]},
    )
    with pytest.raises(collegium.InvalidInputError, match="a/north"):
        collegium.simulate(task, frame, hospital_policies={"north": consent}, **options)
    run = collegium.simulate(task, frame, hospital_policies={"a/north": consent}, **options)
    report = run.report("out/report.html").read_text()
    assert ("north" in report, "south" in report) == (True, False)


def test_a_network_that_refuses_to_validate_costs_no_model(
    task: collegium.Task, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    validate = InProcessConsortium.validate

    def pause_and_validate(self: InProcessConsortium, model: Any) -> Any:
        self._consortium.layout.policy_file("north", "north").with_name(PAUSE_FILE).touch()
        return validate(self, model)

    monkeypatch.setattr(InProcessConsortium, "validate", pause_and_validate)
    frame = pd.DataFrame(ROWS).assign(hospital=["North", "South", "East"] * 200)
    run = collegium.simulate(task, frame, site_column="hospital")
    assert set(run.validation.networks) == {"south", "east"}
    assert "north" in capsys.readouterr().err.splitlines()[-1]


def test_the_seed_determines_the_result(task: collegium.Task) -> None:
    first, again, other = (collegium.simulate(task, ROWS, seed=seed).rounds for seed in (1, 1, 2))
    assert first == again != other


@pytest.mark.parametrize("epochs", [False, 2])
def test_baselines_get_the_records_and_all_epochs_of_their_hospitals(
    task: collegium.Task, monkeypatch: pytest.MonkeyPatch, epochs: int
) -> None:
    calls, train = [], Learner.train

    def record(*arguments: Any, **options: Any) -> Any:
        call = inspect.signature(train).bind(*arguments, **options).arguments
        calls.append((len(call["examples"]), len(call["steps"]), call["self"]._spec.training.batch_size))
        return train(*arguments, **options)

    monkeypatch.setattr(Learner, "train", record)
    task = task.update(rounds=2, training={"inner_rounds": 1, "epochs": epochs, "batch_size": 16})
    collegium.simulate(task, ROWS, networks=2, hospitals=2, baselines=["network-1"])
    sizes, (alone, central, *tuned) = [size for size, *_ in calls[:4]], calls[8:]
    steps = [epochs * size // 16 or 10 for size in sizes]
    assert {each[1:] for each in calls[:8]} == {(10, 16)}
    assert alone == (sum(sizes[:2]), 2 * sum(steps[:2]), 16)
    assert central == (sum(sizes), 2 * sum(steps), 16)
    assert len(tuned) >= 3
    assert set(tuned) == {(sum(sizes), 2 * math.ceil(sum(steps) / 4), 4 * 16)}


@pytest.mark.parametrize("patients", [2, 22])
def test_a_hospital_that_is_too_small_to_vote_validates(task: collegium.Task, patients: int) -> None:
    rows = [row | {"site": "small" if n < patients else "ab"[n % 2]} for n, row in enumerate(ROWS)]
    run = collegium.simulate(task, rows, site_column="site", baselines=True)
    assert (run.rounds[0].outcome, set(run.rounds[0].proposals)) == ("final", {"a", "b"})
    assert run.validation.networks["small"].external_sites == 1
    assert run.validation.networks["small"].result.patients == (patients if patients > 4 else 0)


def test_a_policy_that_would_stop_a_deployment_stops_a_simulation(task: collegium.Task) -> None:
    with pytest.raises(JobFailedError, match="steps_per_round"):
        collegium.simulate(task.update(training={"steps": 10_001}), ROWS)
    with pytest.raises(collegium.InvalidInputError, match="min_group_records"):
        collegium.simulate(task, ROWS[::10])
    run = collegium.simulate(task, ROWS[::10], policy={"min_group_records": 1})
    assert "min_group_records = 1" in str(run)
    assert "min_group_records = 1" in str(collegium.Run.load(run.folder).evaluate(ROWS[1::10]))


@pytest.mark.parametrize(
    ("policy", "setting"),
    [
        ({"max_replies_per_day": 20}, "max_replies_per_day"),
        ({"work": policy_fields()["work"] | {"max_steps_per_day": 39}}, "work.max_steps_per_day"),
    ],
)
def test_a_run_that_a_daily_limit_would_stop_is_refused_before_it_trains(
    task: collegium.Task, policy: dict[str, Any], setting: str
) -> None:
    with pytest.raises(collegium.InvalidInputError, match=f"{setting} .* network-2/"):
        collegium.simulate(task, ROWS, rounds=4, hospital_policies={"network-2/hospital-1": policy})
    assert not Path("run").exists()


def test_only_the_rounds_for_which_a_network_is_drawn_count_against_its_daily_limits(
    task: collegium.Task, monkeypatch: pytest.MonkeyPatch
) -> None:
    def stop(*_: object, **__: object) -> None:
        raise InterruptedError

    monkeypatch.setattr(InProcessConsortium, "play", stop)
    rows, as_in_flowertune = make_table(2000), {"proposers": 2, "voters": 3}
    with pytest.raises(InterruptedError):
        collegium.simulate(task, rows, networks=20, rounds=200, terms=as_in_flowertune)
    with pytest.raises(collegium.InvalidInputError, match="max_replies_per_day"):
        collegium.simulate(task, rows, networks=20, rounds=200)


@pytest.mark.parametrize(
    "training", [{"steps": 20, "inner_rounds": 2}, {"gradient_averaging": True, "inner_rounds": 1}]
)
def test_the_estimate_of_replies_covers_a_run(task: collegium.Task, training: dict[str, Any]) -> None:
    run = collegium.simulate(task.update(training=training), ROWS, malicious=["network-3"])
    hospital = run.folder / "networks/network-1/hospital-1"
    sent = sum(each.depends_on_records for each in select_events(read_rows(hospital / "state"), EgressEvent))
    policy = read_policy(hospital / "policy/policy.json").model_copy(update={"max_replies_per_day": 1})
    estimate = find_exceeded_daily_limit(policy, run.spec, trainings=1, votes=1)
    assert estimate is not None
    # In process, there is no dry run, and nobody asks for statistics.
    # The estimate also allows for a vote's second job, with its precheck.
    assert estimate.needed - 4 in (sent, sent + 2)


def test_a_malicious_network_is_refused(task: collegium.Task) -> None:
    (played,) = collegium.simulate(task, ROWS, networks=4, malicious=["network-2"]).rounds
    assert [name for name, standing in played.proposals.items() if standing != "accepted"] == ["network-2"]


def test_contradicting_arguments_are_refused(task: collegium.Task) -> None:
    with pytest.raises(collegium.InvalidInputError, match="rounds"):
        collegium.simulate(task, ROWS, rounds=1, terms={"rounds": 2})
    masked = task.update(training={"secure_aggregation": True}, columns={"site": "hospital"})
    with pytest.raises(collegium.InvalidInputError, match="--column network="):
        collegium.simulate(masked, pd.DataFrame(ROWS).assign(hospital=["North", "South"] * 300))


def test_task_stops_early(task: collegium.Task) -> None:
    task = task.update(terms={"early_stopping_rounds": 2, "min_improvement": 2.0})
    assert len(collegium.simulate(task, ROWS, networks=2, rounds=5).rounds) == 2


@pytest.mark.parametrize(
    "changes",
    [
        {"compression": {"method": "quantized_delta"}},
        {"aggregation": {"rule": "mean"}},
    ],
    ids=["compressed", "mean of factors"],
)
def test_rounds_lower_every_voters_loss(world: LocalWorld, tmp_path: Path, changes: dict[str, Any]) -> None:
    report = invoke(world, tmp_path, "--rounds=2", "--term=proposers=2", **changes)
    first, second = report["rounds"]
    assert (first["outcome"], len(first["proposals"])) == ("final", 2)
    assert second["losses_before_nats"] == pytest.approx(first["losses_after_nats"], abs=0.01)
    assert max(second["losses_after_nats"].values()) < 0.9 * min(first["losses_before_nats"].values())
    assert second["model_digest"] == file_digest(tmp_path / "out/adapter.safetensors")
    assert report["relaxed_rules"] == ["terms.proposers = 2 (default: 3)"]


def test_voters_refuse_a_network_with_swapped_labels(world: LocalWorld, tmp_path: Path) -> None:
    tree, generator = tmp_path / "tree", random.Random(1)
    for network in "abcd":
        for name, count in (("train", 30), ("heldout", 12)):
            write_records(tree / network / f"hospital/{name}.jsonl", count, generator)
    file = tree / "b/hospital/train.jsonl"
    file.write_text(file.read_text().replace('"a"', '"c"').replace('"b"', '"a"').replace('"c"', '"b"'))
    (played,) = invoke(world, tmp_path, "--rounds=1", source=tree)["rounds"]
    assert [name for name, standing in played["proposals"].items() if standing != "accepted"] == ["b"]
    assert file.exists()


@pytest.mark.parametrize(
    "option",
    [
        *(
            "--term=nonsense=5",
            "--rounds=0",
            "--networks=100",
            "--skew=2",
            "--column=site=nowhere",
            "--column=network=nowhere",
            "--column=site=",
            "--column=nonsense=text",
            "/nowhere",
        ),
        *("--policy=nonsense=1", "--policy=min_records", "--malicious=nobody", "--out=."),
    ],
)
def test_bad_input_leaves_nothing_behind(world: LocalWorld, tmp_path: Path, option: str) -> None:
    assert invoke(world, tmp_path, option) == ExitCode.BAD_INPUT
    assert not (tmp_path / "out").exists()


def test_network_that_could_not_vote_is_rejected_before_training(world: LocalWorld, tmp_path: Path) -> None:
    assert invoke(world, tmp_path, "--policy=min_group_records=99") == ExitCode.BAD_INPUT
    assert not (tmp_path / "out").exists()
