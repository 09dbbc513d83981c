"""The demo builds its task within the free memory, and its daemons do not inherit that limit."""

import resource
from pathlib import Path
from types import SimpleNamespace

import pytest
from rich.console import Console

from collegium.common.cli.output import CommandError
from deploy.consortium.deployed.supervisor import Supervisor
from deploy.demo.cli import new_run_folder
from deploy.demo.profile import TINY
from deploy.demo.run import DemoOptions, DemoRun
from tier_local.learning.tasks.task import Task


def test_memory_is_limited_only_during_the_build(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def build(*_: object) -> None:
        raise MemoryError(resource.getrlimit(resource.RLIMIT_DATA))

    monkeypatch.setattr("tier_local.site.policy.resources.count_gpus", lambda: 0)
    monkeypatch.setattr(DemoRun, "_prepare_data", lambda _: Task.load(TINY.draft))
    monkeypatch.setattr(Supervisor, "share_imports", lambda *_, **__: None)
    monkeypatch.setattr(Task, "load_kind", lambda _: SimpleNamespace(model_folder=None))
    monkeypatch.setattr(Task, "build", build)
    before = resource.getrlimit(resource.RLIMIT_DATA)
    with new_run_folder(tmp_path / "run") as layout, pytest.raises(MemoryError) as raised:
        DemoRun(TINY, layout, DemoOptions(1, False, tmp_path), Console(quiet=True)).start()
    assert raised.value.args[0] != before
    assert resource.getrlimit(resource.RLIMIT_DATA) == before


def test_a_larger_model_needs_more_free_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tier_local.site.policy.resources.measure_free_bytes", lambda: 8e9)
    TINY.require_memory()
    with pytest.raises(CommandError) as raised:
        TINY.require_memory(1_000_000_000)
    assert raised.value.code == "not_enough_memory"
