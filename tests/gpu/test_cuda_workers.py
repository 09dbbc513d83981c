"""Workers and the idle timeout on GPUs. Only `make test SUITE=gpu` collects these tests."""

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
import torch

from tests.support.chat_task import ChatTask, build_chat_task
from tests.support.devices import make_hospital, run_doctor
from tests.support.one_hospital import make_task, run_request
from tests.support.replies import decode_success
from tests.support.workers import CASES, Comparison, make_hospital_with_workers, start_two_workers, wait_until
from tier_local.site.cache import SiteCache
from tier_local.site.idle import return_freed_memory
from tier_local.site.policy.defaults import write_policy
from tier_local.site.workers.group import WorkerGroup
from tier_local.site.workers.settings import Parallelism

needs_two_gpus = pytest.mark.skipif(torch.cuda.device_count() < 2, reason="NCCL needs one GPU per rank")
both_strategies = pytest.mark.parametrize("strategy", ["ddp", "fsdp"])


@pytest.fixture(scope="module")
def context(tmp_path_factory: pytest.TempPathFactory) -> ChatTask:
    return build_chat_task(tmp_path_factory.mktemp("training"))


@pytest.fixture(scope="module")
def group(context: ChatTask) -> Iterator[WorkerGroup]:
    with closing(start_two_workers(context, "cuda")) as started:
        yield started


@pytest.mark.real_gpu
@needs_two_gpus
@both_strategies
@pytest.mark.parametrize("case", CASES)
def test_two_gpus_match_one(group: WorkerGroup, context: ChatTask, strategy: Parallelism, case: str) -> None:
    Comparison(group, context, strategy, **CASES[case]).check(tolerance=0.01)


@pytest.mark.real_gpu
@needs_two_gpus
@both_strategies
def test_nccl_works_inside_the_sites_sandbox(tmp_path: Path, strategy: Parallelism) -> None:
    spec = make_task(tmp_path, "builtin")
    checks = run_doctor(
        make_hospital_with_workers(tmp_path, "cuda", {"per_machine": 2, "strategy": strategy}), spec
    )
    assert checks["trial round"].state == "ok", checks["trial round"].detail
    assert "cuda:1" in checks["device"].detail


def test_one_worker_trains_on_the_gpu_inside_its_sandbox(tmp_path: Path) -> None:
    spec, site = make_task(tmp_path, "builtin"), make_hospital_with_workers(tmp_path, "cuda", {}).site_file()
    parent = (tmp_path / "task/adapter.safetensors").read_bytes()
    assert decode_success(run_request(site, spec, "train", parent)).device == "cuda"


def test_idle_site_returns_its_gpu_memory(tmp_path: Path) -> None:
    spec, site = make_task(tmp_path, "builtin"), make_hospital(tmp_path, "cuda").site_file()
    parent = (tmp_path / "task/adapter.safetensors").read_bytes()
    return_freed_memory()
    before = torch.cuda.memory_reserved()
    with closing(SiteCache()) as cache:
        run_request(site, spec, "train", parent, cache=cache)
        assert torch.cuda.memory_reserved() > before
        run_request(site.model_copy(update={"idle_timeout_seconds": 0}), spec, "train", parent, cache=cache)
        wait_until(lambda: torch.cuda.memory_reserved() <= before)


def test_running_site_follows_the_policys_gpu_permission(tmp_path: Path) -> None:
    spec, hospital = make_task(tmp_path, "builtin"), make_hospital(tmp_path, "auto")
    parent = (tmp_path / "task/adapter.safetensors").read_bytes()
    policy = json.loads(hospital.policy_file.read_text())
    with closing(SiteCache()) as cache:
        for fraction, device in ((1.0, "cuda"), (None, "cpu"), (1.0, "cuda")):
            policy["resources"]["gpu_memory_fraction"] = fraction
            write_policy(hospital.policy_file, policy)
            reply = run_request(hospital.site_file(), spec, "train", parent, cache=cache)
            assert decode_success(reply).device == device
