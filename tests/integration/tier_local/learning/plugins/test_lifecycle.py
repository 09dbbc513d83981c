"""A plugin from its template to a hospital's approval, training, votes and revocation."""

import json
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from collegium.common.machine.errors import MachineStateError
from tests.support.kind_tasks import DraftedTask, Site, run
from tests.support.paths import REPOSITORY
from tests.support.plugins import make_wheel
from tests.support.replies import decode_refusal_rule, decode_success
from tests.support.simulated_network import SimulatedNetwork
from tier_local.common.rules import Rule
from tier_local.hospital.registration import check_dataset
from tier_local.learning.plugins.store import install_plugin
from tier_local.messages import is_failure

ROWS = [{"x": number / 50 - 2, "label": "yes" if number >= 100 else "no"} for number in range(200)]


def test_the_template_runs_only_while_its_digest_is_approved(tmp_path: Path) -> None:
    run("plugin", "new", project := tmp_path / "stay-risk")
    wheel, digest = run("plugin", "build", project).values()
    (project / "stay_risk" / "kind.py").chmod(0o600)
    assert run("plugin", "build", project)["digest"] == digest
    run("plugin", "inspect", wheel, "--out", tmp_path / "review")
    assert (tmp_path / "review/stay_risk/kind.py").read_text() == (project / "stay_risk/kind.py").read_text()
    task = DraftedTask(tmp_path, "stay-risk", ROWS, ["--plugin", wheel, "--trainer", "stay-risk"])

    site = Site(tmp_path / "site")
    policy_digest = site.hospital.read_policy().digest
    site.run("waive", "default", "--yes")
    site.approve(task.spec)
    site.run("plugin", "--approve", digest, "--wheel", wheel, exit_code=3)
    site.run("plugin", "--approve", "11" * 32, "--wheel", wheel, "--yes", exit_code=3)
    assert not (site.home / "models").exists()
    installed = install_plugin(Path(wheel).read_bytes(), site.home / "models")
    for work in ("train", "evaluate", "statistics"):
        assert decode_refusal_rule(site.request(task, work)) is Rule.PLUGINS
    with pytest.raises(MachineStateError):
        check_dataset(site.hospital, task.spec, task.rows, (), print, register=None)
    assert str(installed.code_folder) not in sys.path

    site.run("plugin", "--approve", digest, "--wheel", wheel, "--yes")
    assert site.hospital.read_policy().digest == policy_digest
    site.join(task)
    assert decode_success(site.request(task, "train")).adapter
    (installed.code_folder / "stay_risk" / "extra.py").touch()
    assert is_failure(site.request(task, "evaluate"))
    assert site.run("plugin")["items"][0]["problem"]
    assert not site.run("plugin", "--approve", digest, "--wheel", wheel, "--yes")["problem"]

    # With only the label offsets left, the Brier score is near 0.5, and the cross-entropy would be 0.69.
    manifest = task.spec.manifest
    task.initial = manifest.encode({name: 0 * each for name, each in manifest.decode(task.initial).items()})
    sums = decode_success(site.request(task, "evaluate")).sums["parent"].to_stratum_sums(2)
    assert sums.loss_nats(1) == pytest.approx(0.5, abs=0.01)

    site.run("plugin", "--revoke", digest)
    assert decode_refusal_rule(site.request(task, "train")) is Rule.PLUGINS
    assert not installed.folder.exists()


def test_the_example_kind_trains_with_the_builtin_trainer_and_exports(tmp_path: Path) -> None:
    wheel = run("plugin", "build", REPOSITORY / "examples/poisson-kind", "--out", tmp_path)["wheel"]
    rows = [{"x": number / 100, "target": number // 40} for number in range(200)]
    task = DraftedTask(tmp_path, "poisson", rows, ["--plugin", wheel])
    network = SimulatedNetwork(tmp_path, [rows], json.loads(task.draft.read_text()), Path(wheel).read_bytes())
    network.train()
    assert network.measure_loss_ratio() < 0.5
    task.file.with_name("adapter.safetensors").write_bytes(network.trained.read_bytes())
    run("export", task.file.parent, tmp_path / "export", task.cache)
    assert (tmp_path / "export" / "model.safetensors").exists()


def test_installing_runs_no_code_and_versions_do_not_mix(tmp_path: Path) -> None:
    marker = tmp_path / "ran"
    code = f"open({str(marker)!r}, 'w')\ntrain = "
    first, second = (
        install_plugin(make_wheel(code + version, files={"sitecustomize.py": code + version}), tmp_path)
        for version in "12"
    )
    assert not marker.exists()
    assert [
        replace(each, is_own=True).import_object("own_code:train") for each in (first, second, first)
    ] == [1, 2, 1]
    assert not any(first.code_folder.rglob("*.pyc"))
    shadow = install_plugin(make_wheel(target="json:loads", files={"json.py": ""}), tmp_path)
    with pytest.raises(ImportError):
        replace(shadow, is_own=True).import_object("json:loads")
