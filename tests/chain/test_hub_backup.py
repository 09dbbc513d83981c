"""Restoring a backup that is older than the chain, on both databases; and upgrades."""

import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from collegium.common.machine.encryption import create_backup_key
from collegium.common.web.errors import NotAllowedError
from collegium.verify.anchors import read_anchors
from contracts.digests import sha256_digest
from contracts.protocol.governance_actions import Admit, Dismiss
from deploy.hub import restore
from orchestrator.audit.queries import AuditRepository
from orchestrator.cli.server import audit_local_operation
from orchestrator.common.clock import SystemClock
from orchestrator.composition import open_artifacts, open_database
from orchestrator.identity.revocation import require_not_dismissed
from orchestrator.identity.tables import PasskeyRecord, SessionRecord
from orchestrator.identity.tokens import TokenService
from orchestrator.worker.loop import Worker, build_worker
from tests.chain.anvil import Anvil, running_anvil
from tests.chain.consortium import OUTSIDER, ChainConsortium
from tests.chain.hub_folder import COUNCIL, HubFolder
from tests.chain.test_hub_init import Killed
from tests.support.backup_keys import RECIPIENT, write_identity
from tests.support.databases import Databases
from tests.support.waiting import until

ARTIFACT = b"an adapter"
DIGEST = sha256_digest(ARTIFACT)
VERIFY = ("audit", "verify", "--from-database")
BACKUP = ("hub", "backup", "--recipient", RECIPIENT)


@pytest.fixture(scope="module")
def anvil(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Anvil]:
    """A separate chain: other tests move the shared one's clock ahead, which ``init`` rejects."""
    with running_anvil(tmp_path_factory.mktemp("anvil") / "anvil.log") as running:
        yield running


def restoring(folder: Path) -> tuple[object, ...]:
    return "hub", "restore", "--identity", write_identity(folder)


def new_hub(folder: Path, anvil: Anvil, *options: str) -> HubFolder:
    hub = HubFolder(folder, anvil)
    hub.give_relayer()
    hub.run("hub", "init", *hub.options(), *COUNCIL, *options)
    open_artifacts(hub.settings).put(DIGEST, [ARTIFACT])
    return hub


@contextmanager
def running_worker(hub: HubFolder) -> Iterator[Worker]:
    """Yield a worker that anchors every row immediately."""
    worker = build_worker(hub.settings.model_copy(update={"flower_home": None, "mode": "development"}))
    worker.anchoring = replace(worker.anchoring, epoch_s=0, epoch_rows=1)
    assert worker.lease is not None
    worker.lease.hold()
    yield worker
    worker.lease.release()
    worker.lease.database.close()


def anchor_all(hub: HubFolder, worker: Worker) -> int:
    """Run the worker until the whole log is anchored, and return the last row's number."""

    def is_anchored() -> bool:
        worker.anchoring.run_once()
        worker.run_once()
        with worker.outbox.database.read() as unit:
            return unit[AuditRepository].last().number == last_anchored(hub)

    until(is_anchored)
    worker.outbox.run_once()
    return last_anchored(hub)


def last_anchored(hub: HubFolder) -> int:
    epochs = read_anchors(hub.settings.chain_rpc_url(), hub.settings.deployment(), ())
    return epochs[-1].last if epochs else 0


