"""Tests for the output and exit codes of ``collegium hospital policy`` and ``collegium hospital egress``."""

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from collegium.cli.main import app
from contracts.digests import ZERO_DIGEST
from contracts.protocol.network_policy import NetworkPolicy
from tests.support.job_commands import run_job_command
from tests.support.local_policies import PARENT_DIGEST, PRIVACY_LIMITS, Hospital, make_private, make_tensors
from tier_local.site.policy.egress import LOG_FILE
from tier_local.site.policy.schema import read_policy
from tier_local.site.results import Update


def run(*arguments: object) -> Result:
    return CliRunner().invoke(app, ["hospital", *map(str, arguments)])


@pytest.fixture
def hospital(tmp_path: Path) -> Hospital:
    (tmp_path / "records").mkdir()
    hospital = Hospital(tmp_path).permit()
    (tmp_path / "task.json").write_bytes(hospital.spec.canonical_bytes())
    return hospital


@pytest.fixture
def trained_hospital(hospital: Hospital) -> Hospital:
    """A hospital that has trained once with differential privacy."""
    hospital.permit(privacy=PRIVACY_LIMITS).spec = make_private(hospital.spec)
    permit = hospital.admit()
    hospital.begin(permit)
    permit.release(Update(make_tensors(2)))
    return hospital


# policy


def test_policy_that_permits_the_task_passes(hospital: Hospital) -> None:
    done = run("policy", "check", hospital.policy_file, "--spec", hospital.folder / "task.json")
    assert done.exit_code == 0, done.output
    assert read_policy(hospital.policy_file).digest in done.stdout


def test_every_violated_rule_is_listed(hospital: Hospital) -> None:
    hospital.permit(tasks=[PARENT_DIGEST], base_models=[PARENT_DIGEST])
    (hospital.folder / "STOP").touch()
    done = run("policy", "check", hospital.policy_file, "--spec", hospital.folder / "task.json", "--json")
    assert done.exit_code == 3
    envelope = json.loads(done.stdout)
    assert envelope["error"]["code"] == "refused"
    assert envelope["error"]["rules"] == ["paused", "tasks", "base_models"]
    assert hospital.spec.digest in done.stderr


def test_an_unusable_policy_is_bad_input(hospital: Hospital) -> None:
    hospital.permit(unheard_of=1)
    done = run("policy", "check", hospital.policy_file, "--json")
    assert done.exit_code == 2
    assert json.loads(done.stdout)["error"]["rule"] == "policy_file"
    assert "unheard_of" in done.stderr


def test_invalid_spec_is_bad_input(hospital: Hospital) -> None:
    assert run("policy", "check", hospital.policy_file, "--spec", hospital.policy_file).exit_code == 2
    assert run("policy", "check", hospital.policy_file, "--spec", hospital.folder / "no").exit_code == 2


def test_check_describes_every_limit(hospital: Hospital) -> None:
    open_output = run("policy", "check", hospital.policy_file).stdout
    assert "no limit" in open_output
    assert "WAIVED" in open_output
    window = {"days": ["monday"], "start": "20:00", "end": "06:00"}
    hospital.permit(
        privacy=PRIVACY_LIMITS, hours={"time_zone": "Europe/Berlin", "windows": [window]}, min_records=77
    )
    output = run("policy", "check", hospital.policy_file).stdout
    for expected in ("20:00 to 06:00 (Europe/Berlin)", "at least 77", "privacy required", "12 in total"):
        assert expected in output


# egress


def test_egress_events_are_listed_and_verified(trained_hospital: Hospital) -> None:
    shown = run("egress", "show", trained_hospital.state)
    assert shown.exit_code == 0
    for expected in ("10 training steps", "to the server of aurora: adapter of", "ε 4.", "3 rows"):
        assert expected in shown.stdout
    rows = json.loads(run("egress", "show", trained_hospital.state, "--json").stdout)["data"]
    assert [row["number"] for row in rows["rows"]] == [1, 2, 3]
    verified = json.loads(run("egress", "verify", trained_hospital.state, "--json").stdout)
    assert verified == {"ok": True, "data": {"rows": 3, "head": rows["head"]}}


def test_an_edited_row_is_found(trained_hospital: Hospital) -> None:
    log = trained_hospital.state / LOG_FILE
    log.write_text(log.read_text().replace("aurora", "nobody"))
    done = run("egress", "verify", trained_hospital.state, "--json")
    assert done.exit_code == 1
    assert json.loads(done.stdout)["error"]["tampering"] == [{"kind": "edited", "first": 3, "last": 3}]


def test_a_dropped_row_and_a_broken_line_are_found(trained_hospital: Hospital) -> None:
    log = trained_hospital.state / LOG_FILE
    whole = log.read_text()
    log.write_text(whole.splitlines(keepends=True)[0])
    assert run("egress", "verify", trained_hospital.state).exit_code == 1
    log.write_text(whole + "rubbish\n")
    assert run("egress", "verify", trained_hospital.state).exit_code == 1


def test_missing_log_is_bad_input(hospital: Hospital) -> None:
    for command in ("show", "verify"):
        assert run("egress", command, hospital.state).exit_code == 2


# The network's policy


def write_network_policy(network: Path, out: Path) -> Result:
    return CliRunner().invoke(app, ["node", "policy", f"--network={network}", f"--out={out}"])


def network_file(hospital: Hospital, **site: object) -> Path:
    file = hospital.folder / "network.json"
    site = {"name": "hospital-1", "data_folder": "records", **site}
    file.write_text(json.dumps({"name": "aurora", "sites": [site], "model_cache": "models"}))
    return file


def test_the_networks_policy_names_each_sites_digest(hospital: Hospital) -> None:
    out = hospital.folder / "out"
    network = network_file(hospital, policy_file="policy.json", state_folder="state")
    assert write_network_policy(network, out).exit_code == 0
    assert json.loads((out / "network-policy.json").read_bytes()) == {
        "schema": "collegium.network-policy/1",
        "sites": {"hospital-1": read_policy(hospital.policy_file).digest},
    }


def test_network_policy_is_empty_without_site_policies(hospital: Hospital) -> None:
    out = hospital.folder / "out"
    assert write_network_policy(network_file(hospital), out).exit_code == 0
    assert NetworkPolicy.model_validate_json((out / "network-policy.json").read_bytes()).digest == ZERO_DIGEST


def test_a_policy_without_a_state_folder_is_bad_input(hospital: Hospital) -> None:
    done = write_network_policy(network_file(hospital, policy_file="policy.json"), hospital.folder / "out")
    assert (done.exit_code, "together" in done.stderr) == (2, True)


def test_work_under_an_unapproved_policy_is_refused(
    hospital: Hospital, capsys: pytest.CaptureFixture[str]
) -> None:
    network = network_file(hospital, policy_file="policy.json", state_folder="state")
    out = hospital.folder / "out"
    (hospital.folder / "parent").touch()
    arguments = ["train", "--spec", str(hospital.folder / "task.json"), "--network", str(network)]
    arguments += ["--parent", str(hospital.folder / "parent"), "--out", str(out)]
    assert run_job_command([*arguments, "--policy-digest", PARENT_DIGEST]) == 3
    assert capsys.readouterr().err.startswith("error: policy rule policy_changed: ")
