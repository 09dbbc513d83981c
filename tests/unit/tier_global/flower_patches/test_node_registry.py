"""The SuperLink knows its nodes again, and nobody else."""

import stat
from pathlib import Path

import pytest
from flwr.common.constant import NOOP_ACCOUNT_NAME, NOOP_FLWR_AID
from flwr.superlink.federation import NoOpFederationManager

from tier_global.flower_patches.node_registry import PersistentNodeState
from tier_global.flower_patches.object_store import HardenedObjectStore

KEY = b"-----BEGIN PUBLIC KEY-----\n" + b"a" * 160 + b"\n-----END PUBLIC KEY-----\n"


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(PersistentNodeState, "folder", tmp_path / "nodes", raising=False)
    return tmp_path / "nodes"


def start_link_state() -> PersistentNodeState:
    """The state of a SuperLink that starts."""
    return PersistentNodeState(NoOpFederationManager(), HardenedObjectStore())


def test_a_registered_node_is_known_after_a_restart_by_its_name() -> None:
    start_link_state().create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30, name="0x12")
    state = start_link_state()
    node = state.get_node_id_by_public_key(KEY)
    assert node is not None
    assert state.nodes[node].name == "0x12"
    with pytest.raises(ValueError, match="in use"):
        state.create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30)


def test_a_node_that_was_removed_is_not_although_it_never_came(folder: Path) -> None:
    state = start_link_state()
    state.delete_node(NOOP_FLWR_AID, state.create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30))
    assert not list(folder.iterdir())
    assert start_link_state().get_node_id_by_public_key(KEY) is None
    assert state.create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30), "it may begin anew"


def test_a_node_that_cannot_be_written_down_is_not_registered(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = start_link_state()
    with monkeypatch.context() as full:
        full.setattr("tier_global.flower_patches.node_registry.atomic_write", _no_space)
        with pytest.raises(OSError, match="full"):
            state.create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30)
    assert state.create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30)


def _no_space(*_: object, **__: object) -> None:
    raise OSError("the disk is full")


def test_a_node_whose_registration_was_killed_can_be_registered(folder: Path) -> None:
    """Else the SuperLink would know it, and the proxy would not."""
    start_link_state().create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30)
    (file,) = folder.iterdir()
    file.rename(folder / ".partial-1")
    state = start_link_state()
    assert not list(folder.iterdir())
    assert state.create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30)
    assert [each.name for each in folder.iterdir()] == [file.name]


def test_the_proxy_can_look_as_another_user_and_read_nothing(folder: Path) -> None:
    start_link_state().create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30)
    (file,) = folder.iterdir()
    assert [stat.S_IMODE(each.stat().st_mode) for each in (folder, file)] == [0o711, 0o600]


def test_a_file_that_is_none_keeps_no_other_node_out(folder: Path, caplog: pytest.LogCaptureFixture) -> None:
    start_link_state().create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30)
    (folder / "x").write_text("{")
    assert start_link_state().get_node_id_by_public_key(KEY) is not None
    assert [record.levelname for record in caplog.records] == ["ERROR"]
