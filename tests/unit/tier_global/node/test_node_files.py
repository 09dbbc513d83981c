"""Tests for the node's round folder, lock and configuration, and the coordinator's cache and backoff."""

from pathlib import Path
from typing import Any

import pytest

from collegium.common.system.retry import INITIAL_BACKOFF_S, MAX_BACKOFF_S, Backoff
from contracts.digests import sha256_digest
from tests.support.errors import raises_invalid_adapter
from tests.support.global_sim import INITIAL_ADAPTER, MANIFEST, SimStore
from tests.support.memory_consortium import SimClock
from tests.support.node_settings import set_settings
from tier_global.coordinator.roster import NodeIdCache
from tier_global.errors import NodeRefusalError, SetupError
from tier_global.node.config import NodeConfig
from tier_global.node.round_folder import RoundFolder
from tier_global.rounds.stages import Stage

CONFIG: dict[str, Any] = {
    "address": "0x" + "11" * 20,
    "key_file": "node.key",
    "rpc_url": "http://127.0.0.1:8545",
    "deployment_file": "/etc/deployment.json",
    "state_folder": "state",
    "hub_url": "https://hub.example.org",
    "allowed_bundles": ["0x" + "ab" * 32],
}


# The folder


PARENT = sha256_digest(INITIAL_ADAPTER)


def make_round_folder(state_folder: Path, task: int = 1, round_number: int = 1) -> RoundFolder:
    return RoundFolder(state_folder, task, round_number, SimStore({PARENT: INITIAL_ADAPTER}))


def test_file_is_fetched_once_and_again_if_corrupted(tmp_path: Path) -> None:
    store, downloads = SimStore({PARENT: INITIAL_ADAPTER}), []
    for spoils in (False, True, False):
        files = RoundFolder(tmp_path, 1, 1, store).files
        assert files.path(PARENT).read_bytes() == INITIAL_ADAPTER
        downloads.append(len(store.fetched))
        if spoils:
            files.path(PARENT).write_bytes(INITIAL_ADAPTER[:-1] + b"!")
    assert downloads == [1, 1, 2]


def test_round_files_are_private(tmp_path: Path) -> None:
    """An adapter that was never proposed reveals more about the records than the network agreed to."""
    files = make_round_folder(tmp_path).files
    file = files.path(files.write_bytes(b"an adapter"))
    assert file.stat().st_mode & 0o077 == file.parent.stat().st_mode & 0o077 == 0


def test_only_earlier_rounds_of_the_task_are_deleted(tmp_path: Path) -> None:
    folders = {
        key: make_round_folder(tmp_path, *key).path for key in ((1, 1), (1, 2), (1, 10), (11, 1), (2, 1))
    }

    make_round_folder(tmp_path, 1, 2).prune_earlier_rounds()

    assert {key for key, path in folders.items() if path.exists()} == {(1, 2), (1, 10), (11, 1), (2, 1)}


def test_what_a_killed_job_left_behind_is_removed(tmp_path: Path) -> None:
    folder = make_round_folder(tmp_path)
    stale = folder.path / "train-killed"
    stale.mkdir()
    with folder.work_folder(Stage.TRAIN) as work:
        assert not stale.exists()
        assert list(work.iterdir()) == []
    assert not work.exists()


def test_a_write_that_fails_leaves_nothing(tmp_path: Path) -> None:
    folder, tensors = make_round_folder(tmp_path), MANIFEST.decode(INITIAL_ADAPTER)
    with raises_invalid_adapter("tensor_missing"):
        folder.files.write_adapter(MANIFEST, [("layer.b", tensors["layer.b"])])
    assert [path for path in folder.path.rglob("*") if path.is_file()] == []
    assert folder.files.write_adapter(MANIFEST, reversed(tensors.items())) == PARENT


def test_one_worker_at_a_time_for_each_task(tmp_path: Path) -> None:
    clock = SimClock()
    deadline_unix_s = clock.now_unix_s() + 5
    next_round = make_round_folder(tmp_path, round_number=2)
    with make_round_folder(tmp_path).task_lock(deadline_unix_s, clock):
        with pytest.raises(NodeRefusalError) as refusal, next_round.task_lock(deadline_unix_s, clock):
            raise AssertionError("two workers at once")
        assert refusal.value.code == "busy"
        assert clock.now_unix_s() >= deadline_unix_s
        with make_round_folder(tmp_path, task=2).task_lock(deadline_unix_s, clock):
            pass
    with next_round.task_lock(deadline_unix_s, clock):
        pass


# The configuration


def test_paths_are_relative_to_the_config_file(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    set_settings(file, **CONFIG)

    config = NodeConfig.load(file)

    assert config.key_file == tmp_path / "node.key"
    assert config.deployment_file == Path("/etc/deployment.json")


@pytest.mark.parametrize(
    ("change", "named"),
    [
        ({"address": "0x12"}, "address"),
        ({"rpc_url": "file:///etc/passwd"}, "rpc_url"),
        ({"inner_backend": "/bin/true"}, "inner_backend"),
        ({"allowed_bundles": []}, "allowed_bundles"),
        ({"allowed_bundles": ["ab" * 32]}, "allowed_bundles"),
        ({"private_key": "0x"}, "private_key"),
    ],
)
def test_a_wrong_field_is_named(tmp_path: Path, change: dict[str, object], named: str) -> None:
    file = tmp_path / "node.toml"
    set_settings(file, **CONFIG | change)

    with pytest.raises(SetupError, match=named):
        NodeConfig.load(file)


def test_a_missing_configuration_is_named(tmp_path: Path) -> None:
    with pytest.raises(SetupError, match=r"node\.toml.*No such file"):
        NodeConfig.load(tmp_path / "node.toml")


# Node ID cache


def test_node_id_cache_round_trips(tmp_path: Path) -> None:
    cache = NodeIdCache(tmp_path / "connections.json")
    assert cache.read() == {}
    cache.write({1 << 63: CONFIG["address"]})

    assert NodeIdCache(tmp_path / "connections.json").read() == {1 << 63: CONFIG["address"]}


@pytest.mark.parametrize("text", ["", "{", "[]", '{"x": "0x"}', "null"])
def test_corrupt_node_id_cache_is_treated_as_empty(tmp_path: Path, text: str) -> None:
    (tmp_path / "connections.json").write_text(text)
    assert NodeIdCache(tmp_path / "connections.json").read() == {}


def test_unwritable_node_id_cache_is_ignored(tmp_path: Path) -> None:
    NodeIdCache(tmp_path / "missing" / "connections.json").write({1: "0x"})


# Backoff


def test_backoff_doubles_up_to_a_limit() -> None:
    clock = SimClock()
    backoff = Backoff[str](clock)
    assert backoff.is_ready("a")
    delays_s = []
    for _ in range(8):
        backoff.record_failure("a")
        assert not backoff.is_ready("a")
        assert backoff.is_ready("b")
        began_unix_s = clock.now_unix_s()
        while not backoff.is_ready("a"):
            clock.sleep(1)
        delays_s.append(clock.now_unix_s() - began_unix_s)
    assert delays_s == sorted(delays_s)
    assert (delays_s[0], delays_s[1], delays_s[-1]) == (
        INITIAL_BACKOFF_S,
        2 * INITIAL_BACKOFF_S,
        MAX_BACKOFF_S,
    )
