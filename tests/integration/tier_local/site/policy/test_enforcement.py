"""Hospital policies in real inner rounds: refusal messages, and egress under a privacy floor."""

import json
import re
from pathlib import Path
from typing import Any

import pytest

from contracts.api.status import HEARTBEATS, HEARTBEATS_FILE
from contracts.protocol.network_policy import NetworkPolicy
from tests.support.local_policies import policy_fields
from tests.support.local_world import LocalWorld, make_world, run
from tier_local.site.policy.egress import EgressEvent, TrainingEvent, read_rows
from tier_local.site.policy.schema import read_policy


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> LocalWorld:
    return make_world(tmp_path_factory.mktemp("world"))


def give_policy(world: LocalWorld, number: int, **changes: Any) -> Path:
    """Give a hospital a policy, reference it in the network file and return the hospital's folder."""
    folder = world.folder / "sites" / f"hospital-{number}"
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    fields = policy_fields(
        site=f"hospital-{number}",
        tasks=[world.spec.digest],
        base_models=[world.spec.base_model.digest],
        share_error_messages=False,
    )
    (folder / "policy.json").write_text(json.dumps(fields | changes))
    (folder / "policy.json").chmod(0o600)
    network = json.loads(world.network_file.read_bytes())
    site = network["sites"][number - 1]
    site |= {"policy_file": str(folder / "policy.json"), "state_folder": str(folder / "state")}
    world.network_file.write_text(json.dumps(network))
    return folder


def is_dry_run(entry: TrainingEvent | EgressEvent) -> bool:
    return isinstance(entry, EgressEvent) and entry.payloads[0].kind == "dry_run"


def approved_digest(folders: list[Path]) -> str:
    """Return the digest that the network would approve."""
    policies = [read_policy(folder / "policy.json") for folder in folders]
    return NetworkPolicy(sites={policy.site: policy.digest for policy in policies}).digest


@pytest.mark.usefixtures("forks")
def test_a_hospital_that_refuses_is_named_with_its_rule(world: LocalWorld, tmp_path: Path) -> None:
    folders = [give_policy(world, 1), give_policy(world, 2, min_records=25, share_egress_summary=True)]
    out = tmp_path / "out"
    done = run(*world.job("train", out, "--policy-digest", approved_digest(folders)))
    assert done.returncode == 3, done.stderr
    assert re.fullmatch(r"error: site hospital-2: policy rule min_records: \D*", done.stderr), "no count"
    assert not (out / "adapter.safetensors").exists()
    assert "24 usable" in (folders[1] / "state" / "site.log").read_text()
    entries = [row.entry for row in read_rows(folders[1] / "state")]
    left = [part.kind for entry in entries if isinstance(entry, EgressEvent) for part in entry.payloads]
    assert (len(entries), left) == (2, ["refusal", "summary"])
    news = {each.name: each for each in HEARTBEATS.validate_json((out / HEARTBEATS_FILE).read_bytes())}[
        "hospital-2"
    ]
    assert news.summary is not None
    assert (news.problem, news.summary.tasks[0].count("refusal")) == ("policy_refused", 1)
