"""A site's workers as a job of a real Slurm cluster with two nodes."""

import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from tests.support.devices import run_doctor
from tests.support.federation import provision
from tests.support.local_world import make_world, run
from tests.support.one_hospital import make_task, run_request
from tests.support.replies import decode_success
from tests.support.slurm import list_jobs, run_slurm, slurm_cluster, unavailable_reason
from tests.support.workers import NO_LIMITS, find_workers, ignore, make_hospital_with_workers, wait_until
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.nvflare.provisioning.hospital import HospitalSettings
from tier_local.nvflare.runners.sandbox_profiles import build_site_profile
from tier_local.site.cache import SiteCache
from tier_local.site.workers.group import WorkerGroup
from tier_local.site.workers.launcher import LAUNCHER_VARIABLE, serve_launches
from tier_local.site.workers.settings import SlurmSettings, WorkerSettings

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_memory_limit")]
MakeHospital = Callable[..., HospitalSettings]


@pytest.fixture(scope="module")
def site_address() -> Iterator[str]:
    if reason := unavailable_reason():
        pytest.skip(reason)
    with slurm_cluster() as address:
        yield address


@pytest.fixture
def make_hospital(
    site_address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[MakeHospital]:
    """Sets up a hospital and its launcher. Afterwards, no job and no worker may be left."""

    def make(device: str = "cpu", strategy: str = "ddp", **slurm: Any) -> HospitalSettings:
        workers = {
            "site_address": site_address,
            "strategy": strategy,
            "allow_plain_traffic": slurm.get("nodes", 1) > 1,
            "slurm": {"queue_timeout_seconds": 120} | slurm,
        }
        hospital = make_hospital_with_workers(tmp_path, device, workers)
        environment = stack.enter_context(serve_launches(hospital.site_file().worker_plan))
        monkeypatch.setenv(LAUNCHER_VARIABLE, environment[LAUNCHER_VARIABLE])
        return hospital

    with ExitStack() as stack:
        yield make
    wait_until(lambda: not list_jobs() and not find_workers(tmp_path))


def fail_to_start(hospital: HospitalSettings, while_waiting: Callable[[], None] = ignore) -> Rule:
    plan = hospital.site_file().worker_plan
    assert plan is not None
    with pytest.raises(PolicyRefusalError) as refusal:
        WorkerGroup(plan, NO_LIMITS, while_waiting).close()
    return refusal.value.rule


def test_sandboxed_site_shards_a_model_over_two_nodes(make_hospital: MakeHospital, tmp_path: Path) -> None:
    spec = make_task(tmp_path, "builtin")
    checks = run_doctor(make_hospital(strategy="fsdp", nodes=2), spec)
    assert checks["trial round"].state == "ok", checks["trial round"].detail
    assert checks["device"].detail.count(f"on {socket.gethostname()}") == 2


@pytest.mark.fault
def test_deployed_round_runs_inside_the_sites_job_which_dies_with_the_site(
    site_address: str, tmp_path: Path
) -> None:
    world, name = make_world(tmp_path), "hospital-1"
    federation = provision(world, (name,))
    workers = WorkerSettings(site_address=site_address, slurm=SlurmSettings())
    federation.kits[name].write_site_file(
        federation.site_file(name).model_copy(update={"device": "cpu", "workers": workers})
    )
    command = world.job("train", tmp_path / "out")
    command[command.index("--network") + 1] = str(federation.network_file("deployed.json"))
    try:
        federation.start("server")
        federation.start(name)
        wait_until(federation.all_sites_connected)
        done = run(*command)
        assert done.returncode == 0, done.stderr
        assert list_jobs() == ["RUNNING"]
        federation.processes[name].kill()
        wait_until(lambda: not list_jobs() and not find_workers(tmp_path))
    finally:
        federation.stop()


def test_sandboxed_site_cannot_authenticate_to_slurm(make_hospital: MakeHospital) -> None:
    (option,) = (word for word in run_slurm("scontrol", "show", "config") if word.startswith("socket="))
    command = ["munge", "--no-input", f"--{option}"]
    assert run_slurm(*command)
    profile = build_site_profile(make_hospital("cuda").site_file())
    assert subprocess.run(profile.command(command), check=False).returncode != 0


def test_job_is_reused_replaced_after_preemption_and_released_when_idle(
    make_hospital: MakeHospital, tmp_path: Path
) -> None:
    spec, site = make_task(tmp_path, "builtin"), make_hospital().site_file()
    parent = (tmp_path / "task/adapter.safetensors").read_bytes()
    expected = decode_success(
        run_request(site.model_copy(update={"workers": None}), spec, "evaluate", parent)
    )
    with closing(SiteCache()) as cache:
        assert decode_success(run_request(site, spec, "train", parent, cache=cache)).device == "cpu"
        (job,) = list_jobs("%i")
        assert decode_success(run_request(site, spec, "evaluate", parent, cache=cache)) == expected
        assert list_jobs("%i") == [job]
        run_slurm("srun", "--partition=urgent", "--nodes=2", "--cpus-per-task=2", "true")
        assert run_slurm("squeue", "--noheader", "--states=all", f"--jobs={job}", "--format=%T") == [
            "PREEMPTED"
        ]
        wait_until(lambda: not find_workers(tmp_path))
        impatient = site.model_copy(update={"idle_timeout_seconds": 1})
        assert decode_success(run_request(impatient, spec, "evaluate", parent, cache=cache)) == expected
        wait_until(lambda: not list_jobs())


def test_queued_job_has_the_settings_and_yields_to_a_pause(make_hospital: MakeHospital) -> None:
    hospital = make_hospital(
        "cuda",
        partition="closed",
        account="research",
        nodes=2,
        gpu_type="a100",
        memory_gib=3,
        time_limit_minutes=7,
    )

    def stop_once_queued() -> None:
        if job := list_jobs("%T %P %a %D %m %l %b"):
            assert job[:-1] == ["PENDING", "closed", "research", "2", "3G", "7:00"]
            assert job[-1].endswith("gpu:a100:1")
            raise PolicyRefusalError(Rule.PAUSED, "")

    assert fail_to_start(hospital, stop_once_queued) is Rule.PAUSED


@pytest.mark.parametrize("partition", ["closed", "unknown"])
def test_job_that_does_not_start_is_a_refusal(make_hospital: MakeHospital, partition: str) -> None:
    assert fail_to_start(make_hospital(partition=partition, queue_timeout_seconds=1)) is Rule.WORKERS


def test_cancelled_job_is_a_refusal(make_hospital: MakeHospital) -> None:
    def cancel() -> None:
        run_slurm("scancel", "--name=collegium", "--state=RUNNING")

    assert fail_to_start(make_hospital(), cancel) is Rule.WORKERS
