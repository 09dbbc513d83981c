"""The check that precedes a registration, and the report that outlasts it."""

import json

import pytest

import collegium
from deploy.demo import random_llama
from tests.support.kind_data import make_table
from tests.support.kind_tasks import DraftedTask, Site
from tests.support.operator_api import await_result, open_client, run_jobs_in_threads
from tier_local.hospital.api import API

pytestmark = pytest.mark.usefixtures("no_memory_limit")
ROWS = make_table(120, prevalence=0.3)


@pytest.fixture(scope="module")
def task(tmp_path_factory):
    return DraftedTask(tmp_path_factory.mktemp("task"), "tabular-classification", ROWS)


@pytest.fixture
def site(task, tmp_path, monkeypatch):
    run_jobs_in_threads(monkeypatch)
    (site := Site(tmp_path / "site")).run("waive", "stays", "--yes")
    site.approve(task.spec, "stays")
    return site


@pytest.fixture
def send(site, task):
    client = open_client(API, site.hospital.file)

    def post(operation, rows, **query):
        body = "\n".join(map(json.dumps, rows))
        query = {"file_name": "Aufenthalte März.jsonl"} | query
        response = client.post(f"/v1/tasks/{task.spec.digest}/{operation}", params=query, content=body)
        return response.json() if response.status_code == 200 else await_result(client, response)

    return post


def test_a_preview_stores_nothing_and_its_reasons_stay_after_the_registration(site, send):
    rows = [*ROWS, ROWS[0] | {"label": "perhaps"}]
    preview = send("dataset-preview", rows)
    assert (preview["problem"], preview["patients"], preview["columns"]["patient"]) == (
        None,
        120,
        ["patient_id"],
    )
    assert [each["first"] for each in preview["report"]["rejected"]] == [["line 121"]]
    assert not any((site.home / "records").iterdir())
    send("dataset", rows, register=True)
    assert site.run("dataset", "--report", "stays") == preview["report"]


def test_a_preview_says_what_a_replacement_would_end(site, send):
    send("dataset", ROWS, register=True)
    policy = site.hospital.read_policy()
    assert send("dataset-preview", ROWS[1:])["problem"]["code"] == "dataset_in_use"
    assert len(send("dataset-preview", ROWS[1:], revoke_others=True)["revoked"]) == 1
    assert len(send("dataset-preview", ROWS[1:], refresh=True)["extended"]) == 2
    assert site.hospital.read_policy() == policy


def test_too_few_records_are_refused_before_they_are_registered(site, task, send, tmp_path):
    site.hospital.change_policy({"min_records": 200}, None)
    preview = send("dataset-preview", ROWS)
    assert (preview["problem"]["code"], preview["report"]["usable"]) == ("too_few_records", 120)
    site.run("dataset", task.rows, "--dataset", "stays", "--register", exit_code=3)
    assert not any((site.home / "records").iterdir())


def test_too_few_records_to_vote_are_a_warning_beforehand(site, send):
    site.hospital.change_policy({"min_records": 40}, None)
    preview = send("dataset-preview", ROWS)
    assert (preview["problem"], ["evaluate" in each for each in preview["report"]["warnings"]]) == (
        None,
        [True],
    )


def test_messages_name_the_users_file_and_a_mapping_repairs_it(site, send):
    rows = [{"Alter" if name == "age" else name: value for name, value in row.items()} for row in ROWS]
    assert send("dataset-preview", rows)["problem"]["detail"].startswith("Aufenthalte März.jsonl ")
    columns = send("dataset-columns", rows)
    wanted = {each["role"]: each for each in columns["wanted"]}
    assert ("Alter" in columns["found"], wanted["age"]["is_number"], wanted["label"]["categories"]) == (
        True,
        True,
        ["no", "yes"],
    )
    assert send("dataset-preview", rows, mapping='age.name = "Alter"')["problem"] is None


@pytest.mark.parametrize("name", ["../policy.json", "..", "query.sql"])
def test_a_files_name_is_no_path_and_no_query(send, name):
    assert "code" in send("dataset-columns", ROWS, file_name=name)


def test_a_language_models_labels_can_be_translated(tmp_path):
    def write(yes, no):
        return [{"mrn": n, "text": f"cough for {n} days", "label": (no, yes)[n % 2]} for n in range(60)]

    random_llama.write(tmp_path / "base")
    task = collegium.draft(write("yes", "no"), tmp_path / "base", model_cache=tmp_path, private=False)
    mapping = {"completion": {"values": {"ja": "yes", "nein": "no"}}}
    assert task.check(write("ja", "nein"), mapping=mapping).lines == task.check(write("yes", "no")).lines
    with pytest.raises(collegium.InvalidInputError):
        task.check(write("ja", "nein"), mapping={"completion": {"values": {"ja": "maybe"}}})
