"""Private files and file locks."""

from pathlib import Path

import pytest

from collegium.common.system.files import locked_folder, read_private, try_lock, write_private


def test_a_private_file_is_not_overwritten_if_that_is_forbidden(tmp_path: Path) -> None:
    write_private(key := tmp_path / "key", "first", overwrite=False)
    with pytest.raises(FileExistsError):
        write_private(key, "second", overwrite=False)
    assert read_private(key) == "first"
    assert list(tmp_path.iterdir()) == [key]


def test_shared_locks_exclude_only_exclusive_ones(tmp_path: Path) -> None:
    (file := tmp_path / "lock").touch()
    with file.open() as writer:
        with file.open() as first, file.open() as second:
            assert try_lock(first, shared=True)
            assert try_lock(second, shared=True)
            assert not try_lock(writer)
        assert try_lock(writer)


def test_a_folder_is_locked_only_within_the_block(tmp_path: Path) -> None:
    with locked_folder(tmp_path), pytest.raises(BlockingIOError), locked_folder(tmp_path, blocking=False):
        pass
    with locked_folder(tmp_path, blocking=False):
        assert list(tmp_path.iterdir()) == []
