"""Artifact retention: what is removed after a while, and what never is."""

import os
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from contracts.digests import sha256_digest
from orchestrator.artifacts import folder as folder_module
from orchestrator.audit.service import mask_digest
from orchestrator.chain.ports import Block
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.worker.retention import PARTIAL_UPLOAD_RETENTION_S, RetentionService
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import BY_ADDRESS, INITIAL_ADAPTER, REPORT, task_spec

DAY_S = 24 * 3600
RETENTION_S = 30 * DAY_S


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


def retention(rig: Rig) -> RetentionService:
    return RetentionService(rig.database, rig.artifacts, rig.clock, RETENTION_S)


def age(rig: Rig, days: float) -> None:
    """Set the age of every stored file."""
    for file in rig.artifacts._folder.rglob("*"):
        if file.is_file():
            os.utime(file, (0, rig.clock.unix_s - days * DAY_S))


def is_stored(rig: Rig, digest: str) -> bool:
    return rig.coordinator.head(f"/v1/artifacts/{digest}").status_code == 200


def test_unreferenced_artifact_is_removed_after_the_retention_period(rig: Rig) -> None:
    rig.step()
    digest = rig.put(b"nobody names this")
    age(rig, 29)
    assert retention(rig).sweep() == []
    age(rig, 31)
    assert is_stored(rig, digest)
    assert (retention(rig).sweep(), is_stored(rig, digest)) == ([digest], False)
    assert retention(rig).sweep() == []


def test_storing_an_artifact_again_resets_its_age(rig: Rig) -> None:
    rig.step()
    digest = rig.put(b"nobody names this")
    age(rig, 31)
    file = rig.artifacts._path(digest)
    os.utime(file, (0, rig.clock.unix_s))
    assert not rig.artifacts.remove_if_unused(digest, rig.clock.unix_s - RETENTION_S)
    assert is_stored(rig, digest)
    rig.put(b"nobody names this")
    assert file.stat().st_atime > 0


def test_artifact_set_aside_by_a_killed_sweep_is_restored(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    rig.step()
    digest = rig.put(b"nobody names this, and somebody has just put it again")
    file = rig.artifacts._path(digest)

    def killed(*_: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(folder_module, "_restore", killed)
        with pytest.raises(KeyboardInterrupt):
            rig.artifacts.remove_if_unused(digest, int(file.stat().st_mtime))
    assert not is_stored(rig, digest)
    rig.clock.unix_s = int(file.parent.stat().st_mtime)
    last = Block(9, "0x" + "01" * 32, "0x" + "02" * 32, rig.clock.unix_s)
    with rig.database.write() as unit:
        unit[ProjectionRepository].set_last_block(last, 0)
    assert retention(rig).sweep() == []
    assert is_stored(rig, digest)
    assert list((rig.artifacts._folder / "incoming").iterdir()) == []


def test_all_artifacts_of_a_round_are_kept(rig: Rig) -> None:
    rig.start_task()
    first = rig.play_round(1)
    unnamed = rig.put(b"nobody names this")
    age(rig, 400)
    assert retention(rig).sweep() == [unnamed]
    for digest in (
        task_spec().digest,
        sha256_digest(INITIAL_ADAPTER),
        sha256_digest(REPORT),
        first["aggregate_digest"],
        *(BY_ADDRESS[node] and sha256_digest(BY_ADDRESS[node].adapter(1)) for node in first["proposers"]),
    ):
        assert is_stored(rig, digest)


def test_artifacts_of_pending_intents_are_kept(rig: Rig) -> None:
    rig.step()
    rig.execute_create_task()
    age(rig, 400)
    assert retention(rig).sweep() == []
    assert is_stored(rig, sha256_digest(INITIAL_ADAPTER))


def test_sealed_artifacts_are_kept(rig: Rig) -> None:
    rig.start_task()
    rig.propose_all()
    rig.step()
    assert rig.get("/v1/tasks/1/rounds/1")["proposals"] == []
    age(rig, 400)
    assert retention(rig).sweep() == []


def test_nothing_is_removed_while_the_chain_state_is_unknown(rig: Rig) -> None:
    digest = rig.put(b"nobody names this")
    age(rig, 400)
    assert retention(rig).sweep() == []
    rig.step()
    rig.clock.unix_s += 2 * DAY_S
    assert retention(rig).sweep() == []
    with rig.database.write() as unit:
        unit[ProjectionRepository].clear()
    assert retention(rig).sweep() == []
    rig.clock.unix_s -= 2 * DAY_S
    rig.step()
    assert retention(rig).sweep() == [digest]


def test_unfinished_uploads_are_removed_after_a_day(rig: Rig) -> None:
    rig.step()
    digest = sha256_digest(b"0123456789")
    headers = {"Content-Range": "bytes 0-4/10"}
    assert (
        rig.coordinator.put(f"/v1/artifacts/{digest}", content=b"01234", headers=headers).status_code == 202
    )
    incoming = rig.artifacts._folder / "incoming"
    (part,) = incoming.iterdir()
    os.utime(part, (0, rig.clock.unix_s - PARTIAL_UPLOAD_RETENTION_S))
    retention(rig).sweep()
    assert part.exists()
    os.utime(part, (0, rig.clock.unix_s - PARTIAL_UPLOAD_RETENTION_S - 1))
    retention(rig).sweep()
    assert list(incoming.iterdir()) == []


def test_the_worker_sweeps(rig: Rig) -> None:
    rig.step()
    digest = rig.put(b"nobody names this")
    age(rig, 31)
    replace(rig.new_worker(), retention=retention(rig)).run_once()
    assert not is_stored(rig, digest)
    assert [
        (row["principal"], row["role"], row["operation"], row["body_digest"])
        for row in rig.get("/v1/audit")["items"]
    ] == [
        ("coordinator", "coordinator", "put_artifact", mask_digest(digest)),
        ("retention", "host", "remove_artifact", mask_digest(digest)),
    ]
