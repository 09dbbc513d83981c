"""Tests for the network configuration file."""

import json
import time
from pathlib import Path
from typing import Any

import pytest

from tier_local.common.errors import InvalidInputError
from tier_local.common.network import Network


def fields(**changes: Any) -> dict[str, Any]:
    site = {"name": "hospital-1", "data_folder": "data/one"}
    return {"name": "aurora", "sites": [site], "model_cache": "/models"} | changes


def read(folder: Path, content: object) -> Network:
    file = folder / "network.json"
    file.write_text(json.dumps(content))
    return Network.read(file)


def test_relative_folders_are_resolved_against_the_file(tmp_path: Path) -> None:
    network = read(tmp_path, fields())
    assert network.sites[0].data_folder == tmp_path.resolve() / "data/one"
    assert network.model_cache == Path("/models")
    assert network.threads_per_site == 1


def test_a_deployed_network_names_its_kit_and_no_data(tmp_path: Path) -> None:
    sites = [{"name": name} for name in ("one", "two", "three")]
    deployed = {"name": "aurora", "environment": "production", "admin_kit": "admin", "sites": sites}
    assert read(tmp_path, deployed).admin_kit == tmp_path.resolve() / "admin"
    assert read(tmp_path, deployed).required_sites == 1
    for unready, min_sites, expected in ((["two"], 1, 2), (["two"], 3, 3), (["one", "two", "three"], 1, 3)):
        selected = read(tmp_path, deployed).select_sites(unready, min_sites)
        assert (len(selected.sites), selected.required_sites) == (expected, min_sites)
    patient = read(tmp_path, deployed | {"min_sites": 2})
    assert patient.required_sites == 2
    deadline_unix_s = time.time() + 1000
    assert 800 < patient.build_roster(deadline_unix_s).reply_deadline_unix_s - time.time() < 950


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"sites": []}, "sites"),
        ({"sites": [{"name": "server", "data_folder": "x"}]}, "named 'server'"),
        ({"sites": [{"name": "a b", "data_folder": "x"}]}, "sites.0.name"),
        ({"sites": [{"name": "a;rm", "data_folder": "x"}]}, "sites.0.name"),
        ({"sites": [{"name": "a", "data_folder": "x"}] * 2}, "unique"),
        ({"threads_per_site": 0}, "threads_per_site"),
        ({"environment": "moon"}, "environment"),
        ({"environment": "production"}, "admin_kit"),
        ({"model_cache": None}, "model_cache"),
        ({"sites": [{"name": "a"}]}, "'a' .*data_folder"),
        ({"min_sites": 2}, "min_sites: exceeds"),
        ({"tracking": "ftp:curves"}, "tracking"),
        ({"secret": 1}, "secret"),
    ],
)
def test_a_wrong_field_is_named(tmp_path: Path, changes: dict[str, Any], reason: str) -> None:
    with pytest.raises(InvalidInputError) as refusal:
        read(tmp_path, fields(**changes))
    refusal.match(reason)


def test_a_missing_or_broken_file_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidInputError, match=r"cannot read.*absent\.json"):
        Network.read(tmp_path / "absent.json")
    (tmp_path / "broken.json").write_text("{")
    with pytest.raises(InvalidInputError, match="Invalid JSON"):
        Network.read(tmp_path / "broken.json")
