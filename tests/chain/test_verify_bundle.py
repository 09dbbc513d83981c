"""A bundle that the real hub made of a real chain, checked by ``collegium verify``; and hostile ones."""

import io
import json
import warnings
import zipfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from collegium.verify import evidence as verifying
from collegium.verify.cli import app
from contracts.audit import evidence
from contracts.audit.log import AuditEntry, AuditRow, epoch_root
from orchestrator.artifacts.folder import FolderArtifactStore
from orchestrator.audit.queries import AuditRepository
from orchestrator.chain.factory import open_reader
from orchestrator.common.clock import SystemClock
from orchestrator.database import SqlDatabase
from orchestrator.reports.compliance.evidence import EvidenceService
from orchestrator.worker.indexer import Indexer
from tests.chain.anvil import Anvil
from tests.chain.driver import COUNCIL_LINE, GIVER, Acts, Stage
from tests.support.databases import new_database, open_test_database

ENTRY = AuditEntry(
    time_unix_s=1_000, principal="ada", role="admin", operation="o", outcome="done", correlation_id="c"
)
Files = dict[str, bytes]


@dataclass(frozen=True)
class Scene:
    """Rows 1 to 3 were anchored, a round was played, 4 to 6 were anchored; 7 and 8 are newer."""

    stage: Stage
    folder: Path
    bundle: bytes

    @property
    def files(self) -> Files:
        """What is in the bundle."""
        with zipfile.ZipFile(io.BytesIO(self.bundle)) as opened:
            return {name: opened.read(name) for name in opened.namelist()}

    def verify(self, bundle: bytes, *more: str) -> tuple[int, str]:
        """The command's exit code and words."""
        (self.folder / "bundle.zip").write_bytes(bundle)
        files = {"bundle": "bundle.zip", "deployment": "deployment.json", "signers": "signers"}
        options = [f"--{name}={self.folder / file}" for name, file in files.items()]
        done = CliRunner().invoke(app, [*options, "--task=1", f"--rpc-url={self.stage.anvil.rpc_url}", *more])
        assert "Traceback" not in done.output
        return done.exit_code, done.output


def three_more_rows(database: SqlDatabase, stage: Stage) -> None:
    with database.write() as unit:
        rows = [unit[AuditRepository].append(ENTRY) for _ in range(3)]
    stage.send("Anchors", "anchor", epoch_root(rows), rows[0].number, rows[-1].number)


