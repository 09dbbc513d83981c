"""The SuperLink persists its registered nodes across restarts."""

import stat
from pathlib import Path

import pytest
from flwr.common.constant import NOOP_ACCOUNT_NAME, NOOP_FLWR_AID
from flwr.superlink.federation import NoOpFederationManager

from tier_global.flower.patches.node_registry import PersistentNodeState
from tier_global.flower.patches.object_store import HardenedObjectStore

KEY = b"-----BEGIN PUBLIC KEY-----\n" + b"a" * 160 + b"\n-----END PUBLIC KEY-----\n"


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(PersistentNodeState, "folder", tmp_path / "nodes", raising=False)
    return tmp_path / "nodes"


def start_link_state() -> PersistentNodeState:
    """Return the link state of a newly started SuperLink."""
    return PersistentNodeState(NoOpFederationManager(), HardenedObjectStore())


def test_registered_node_and_its_name_survive_a_restart() -> None:
    start_link_state().create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30, name="0x12")
    state = start_link_state()
    node = state.get_node_id_by_public_key(KEY)
    assert node is not None
    assert state.nodes[node].name == "0x12"
    with pytest.raises(ValueError, match="in use"):
        state.create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30)


def test_node_deleted_before_it_ever_connected_stays_deleted(folder: Path) -> None:
    state = start_link_state()
    state.delete_node(NOOP_FLWR_AID, state.create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30))
    assert not list(folder.iterdir())
    assert start_link_state().get_node_id_by_public_key(KEY) is None
    assert state.create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30), "it may begin anew"


def test_node_is_not_registered_if_its_file_cannot_be_written(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = start_link_state()
    with monkeypatch.context() as full:
        full.setattr("tier_global.flower.patches.node_registry.atomic_write", _no_space)
        with pytest.raises(OSError, match="full"):
            state.create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30)
    assert state.create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30)


def _no_space(*_: object, **__: object) -> None:
    raise OSError("the disk is full")


def test_interrupted_registration_can_be_repeated(folder: Path) -> None:
    """Otherwise the SuperLink would know the node, but the proxy would not."""
    start_link_state().create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30)
    (file,) = folder.iterdir()
    file.rename(folder / ".partial-1")
    state = start_link_state()
    assert not list(folder.iterdir())
    assert state.create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30)
    assert [each.name for each in folder.iterdir()] == [file.name]


def test_proxy_user_can_check_for_a_node_file_but_not_read_it(folder: Path) -> None:
    start_link_state().create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30)
    (file,) = folder.iterdir()
    assert [stat.S_IMODE(each.stat().st_mode) for each in (folder, file)] == [0o711, 0o600]


def test_addresses_are_limited_and_end_with_their_last_node(folder: Path) -> None:
    def list_addresses() -> set[str]:
        return {each.name for each in folder.glob(".addresses/*")}

    state = start_link_state()
    keys = (KEY, KEY.replace(b"a", b"b"))
    first, second = (state.create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, key, 30) for key in keys)
    for address in (*(f"192.0.2.{number}" for number in range(6)), "../1", ""):
        state.record_address(first, address)
    state.record_address(second, "192.0.2.5")
    assert list_addresses() == {f"192.0.2.{number}" for number in range(2, 6)}
    state.delete_node(NOOP_FLWR_AID, first)
    assert list_addresses() == {"192.0.2.5"}
    start_link_state()
    assert not list_addresses()


def test_corrupt_file_does_not_affect_other_nodes(folder: Path, caplog: pytest.LogCaptureFixture) -> None:
    start_link_state().create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, KEY, 30)
    (folder / "x").write_text("{")
    assert start_link_state().get_node_id_by_public_key(KEY) is not None
    assert [record.levelname for record in caplog.records] == ["ERROR"]
