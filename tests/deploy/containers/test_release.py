"""``make release``: the wheel, installed with each extra in an empty environment, and its SBOMs."""

import json
import re
import tomllib
from pathlib import Path
from zipfile import ZipFile

import pytest

from contracts.adapter.manifest import Manifest, TensorSpec
from deploy.demo import random_llama
from orchestrator.dashboard.assets import VENDOR_FILES
from tests.deploy.containers.podman import Shell
from tests.deploy.containers.site import PAGE
from tests.support.node_settings import write_hospital_settings
from tests.support.paths import REPOSITORY
from tests.support.task_specs import document

pytestmark = pytest.mark.timeout(3600)

VERSION = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]["version"]
LARGE = {"flwr", "nvflare", "psycopg", "torch", "transformers"}
NEEDED = {
    "hub": {"flwr", "psycopg"},
    "node": {"flwr", "nvflare"},
    "hospital": {"nvflare", "torch", "transformers"},
    "verify": set(),
}


@pytest.fixture(scope="module")
def dist() -> Path:
    Shell(REPOSITORY).run(PAGE["release"])
    return REPOSITORY / "dist"


def role_shell(role: str, folder: Path) -> Shell:
    """Return a shell outside the repository that sees only the role's environment."""
    return Shell(folder, {"PATH": f"{REPOSITORY}/var/release/{role}/bin:/usr/bin:/bin", "PYTHONPATH": ""})


def test_wheel_contains_all_runtime_files(dist: Path) -> None:
    (wheel,) = dist.glob("*.whl")
    names = set(ZipFile(wheel).namelist())
    wanted = {f"orchestrator/dashboard/node_modules/{file}" for file in VENDOR_FILES.values()}
    folders = "collegium contracts/evm/artifacts deploy/proxy orchestrator tier_global tier_local"
    listed = Shell(REPOSITORY).run(f"git ls-files {folders}").split()
    wanted |= {name for name in listed if not name.endswith((".md", "package.json", "package-lock.json"))}
    assert wanted - names == set()


def test_all_version_references_match() -> None:
    files = "deploy/containers deploy/kubernetes docs/how-to/containers.md"
    named = Shell(REPOSITORY).run(rf"grep -rhoP '(collegium-(\w+:)?|VERSION:-)\K\d+\.\d+\.\d+' {files}")
    assert set(named.split()) == {VERSION}
    assert f"\n## {VERSION}" in (REPOSITORY / "CHANGELOG.md").read_text()


@pytest.mark.parametrize("role", NEEDED)
def test_role_installs_only_its_dependencies_and_the_sbom_matches(
    dist: Path, role: str, tmp_path: Path
) -> None:
    sbom = json.loads((dist / f"collegium-{VERSION}-{role}.cdx.json").read_text())
    assert (sbom["bomFormat"], sbom["metadata"]["component"]["version"]) == ("CycloneDX", VERSION)
    listed = {each["name"] for each in sbom["components"]}
    assert listed & LARGE == NEEDED[role]
    installed = list((REPOSITORY / "var" / "release" / role).glob("lib/*/site-packages/*.dist-info"))
    assert len(listed - {"collegium"}) == len(installed) - 1
    shell = role_shell(role, tmp_path)
    assert shell.run("collegium --version") == f"collegium {VERSION}\n"
    assert "0x" in shell.run("collegium council key --out member.key")


def test_the_hubs_commands_work(dist: Path, tmp_path: Path) -> None:
    # Everything but the contracts, which need a chain.
    init = "collegium hub init --config hub.toml --public-url https://localhost:8443 --rpc-url http://127.0.0.1:1"
    shell = role_shell("hub", tmp_path)
    output = shell.attempt(f"{init} --member 0x{'12' * 20} --threshold 1")[1]
    assert re.search("created .*admin's token", output), output
    output = shell.attempt("collegium hub doctor --config hub.toml")[1]
    assert all(f"ok     {name}" in output for name in ("settings", "database", "artifacts")), output
    assert "dashboard" not in output


def test_the_commands_of_a_node_work(dist: Path, tmp_path: Path) -> None:
    shell = role_shell("node", tmp_path)
    bundle = "python -c 'from tier_global.flower.bundle import installed_bundle; print(installed_bundle())'"
    assert shell.run(bundle) == Shell(REPOSITORY).run(f".venv/bin/{bundle}")
    shell.run("collegium node --help")
    assert "--invite is missing" in shell.attempt("collegium node init --folder node")[1]
    shell.run(
        "python -c 'import tier_local.cli.jobs, tier_local.nvflare.controller, "
        "tier_local.nvflare.job_process'"
    )


def test_simulating_hospitals_without_the_extra_names_the_extra(dist: Path, tmp_path: Path) -> None:
    spec = document(Manifest(tensors=(TensorSpec(name="t", dtype="F32", shape=(1,)),)))
    network = {"name": "aurora", "sites": [{"name": "nord", "data_folder": "."}], "model_cache": "."}
    (tmp_path / "task.json").write_text(json.dumps(spec))
    (tmp_path / "network.json").write_text(json.dumps(network))
    (tmp_path / "check.py").write_text(
        "from pathlib import Path\n"
        "from contracts.task import TaskSpec\n"
        "from deploy.node.inner_backend import LocalTierBackend\n"
        "backend = LocalTierBackend(Path('network.json'))\n"
        "backend.preload()\n"
        "print(backend.checks(TaskSpec.parse(Path('task.json').read_bytes()), Path(), must_run=False))\n"
    )
    assert "install collegium[hospital]" in role_shell("node", tmp_path).run("python check.py")


def test_a_hospitals_commands_work(dist: Path, tmp_path: Path) -> None:
    shell = role_shell("hospital", tmp_path)
    (tmp_path / "site").mkdir()
    write_hospital_settings(tmp_path / "site")
    shell.run("collegium hospital init --folder site")
    assert "ok     policy" in shell.attempt("collegium hospital doctor --config site")[1]
    shell.run("python -c 'import tier_local.learning.training.learner'")


def test_gpu_check_needs_only_the_hospital_extra(dist: Path, tmp_path: Path) -> None:
    random_llama.write(tmp_path / "model")
    shell = role_shell("hospital", tmp_path)
    # Builds the simulated device inside that environment, where its sandboxes can read it.
    shell.run(f"PYTHONPATH={REPOSITORY}/tests/support python -c 'import simulated_cuda as s; s.enable()'")
    # CUDA cannot start in root's sandbox.
    shell.run(
        "CUDA_SIMULATED_GPUS=1 unshare --user --map-user=65534 --map-group=65534 "
        "collegium gpu-check --model model --model-cache cache"
    )
    report = (tmp_path / "gpu-check.md").read_text()
    assert "| DP-SGD | ok |" in report
    assert "| nf4 | ok |" in report


def test_the_verifiers_commands_work(dist: Path, tmp_path: Path) -> None:
    shell = role_shell("verify", tmp_path)
    assert "--rpc-url" in shell.run("collegium verify --help")
    shell.run("python -c 'import collegium.verify.rounds'")
