"""A site compiles kernels in its sandbox and finds them again, and nobody more restricted can change them."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from dataclasses import replace
from pathlib import Path

import pytest

from collegium.common.system.processes import ProcessTree
from collegium.common.system.sandbox import Sandbox
from tests.support.kind_tasks import Site
from tests.support.paths import REPOSITORY
from tier_local.common.compile_cache import COMPILE_CACHE_FOLDER, COMPILE_CACHE_VARIABLE, create_user_cache
from tier_local.hospital.maintenance import upgrade
from tier_local.learning.plugins.process import start_isolated
from tier_local.nvflare.runners.environment import build_federation_environment
from tier_local.nvflare.runners.sandbox_profiles import build_site_profile, prepare_site_state
from tier_local.site.settings import SiteFile
from tier_local.site.workers.agent import WorkerPlan
from tier_local.site.workers.settings import WorkerSettings

COMPILE = """
import os, torch
from torch._dynamo.utils import counters
assert torch.compile(lambda x: 2 * x + 1, fullgraph=True)(torch.ones(8)).sum() == 24
assert os.geteuid() != 0
print(counters["inductor"]["fxgraph_cache_miss"], counters["inductor"]["fxgraph_cache_hit"])
"""
CONFIGURE = """
import json, os, torch._dynamo
from torch._inductor import config
from torch._inductor.runtime.cache_dir_utils import cache_dir, triton_cache_dir
from tier_local.common.compile_cache import configure_compilation
config.compile_threads = 2
configure_compilation()
print(json.dumps([cache_dir(), triton_cache_dir(0), config.compile_threads]))
"""


@pytest.fixture
def site(tmp_path_factory: pytest.TempPathFactory) -> SiteFile:
    return Site(tmp_path_factory.mktemp("north")).hospital.settings.site_file()


def run_as_site(site: SiteFile, *command: str) -> subprocess.CompletedProcess[str]:
    """Run a command as a newly started site would, and not as root."""
    environment = build_federation_environment(1, site.state_folder) | prepare_site_state(site)
    profile = replace(build_site_profile(site), gpus=True)
    # That user exists only in a user namespace, so it still owns the test's files and can run its Python.
    unshare = ["unshare", "--user", "--map-user=65534", "--map-group=65534"] if os.geteuid() == 0 else []
    with tempfile.TemporaryDirectory() as scratch:
        return subprocess.run(
            unshare + replace(profile, write=(*profile.write, Path(scratch))).command(command),
            env=environment | {"TMPDIR": scratch, "HOME": scratch},
            cwd=scratch,
            capture_output=True,
            text=True,
            timeout=900,
            check=False,
        )


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("g++"), reason="Inductor needs g++ on a CPU")
def test_a_restarted_site_finds_what_it_has_compiled(site: SiteFile) -> None:
    for misses_and_hits in ("1 0", "0 1"):
        done = run_as_site(site, sys.executable, "-c", COMPILE)
        assert done.stdout.strip() == misses_and_hits, done.stderr


def test_a_site_can_do_what_triton_does_to_its_cache(site: SiteFile) -> None:
    script = """
        /sbin/ldconfig -p | grep -q libc.so
        mkdir -p "$TRITON_CACHE_DIR/key/tmp" && cd "$TRITON_CACHE_DIR/key"
        touch tmp/kernel && mv tmp/kernel . && rmdir tmp
    """
    done = run_as_site(site, "sh", "-ec", script)
    assert done.returncode == 0, done.stderr
    assert (site.state_folder / COMPILE_CACHE_FOLDER / "triton" / "key" / "kernel").exists()


def test_a_symlink_in_place_of_the_cache_is_not_followed(site: SiteFile, tmp_path: Path) -> None:
    site.state_folder.mkdir(exist_ok=True)
    (site.state_folder / COMPILE_CACHE_FOLDER).symlink_to(tmp_path)
    assert COMPILE_CACHE_VARIABLE not in prepare_site_state(site)
    assert tmp_path not in [path.resolve() for path in build_site_profile(site).write]


def test_a_plugin_neither_knows_nor_can_write_the_cache(
    site: SiteFile, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in prepare_site_state(site).items():
        monkeypatch.setenv(name, value)
    script = 'test -z "$TRITON_CACHE_DIR$TORCHINDUCTOR_CACHE_DIR" && ! touch "$0/kernel"'
    command = ["sh", "-c", script, site.state_folder / COMPILE_CACHE_FOLDER]
    with ProcessTree() as tree:
        options = {"read": [], "model_folder": None, "gpu_index": None, "threads": 1}
        assert start_isolated(tree, command, scratch_folder=tmp_path, **options).wait(60) == 0


def test_workers_have_a_cache_that_their_site_does_not_read(
    site: SiteFile, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv(COMPILE_CACHE_VARIABLE, raising=False)
    plan = WorkerPlan(settings=WorkerSettings(), device="cuda", threads=1, model_cache=tmp_path)
    other = plan.model_copy(update={"model_cache": tmp_path / "other"})
    assert (
        len({None, create_user_cache("commands"), *(each.create_compile_cache() for each in (plan, other))})
        == 4
    )
    monkeypatch.setenv(COMPILE_CACHE_VARIABLE, prepare_site_state(site)[COMPILE_CACHE_VARIABLE])
    assert plan.create_compile_cache() == site.state_folder / COMPILE_CACHE_FOLDER / "workers"


def test_an_upgrade_empties_the_cache(site: SiteFile) -> None:
    prepare_site_state(site)
    (kernel := site.state_folder / COMPILE_CACHE_FOLDER / "kernel").touch()
    upgrade(site.state_folder.with_name("hospital.toml"))
    assert not kernel.exists()


def test_a_cache_that_others_can_write_is_not_used(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    folder = create_user_cache("commands")
    assert folder is not None
    folder.parent.chmod(0o777)
    assert create_user_cache("commands") is None


@pytest.mark.parametrize("is_sandboxed", [False, True])
def test_a_command_compiles_at_home_or_else_in_a_temporary_folder(tmp_path: Path, is_sandboxed: bool) -> None:
    (scratch := tmp_path / "tmp").mkdir()
    command = [sys.executable, "-c", CONFIGURE]
    done = subprocess.run(
        Sandbox(read=(REPOSITORY,), write=(scratch,)).command(command) if is_sandboxed else command,
        env=build_federation_environment(1, tmp_path) | {"HOME": str(tmp_path), "TMPDIR": str(scratch)},
        cwd=scratch,
        capture_output=True,
        timeout=300,
        check=True,
    )
    *folders, threads = json.loads(done.stdout)
    expected = f"{scratch}/collegium-kernels-" if is_sandboxed else f"{tmp_path}/.cache/collegium-kernels/"
    assert [each.startswith(expected) for each in folders] == [True, True]
    assert threads == (1 if is_sandboxed else 2)
