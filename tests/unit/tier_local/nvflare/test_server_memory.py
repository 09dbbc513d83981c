"""Tests for the allocator and garbage collector settings that limit the server's memory."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.unit.tier_local.nvflare.provisioning.test_kit import make_kit
from tier_local.nvflare.provisioning.kit import KitRole
from tier_local.nvflare.runners.environment import SERVER_ENVIRONMENT, SITE_ENVIRONMENT
from tier_local.nvflare.runners.participant import build_environment
from tier_local.site.settings import SiteFile

_GARBAGE = """
import collections, gc, json, weakref
from tier_local.nvflare.main_process import tune_garbage_collector

class Message:
    def __init__(self):
        self.future = [self]
        self.parts = [{} for _ in range(20)]

held = [{} for _ in range(200_000)]  # stands for imported modules
OFTEN
most, alive = 0, set()
on_their_way = collections.deque(maxlen=100)
for _ in range(5_000):
    message = Message()
    on_their_way.append(message)
    alive.add(weakref.ref(message, alive.discard))
    most = max(most, len(alive))
print(json.dumps(most))
"""


def peak_uncollected_messages(often: str) -> int:
    done = subprocess.run(
        [sys.executable, "-c", _GARBAGE.replace("OFTEN", often)], capture_output=True, text=True, check=True
    )
    return int(json.loads(done.stdout))


@pytest.mark.slow
def test_messages_with_reference_cycles_are_collected_promptly() -> None:
    """A hundred are in flight at any time, so they survive the youngest generation's collection."""
    assert peak_uncollected_messages("tune_garbage_collector()") < 400 < 1_000 < peak_uncollected_messages("")


def test_server_returns_freed_memory_to_the_os_and_a_site_keeps_it(tmp_path: Path) -> None:
    server, site = make_kit(tmp_path / "server", KitRole.SERVER), make_kit(tmp_path / "site", KitRole.SITE)
    site.site_files_folder.mkdir(parents=True, exist_ok=True)
    SiteFile(
        site=site.name,
        data_folder=tmp_path,
        model_cache=tmp_path,
        threads=2,
        progress_file=tmp_path / "progress",
        policy_file=tmp_path / "policy.json",
        state_folder=tmp_path / "state",
    ).write(site.site_files_folder / f"{site.name}.json")
    assert build_environment(server).items() >= SERVER_ENVIRONMENT.items()
    assert build_environment(site).items() >= SITE_ENVIRONMENT.items()
    assert not build_environment(server).items() & SITE_ENVIRONMENT.items()
    assert not build_environment(site).keys() & SERVER_ENVIRONMENT.keys()
