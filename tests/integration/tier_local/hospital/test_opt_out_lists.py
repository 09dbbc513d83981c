"""A hospital's API takes a whole opt-out list, and refuses one that would match nobody."""

import pytest

from collegium.common.web.body_limits import LIST_MAX_VALUES
from tests.support.node_settings import write_hospital_settings
from tests.support.operator_api import open_client
from tier_local.hospital.api import API
from tier_local.site.policy.defaults import build_default_policy, write_policy


@pytest.fixture
def client(tmp_path):
    (tmp_path / "records").mkdir()
    write_hospital_settings(tmp_path, data_folder="records")
    write_policy(tmp_path / "policy/policy.json", build_default_policy("north"))
    return open_client(API, tmp_path / "hospital.toml")


def test_a_list_of_100_000_patients_is_withdrawn(client):
    response = client.post("/v1/withdrawals", json={"patients": [f"P{each:040d}" for each in range(100_000)]})
    assert (response.json()["patients"], response.json()["is_withdrawn"]) == (100_000, True)


def test_a_list_beyond_the_limit_is_too_large(client):
    assert client.post("/v1/withdrawals", json={"patients": ["1"] * (LIST_MAX_VALUES + 1)}).status_code == 413


@pytest.mark.parametrize("entry", ["3.10000E+11", "NA"])
def test_a_list_with_an_entry_that_names_nobody_is_refused(client, entry):
    response = client.post("/v1/withdrawals", json={"patients": ["P1", entry]})
    assert response.is_client_error
    assert "entry 2" in response.json()["detail"]