def test_backup_older_than_the_chain_restores_and_catches_up(
    anvil: Anvil, tmp_path: Path, databases: Databases, monkeypatch: pytest.MonkeyPatch
) -> None:
    hub = new_hub(tmp_path / "hub", anvil, f"--database-url={databases.empty(tmp_path / 'database')}")
    backup = tmp_path / "backup"
    old_token = (hub.settings.token_folder / "admin").read_text().strip()
    with running_worker(hub) as worker:
        anchor_all(hub, worker)
        # The backup has an epoch that is closed and not yet sent, and a row behind it.
        audit_local_operation(hub.settings, "before")
        assert worker.anchoring.run_once() is not None
        audit_local_operation(hub.settings, "last_saved")
        saved = hub.run(*VERIFY)["rows"]
        hub.run(*BACKUP, "--out", backup)
        audit_local_operation(hub.settings, "lost")
        anchored = anchor_all(hub, worker)
        assert "stop it first" in hub.run_failing(3, *restoring(tmp_path), backup, "--replace")
    relayer = hub.settings.relayer_key().read_bytes().strip()
    assert not any(secret in backup.read_bytes() for secret in (relayer, DIGEST[2:].encode()))

    shutil.rmtree(hub.folder)
    create_backup_key(other := tmp_path / "other.key")
    hub.run_failing(2, "hub", "restore", backup, "--replace", "--identity", other)
    (truncated := tmp_path / "truncated").write_bytes(backup.read_bytes()[:-1])
    hub.run_failing(2, *restoring(tmp_path), truncated, "--replace")
    assert not hub.folder.exists()
    assert "--replace" in hub.run_failing(3, *restoring(tmp_path), backup)
    assert hub.settings.relayer_key().read_bytes().strip() == relayer
    with monkeypatch.context() as patch, pytest.raises(Killed):  # noqa: PT012
        patch.setattr(restore, "migrate", _die)
        hub.run(*restoring(tmp_path), backup, "--replace")
    assert "`collegium hub restore`" in hub.run_failing(2, "hub", "init")
    hub.run(*restoring(tmp_path), backup)

    assert open_artifacts(hub.settings).read(DIGEST, 100) == ARTIFACT
    with closing(open_database(hub.settings)) as database:
        tokens = TokenService(database, SystemClock())
        assert tokens.authenticate(old_token) is None
        assert tokens.authenticate((hub.settings.token_folder / "admin").read_text().strip()) is not None
    lost = f"--accept-gap {saved + 1}-{anchored}"
    assert lost in hub.run_failing(3, *VERIFY)
    assert lost in hub.run_failing(3, *VERIFY, "--accept-gap", f"{saved + 2}-{anchored}")
    with running_worker(hub) as worker:
        assert anchor_all(hub, worker) > anchored
    assert hub.run(*VERIFY, *lost.split())["gaps"] == [[saved + 1, anchored]]
    hub.run("hub", "projection")


def test_restore_does_not_revive_revoked_credentials(anvil: Anvil, tmp_path: Path) -> None:
    hub, backup = new_hub(tmp_path / "hub", anvil), tmp_path / "backup"
    consortium, node = ChainConsortium(anvil, tmp_path, hub.settings.deployment()), OUTSIDER
    consortium.execute_action(Admit(node=node, signer=node, group=1))
    hub.run("admin", "dashboard-link", "--user", "Ada", "--new-admin")
    with running_worker(hub) as worker:
        worker.indexer.run_once()
        with worker.outbox.database.write() as unit:
            require_not_dismissed(unit, node)
            unit.add(PasskeyRecord(1, "laptop", b"id", b"key", 0, 0))
    hub.run(*BACKUP, "--out", backup)
    consortium.execute_action(Dismiss(node=node))

    report = str(hub.run(*restoring(tmp_path), backup, "--replace"))
    assert all(each in report for each in ("Ada", "dashboard-link"))
    # No worker has run since the restore.
    with closing(open_database(hub.settings)) as database, database.read() as unit:
        assert [unit.count(table) for table in (PasskeyRecord, SessionRecord)] == [0, 0]
        with pytest.raises(NotAllowedError):
            require_not_dismissed(unit, node)
    hub.run("admin", "dashboard-link", "--user", "Ada")


def _die(*_: object) -> None:
    raise Killed


def test_upgrade_backs_up_first_and_damaged_backups_are_reported(
    anvil: Anvil, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hub, backup = new_hub(tmp_path / "hub", anvil), tmp_path / "backup"
    unit = hub.folder / "systemd" / "collegium-api.service"
    original = unit.read_text()
    unit.write_text("of the version before")
    hub.run("hub", "upgrade")
    with monkeypatch.context() as patch:
        patch.setattr("deploy.hub.upgrade.revisions", lambda: ["newer"])
        assert "--recipient" in hub.run_failing(2, "hub", "upgrade")
    hub.run("hub", "upgrade", "--out", before := tmp_path / "before", "--recipient", RECIPIENT)
    assert unit.read_text() == original
    hub.run(*restoring(tmp_path), before, "--replace")
    assert hub.run(*VERIFY)["gaps"] == []

    (stored,) = hub.settings.artifact_folder.glob(f"*/{DIGEST[2:]}")
    stored.write_bytes(b"rotten")
    assert DIGEST in hub.run_failing(1, *BACKUP, "--out", backup)
    assert "exists" in hub.run_failing(2, *BACKUP, "--out", backup)
    hub.run(*restoring(tmp_path), backup, "--replace")
    with backup.open("ab") as file:
        file.write(b"\0")
    assert "damaged" in hub.run_failing(2, *restoring(tmp_path), backup, "--replace")
