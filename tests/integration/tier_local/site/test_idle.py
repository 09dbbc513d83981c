"""A site keeps its model between requests, and frees it when it is idle or the policy changes."""

import json
import os
import resource
import threading
import weakref
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psutil
import pytest

from tests.support.devices import make_hospital
from tests.support.one_hospital import make_task, run_request
from tests.support.replies import decode_refusal_rule
from tier_local.common.rules import Rule
from tier_local.messages import is_failure
from tier_local.site.cache import SiteCache
from tier_local.site.idle import IdleTimer, evict_idle_models, return_freed_memory
from tier_local.site.policy.defaults import write_policy

pytestmark = pytest.mark.usefixtures("no_memory_limit")


class WarmSite:
    def __init__(self, folder: Path) -> None:
        self.spec, self.hospital = make_task(folder, "builtin"), make_hospital(folder, "cpu")
        self.parent = (folder / "task/adapter.safetensors").read_bytes()
        self.cache, self.freed = SiteCache(), threading.Event()
        self.train()
        assert self.cache.learner is not None
        weakref.finalize(next(self.cache.learner.with_adapter(None).parameters()), self.freed.set)

    def train(self, **settings: float) -> None:
        site = self.hospital.site_file().model_copy(update=settings)
        assert not is_failure(run_request(site, self.spec, "train", self.parent, cache=self.cache))

    def set_limits(self, **limits: float | None) -> None:
        file = self.hospital.policy_file
        write_policy(file, json.loads(file.read_text()) | {"resources": limits})


@pytest.fixture
def warm(tmp_path: Path) -> Iterator[WarmSite]:
    site = WarmSite(tmp_path)
    with closing(site.cache):
        yield site


def test_model_is_kept_until_the_timeout_and_then_loaded_again(warm: WarmSite) -> None:
    warm.train()
    assert not warm.freed.is_set()
    warm.train(idle_timeout_seconds=0.1)
    assert warm.freed.wait(60)
    assert not warm.cache.records.files
    warm.train()


def test_work_on_another_task_evicts_the_idle_model(warm: WarmSite) -> None:
    assert not is_failure(run_request(warm.hospital.site_file(), warm.spec, "evaluate", warm.parent))
    assert warm.freed.is_set()


def test_model_is_not_evicted_within_a_round(tmp_path: Path) -> None:
    freed = threading.Event()
    timer = IdleTimer(freed.set, 600, tmp_path, grace_s=600)
    evict_idle_models(tmp_path)
    timer.cancel()
    assert not freed.is_set()


def test_closing_spares_the_running_request(warm: WarmSite) -> None:
    with warm.cache.use(warm.hospital.site_file()):
        warm.cache.close()
        assert not warm.freed.is_set()
    assert warm.freed.is_set()


def test_refusal_frees_the_model(warm: WarmSite) -> None:
    warm.hospital.policy_file.with_name("STOP").touch()
    reply = run_request(warm.hospital.site_file(), warm.spec, "train", warm.parent, cache=warm.cache)
    assert decode_refusal_rule(reply) is Rule.PAUSED
    assert warm.freed.is_set()


def test_limits_can_be_tightened_and_relaxed(warm: WarmSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "3")
    before = resource.getrlimit(resource.RLIMIT_DATA)
    warm.set_limits(max_memory_bytes=1 << 38, gpu_memory_fraction=None)
    warm.train()
    assert (warm.freed.is_set(), os.environ["CUDA_VISIBLE_DEVICES"]) == (True, "")
    warm.set_limits(max_memory_bytes=None, gpu_memory_fraction=1.0)
    warm.train()
    assert (resource.getrlimit(resource.RLIMIT_DATA), os.environ["CUDA_VISIBLE_DEVICES"]) == (before, "3")


def test_fragmented_heap_is_returned_to_the_system() -> None:
    blocks = [b"x" * (60_000 + number) for number in range(2_000)]
    blocks = blocks[::100] + blocks[-1:]
    before = psutil.Process().memory_info().rss
    return_freed_memory()
    assert before - psutil.Process().memory_info().rss > 50 << 20


def test_a_job_that_waits_for_the_gpu_obeys_a_pause(warm: WarmSite, monkeypatch: pytest.MonkeyPatch) -> None:
    site, stop = warm.hospital.site_file(), warm.hospital.policy_file.with_name("STOP")
    monkeypatch.setattr("tier_local.site.gpu_queue.may_use_gpu", lambda _: True)
    warm.train()
    with warm.cache.use(site), monkeypatch.context() as patch:
        patch.setattr("tier_local.site.gpu_queue.evict_idle_models", lambda _: stop.touch())
        assert decode_refusal_rule(run_request(site, warm.spec, "train", warm.parent)) is Rule.PAUSED
    stop.unlink()
    assert not warm.freed.is_set()
    # The holder is idle now, and makes room.
    assert not is_failure(run_request(site, warm.spec, "train", warm.parent))
    assert warm.freed.is_set()
