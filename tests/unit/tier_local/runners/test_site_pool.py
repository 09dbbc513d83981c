"""The number of a simulation's workers, and their devices."""

from unittest.mock import Mock

import pytest

from tier_local.runners import site_pool
from tier_local.site.policy.resources import GPU_SHARE_VARIABLE

_GIB = 1 << 30


@pytest.fixture(autouse=True)
def _machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.sched_getaffinity", lambda _: set(range(8)))
    monkeypatch.setattr("torch.cuda.device_count", lambda: 0)
    monkeypatch.setattr(site_pool, "measure_free_bytes", lambda: 64 * _GIB)
    monkeypatch.delenv("OMP_NUM_THREADS", raising=False)


@pytest.mark.parametrize(
    ("sites", "threads", "model_gib", "workers"),
    [(20, 1, 0, 8), (3, 1, 0, 3), (20, 4, 0, 2), (20, 16, 0, 1), (20, 1, 18, 3), (20, 1, 100, 1)],
)
def test_workers_fit_the_sites_the_cores_and_the_memory(
    sites: int, threads: int, model_gib: int, workers: int
) -> None:
    assert len(site_pool.plan_workers(sites, threads, model_gib * _GIB)) == workers


def test_openmps_limit_lowers_the_number_of_cores(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OMP_NUM_THREADS", "2")
    assert len(site_pool.plan_workers(20, 1, 0)) == 2


def test_each_worker_sees_one_of_the_visible_gpus(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("torch.cuda.device_count", lambda: 2)
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "5,3")
    assert [each["CUDA_VISIBLE_DEVICES"] for each in site_pool.plan_workers(20, 1, 0)] == ["5", "3"]


@pytest.mark.parametrize(
    ("free_gib", "sites", "model_gib", "gpus"),
    [
        ((80, 80), 20, 1, "01010101"),
        ((80, 80), 3, 1, "010"),
        ((80, 30), 20, 20, "0100"),
        ((80, 1), 20, 40, "01"),
    ],
)
def test_workers_share_the_gpus_as_far_as_they_fit(
    monkeypatch: pytest.MonkeyPatch, free_gib: tuple[int, int], sites: int, model_gib: int, gpus: str
) -> None:
    monkeypatch.setattr("torch.cuda.device_count", lambda: 2)
    monkeypatch.setattr("torch.cuda.mem_get_info", lambda index: (free_gib[index] * _GIB, 80 * _GIB))
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0,1")
    workers = site_pool.plan_workers(sites, 1, 0, model_gib * _GIB)
    assert "".join(each["CUDA_VISIBLE_DEVICES"] for each in workers) == gpus
    for index, free in enumerate(free_gib):
        shares = [
            each.get(GPU_SHARE_VARIABLE) for each in workers if each["CUDA_VISIBLE_DEVICES"] == str(index)
        ]
        if shares != [None]:
            assert len(shares) * model_gib <= sum(80 * float(each) for each in shares) < free


def test_sharing_stops_at_the_hosts_memory_and_at_a_broken_gpu(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("torch.cuda.device_count", lambda: 1)
    monkeypatch.setattr("torch.cuda.mem_get_info", Mock(side_effect=[(80 * _GIB, 80 * _GIB), RuntimeError]))
    monkeypatch.setattr(site_pool, "measure_free_bytes", lambda: 13 * _GIB)
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    assert [len(site_pool.plan_workers(20, 1, 0, _GIB)) for _ in range(2)] == [3, 1]
