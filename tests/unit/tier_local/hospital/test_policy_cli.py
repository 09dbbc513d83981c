"""Tests for the output and exit codes of ``collegium hospital policy`` and ``collegium hospital egress``."""

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from collegium.cli.main import app
from contracts.digests import ZERO_DIGEST
from tests.support.job_commands import run_job_command
from tests.support.local_policies import PARENT_DIGEST, PRIVACY_LIMITS, Hospital, make_private, make_tensors
from tests.support.node_settings import write_hospital_settings
from tier_local.common.errors import InvalidInputError
from tier_local.common.network import Network
from tier_local.site.policy.egress import LOG_FILE
from tier_local.site.policy.network_policy import build_network_policy
from tier_local.site.policy.schema import read_policy
from tier_local.site.results import Update


def run(hospital: Hospital, *arguments: str) -> Result:
    return CliRunner().invoke(app, ["hospital", *arguments, f"--config={hospital.folder}"])


@pytest.fixture
def hospital(tmp_path: Path) -> Hospital:
    (tmp_path / "records").mkdir()
    write_hospital_settings(tmp_path, policy_file="policy.json", data_folder="records")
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


def test_a_policy_is_shown_and_changed(hospital: Hospital) -> None:
    (changes := hospital.folder / "changes.json").write_text('{"min_records": 77}')
    assert run(hospital, "policy", f"--change={changes}").exit_code == 0
    assert (policy := read_policy(hospital.policy_file)).min_records == 77
    assert policy.digest in run(hospital, "policy").stdout


def test_an_unusable_policy_is_bad_input(hospital: Hospital) -> None:
    hospital.permit(unheard_of=1)
    done = run(hospital, "policy")
    assert (done.exit_code, "unheard_of" in done.stderr) == (2, True)


def test_check_describes_every_limit(hospital: Hospital) -> None:
    open_output = run(hospital, "policy").stdout
    assert "no limit" in open_output
    assert "WAIVED" in open_output
    window = {"days": ["monday"], "start": "20:00", "end": "06:00"}
    hospital.permit(
        privacy=PRIVACY_LIMITS, hours={"time_zone": "Europe/Berlin", "windows": [window]}, min_records=77
    )
    output = run(hospital, "policy").stdout
    for expected in ("20:00 to 06:00 (Europe/Berlin)", "at least 77", "privacy required", "12 in total"):
        assert expected in output


# egress


def test_egress_events_are_listed_and_verified(trained_hospital: Hospital) -> None:
    shown = run(trained_hospital, "egress")
    assert shown.exit_code == 0
    for expected in ("10 training steps", "to the server of aurora: adapter of", "ε 4.", "3 rows"):
        assert expected in shown.stdout
    rows = json.loads(run(trained_hospital, "egress", "--json").stdout)["data"]
    assert [row["number"] for row in rows["items"]] == [1, 2, 3]
    assert rows["items"][-1]["hash"] in shown.stdout


def test_an_edited_row_is_found(trained_hospital: Hospital) -> None:
    log = trained_hospital.state / LOG_FILE
    log.write_text(log.read_text().replace("aurora", "nobody"))
    done = run(trained_hospital, "egress")
    assert (done.exit_code, done.stdout) == (1, "")


def test_a_dropped_row_and_a_broken_line_are_found(trained_hospital: Hospital) -> None:
    log = trained_hospital.state / LOG_FILE
    whole = log.read_text()
    log.write_text(whole.splitlines(keepends=True)[0])
    assert run(trained_hospital, "egress").exit_code == 1
    log.write_text(whole + "rubbish\n")
    assert run(trained_hospital, "egress").exit_code == 1


# The network's policy


def network_file(hospital: Hospital, **site: object) -> Path:
    file = hospital.folder / "network.json"
    site = {"name": "hospital-1", "data_folder": "records", **site}
    file.write_text(json.dumps({"name": "aurora", "sites": [site], "model_cache": "models"}))
    return file


def test_the_networks_policy_names_each_sites_digest(hospital: Hospital) -> None:
    network = Network.read(network_file(hospital, policy_file="policy.json", state_folder="state"))
    assert json.loads(build_network_policy(network).canonical_bytes()) == {
        "schema": "collegium.network-policy/1",
        "sites": {"hospital-1": read_policy(hospital.policy_file).digest},
    }


def test_network_policy_is_empty_without_site_policies(hospital: Hospital) -> None:
    assert build_network_policy(Network.read(network_file(hospital))).digest == ZERO_DIGEST


def test_a_policy_without_a_state_folder_is_bad_input(hospital: Hospital) -> None:
    with pytest.raises(InvalidInputError):
        Network.read(network_file(hospital, policy_file="policy.json"))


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
