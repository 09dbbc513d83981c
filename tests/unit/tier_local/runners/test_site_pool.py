"""The number of a simulation's workers, and their devices."""

import pytest

from tier_local.runners import site_pool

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