@pytest.fixture(scope="module")
def scene(anvil: Anvil, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    folder = tmp_path_factory.mktemp("bundle")
    stage, database = Stage(anvil, folder / "artifacts"), open_test_database(new_database(folder))
    task, deployment = stage.create_task(rounds=2), stage.deployment
    three_more_rows(database, stage)
    stage.play(task, stage.open_round(task), Acts())
    three_more_rows(database, stage)
    with database.write() as unit:
        for _ in range(2):
            unit[AuditRepository].append(ENTRY)
    reader = open_reader(anvil.rpc_url, deployment)
    Indexer(database, reader, SystemClock(), deployment.block, 0).run_once()
    (folder / "deployment.json").write_bytes(deployment.to_json())
    (folder / "signers").write_text(COUNCIL_LINE)
    service = EvidenceService(database, FolderArtifactStore(stage.artifacts, 1 << 20), deployment)
    yield Scene(stage, folder, b"".join(service.bundle(task)))
    database.close()


def zipped(files: Files, *more: tuple[str, bytes], compression: int = zipfile.ZIP_STORED) -> bytes:
    with zipfile.ZipFile(file := io.BytesIO(), "w", compression) as opened, warnings.catch_warnings():
        warnings.simplefilter("ignore")  # of a name that is there twice
        for name, data in (*files.items(), *more):
            opened.writestr(name, data)
    return file.getvalue()


def with_json(files: Files, name: str, **changes: Any) -> Files:
    return files | {name: json.dumps(json.loads(files[name]) | changes).encode()}


def cut(files: Files, rows: int, stated: int) -> Files:
    log = b"".join(files[evidence.AUDIT_LOG].splitlines(keepends=True)[:rows])
    return with_json(files, evidence.INDEX, last_audit_row=stated) | {evidence.AUDIT_LOG: log}


def rewritten(files: Files) -> Files:
    rows: list[AuditRow] = []
    for _ in range(8):
        rows.append(AuditRow.after(rows[-1] if rows else None, ENTRY.model_copy(update={"principal": "eve"})))
    return files | {evidence.AUDIT_LOG: "".join(f"{row.line()}\n" for row in rows).encode()}


def test_a_bundle_is_checked_without_the_hub(scene: Scene) -> None:
    code, said = scene.verify(scene.bundle)
    assert code == 0, said
    assert "audit log: 8 rows, 6 of them" in said
    assert "not checked: 2 rows of the audit log" in said
    assert "facts agree, 1 could not be checked" in said
    assert "pinned: council" in said
    assert "audit log: 8 rows, 0 of them" in scene.verify(scene.bundle, "--anchored-by", GIVER)[1]


def test_a_changed_or_missing_adapter_is_wrong(scene: Scene) -> None:
    files, name = scene.files, evidence.artifact_name(scene.stage.view(1, 1).proposals[0].adapter_digest)
    code, said = scene.verify(zipped(files | {name: files[name][:-1] + b"\x01"}))
    assert (code, "WRONG: round 1: the digest of the accepted adapter" in said) == (1, True)
    code, said = scene.verify(scene.bundle.replace(files[name], files[name][:-1] + b"\x01"))
    assert (code, "the bundle is damaged" in said) == (2, True)
    del files[name]
    code, said = scene.verify(zipped(files))
    assert (code, "but is missing" in said) == (1, True)


def with_log(change: Callable[[bytes], bytes]) -> Callable[[Files], Files]:
    return lambda files: files | {evidence.AUDIT_LOG: change(files[evidence.AUDIT_LOG])}


@pytest.mark.parametrize(
    ("change", "code", "fragment"),
    [
        (with_log(lambda log: log.replace(b"ada", b"eve", 1)), 1, "row 1 was edited"),
        (with_log(lambda log: log + b"[" * 100_000), 1, "line 9 "),
        (rewritten, 1, "rows 1 to 3 are not what"),
        (lambda files: cut(files, 7, 8), 1, "it ends with row 7, and the bundle's index says 8"),
        (lambda files: cut(files, 0, 0), 1, "rows 1 to 3 are missing"),
        (lambda files: cut(files, 4, 4), 3, "ok ONLY IF rows 5 to 6 are newer than the bundle"),
        (lambda files: with_json(cut(files, 0, 0), evidence.INDEX, rounds_closed=0), 2, "outdated"),
        (lambda files: with_json(files, evidence.INDEX, rounds_closed=2), 2, "the endpoint shows 1"),
        (lambda files: with_json(files, evidence.INDEX, task=2), 2, "task 2"),
        (lambda files: with_json(files, evidence.DEPLOYMENT, anchors=GIVER), 2, "another deployment"),
        (lambda files: files | {evidence.INDEX: b"[" * 100_000}, 2, "index or deployment"),
        (lambda files: files | {"artifacts/../../x": b""}, 2, "not an expected file"),
        (lambda files: {evidence.README: b""}, 2, "lacks index.json"),
    ],
)
def test_a_changed_bundle_is_never_ok(
    scene: Scene, change: Callable[[Files], Files], code: int, words: str
) -> None:
    found, said = scene.verify(zipped(change(scene.files)))
    assert (found, words in said) == (code, True), said


def test_a_hostile_zip_is_refused(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    plain = zipped(scene.files)
    sizes = plain.rindex(b"PK\x01\x02") + 20
    for data, words in (
        (zipped(scene.files, compression=zipfile.ZIP_DEFLATED), "is compressed"),
        (zipped(scene.files, (evidence.AUDIT_LOG, b"")), "audit.jsonl twice"),
        (plain[:sizes] + (1 << 30).to_bytes(4, "little") * 2 + plain[sizes + 8 :], "claim more bytes"),
        (scene.bundle[:-30], "damaged"),
        (b"", "damaged"),
    ):
        code, said = scene.verify(data)
        assert (code, words in said) == (2, True), said
    monkeypatch.setattr(verifying, "MAX_READ_BYTES", 200)
    assert "list of files has more than 200 bytes" in scene.verify(scene.bundle)[1]


def test_options_that_do_not_go_with_a_bundle(scene: Scene) -> None:
    for more in ("--watch", "--artifacts=folder", "--anchored-by=nobody", f"--bundle={scene.folder}"):
        assert scene.verify(scene.bundle, more)[0] == 2


def test_a_bundle_from_before_a_round_accuses_nobody(scene: Scene) -> None:
    with scene.stage.anvil.rolled_back():
        scene.stage.play(1, scene.stage.open_round(1), Acts())
        code, said = scene.verify(scene.bundle)
    assert (code, "outdated" in said) == (2, True), said
