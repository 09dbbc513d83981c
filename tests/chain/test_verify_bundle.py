"""``collegium verify --bundle`` with a real evidence bundle, and with tampered ones."""

import io
import json
import re
import warnings
import zipfile
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from collegium.common.chain.errors import RpcMissingDataError
from collegium.common.web.errors import UnavailableError
from collegium.verify import evidence as verifying
from collegium.verify.cli import app
from collegium.verify.evidence import verify_bundle
from collegium.verify.snapshot import read_snapshot, record_snapshot
from contracts.audit import evidence
from contracts.audit.log import AuditEntry, AuditRow, epoch_root
from contracts.protocol.events import Attested
from orchestrator.artifacts.folder import FolderArtifactStore
from orchestrator.audit.queries import AuditRepository
from orchestrator.chain.reader import RpcChainReader
from orchestrator.common.clock import SystemClock
from orchestrator.database import SqlDatabase
from orchestrator.reports.evidence import EvidenceService
from orchestrator.worker.indexer import Indexer
from orchestrator.worker.retention import RetentionService
from tests.chain.anvil import Anvil, running_anvil
from tests.chain.consortium import APPEAL_S, COUNCIL_LINE, OUTSIDER, RELAYER_KEY, ChainConsortium
from tests.chain.provider import tampering_proxy
from tests.chain.scripted_nodes import RoundScript
from tests.chain.test_verify_gaps import without_logs
from tests.support.databases import new_database, open_test_database

ENTRY = AuditEntry(
    time_unix_s=1_000, principal="ada", role="admin", operation="o", outcome="done", correlation_id="c"
)
Files = dict[str, bytes]


@dataclass(frozen=True)
class BundleCase:
    """Rows 1 to 3 were anchored, a round was played, 4 to 6 were anchored; 7 and 8 are newer."""

    consortium: ChainConsortium
    folder: Path
    bundle: bytes
    service: EvidenceService | None = None

    @property
    def files(self) -> Files:
        """The files in the bundle."""
        with zipfile.ZipFile(io.BytesIO(self.bundle)) as opened:
            return {name: opened.read(name) for name in opened.namelist()}

    def verify(self, bundle: bytes, *more: str) -> tuple[int, str]:
        """Verify a bundle, and return the command's exit code and output."""
        (self.folder / "bundle.zip").write_bytes(bundle)
        files = {"bundle": "bundle.zip", "deployment": "deployment.json", "signers": "signers"}
        options = [f"--{name}={self.folder / file}" for name, file in files.items()]
        if "--offline" not in more:
            options.append(f"--rpc-url={self.consortium.anvil.rpc_url}")
        done = CliRunner().invoke(app, [*options, "--task=1", *more])
        assert "Traceback" not in done.output
        return done.exit_code, done.output


def three_more_rows(database: SqlDatabase, consortium: ChainConsortium) -> None:
    with database.write() as unit:
        rows = [unit[AuditRepository].append(ENTRY) for _ in range(3)]
    consortium.send("Anchors", "anchor", epoch_root(rows), rows[0].number, rows[-1].number, key=RELAYER_KEY)


@pytest.fixture(scope="module")
def case(anvil: Anvil, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BundleCase]:
    folder = tmp_path_factory.mktemp("bundle")
    consortium, database = ChainConsortium.deploy(anvil, folder), open_test_database(new_database(folder))
    task, deployment = consortium.create_task(rounds=2), consortium.deployment
    three_more_rows(database, consortium)
    consortium.play_round(task)
    three_more_rows(database, consortium)
    with database.write() as unit:
        for _ in range(2):
            unit[AuditRepository].append(ENTRY)
    reader = RpcChainReader(anvil.rpc_url, deployment)
    Indexer(database, reader, SystemClock(), deployment.block, 0).run_once()
    (folder / "deployment.json").write_bytes(deployment.to_json())
    (folder / "signers").write_text(COUNCIL_LINE)
    service = EvidenceService(
        database, FolderArtifactStore(consortium.artifacts.folder, 1 << 20), deployment, (anvil.rpc_url,)
    )
    yield BundleCase(consortium, folder, b"".join(service.bundle(task)), service)
    database.close()


def zipped(files: Files, *more: tuple[str, bytes], compression: int = zipfile.ZIP_STORED) -> bytes:
    with zipfile.ZipFile(file := io.BytesIO(), "w", compression) as opened, warnings.catch_warnings():
        warnings.simplefilter("ignore")  # about duplicate names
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
        rows.append(
            AuditRow.after(rows[-1] if rows else None, **dict(ENTRY.model_copy(update={"principal": "eve"})))
        )
    return files | {evidence.AUDIT_LOG: "".join(f"{row.line()}\n" for row in rows).encode()}


def test_a_bundle_is_checked_without_the_hub(case: BundleCase) -> None:
    code, output = case.verify(case.bundle)
    assert code == 0, output
    assert re.search(r"audit log: 8\D+6\b", output)
    assert re.search(r"checked: 2\b.*audit log", output)
    assert "facts agree, 1 " in output
    assert "pinned: council" in output
    assert re.search(r"audit log: 8\D+0\b", case.verify(case.bundle, "--anchored-by", OUTSIDER)[1])


def test_a_changed_or_missing_adapter_is_wrong(case: BundleCase) -> None:
    files = case.files
    name = evidence.artifact_name(case.consortium.views.round(1, 1).proposals[0].adapter_digest)
    code, output = case.verify(zipped(files | {name: files[name][:-1] + b"\x01"}))
    assert code == 1
    assert re.search("WRONG: round 1:.*digest.*accepted adapter", output)
    code, output = case.verify(case.bundle.replace(files[name], files[name][:-1] + b"\x01"))
    assert (code, "is damaged" in output) == (2, True)
    del files[name]
    code, output = case.verify(zipped(files))
    assert (code, "but is missing" in output) == (1, True)


def with_log(change: Callable[[bytes], bytes]) -> Callable[[Files], Files]:
    return lambda files: files | {evidence.AUDIT_LOG: change(files[evidence.AUDIT_LOG])}


@pytest.mark.parametrize(
    ("change", "code", "fragment"),
    [
        (with_log(lambda log: log.replace(b"ada", b"eve", 1)), 1, "row 1 .*edited"),
        (with_log(lambda log: log + b"[" * 100_000), 1, "line 9 "),
        (rewritten, 1, "1 to 3 .*root"),
        (lambda files: cut(files, 7, 8), 1, "index says 8"),
        (lambda files: cut(files, 0, 0), 1, "1 to 3 .*missing"),
        (lambda files: cut(files, 4, 4), 3, "ONLY IF .*5 to 6"),
        (lambda files: with_json(cut(files, 0, 0), evidence.INDEX, rounds_closed=0), 2, "outdated"),
        (lambda files: with_json(files, evidence.INDEX, rounds_closed=2), 2, "endpoint shows 1"),
        (lambda files: with_json(files, evidence.INDEX, task=2), 2, "task 2"),
        (lambda files: with_json(files, evidence.DEPLOYMENT, anchors=OUTSIDER), 2, "another deployment"),
        (lambda files: files | {evidence.INDEX: b"[" * 100_000}, 2, "index or deployment"),
        (lambda files: files | {"artifacts/../../x": b""}, 2, "'artifacts/../../x'"),
        (lambda files: {evidence.README: b""}, 2, "lacks index.json"),
    ],
)
def test_a_changed_bundle_is_never_ok(
    case: BundleCase, change: Callable[[Files], Files], code: int, fragment: str
) -> None:
    found, output = case.verify(zipped(change(case.files)))
    assert found == code, output
    assert re.search(fragment, output)


def test_a_hostile_zip_is_refused(case: BundleCase, monkeypatch: pytest.MonkeyPatch) -> None:
    plain = zipped(case.files)
    sizes = plain.rindex(b"PK\x01\x02") + 20
    for data, fragment in (
        (zipped(case.files, compression=zipfile.ZIP_DEFLATED), "is compressed"),
        (zipped(case.files, (evidence.AUDIT_LOG, b"")), "audit.jsonl twice"),
        (plain[:sizes] + (1 << 30).to_bytes(4, "little") * 2 + plain[sizes + 8 :], "claim more bytes"),
        (case.bundle[:-30], "damaged"),
        (b"", "damaged"),
    ):
        code, output = case.verify(data)
        assert (code, fragment in output) == (2, True), output
    monkeypatch.setattr(verifying, "MAX_READ_BYTES", 200)
    assert re.search(r"list of files.*\b200\b", case.verify(case.bundle)[1])


def test_incompatible_options_exit_with_2(case: BundleCase) -> None:
    for more in ("--watch", "--artifacts=folder", "--anchored-by=nobody", f"--bundle={case.folder}"):
        assert case.verify(case.bundle, more)[0] == 2


def test_outdated_bundle_gives_no_verdict(case: BundleCase) -> None:
    with case.consortium.anvil.rolled_back():
        case.consortium.play_round(1)
        code, output = case.verify(case.bundle)
    assert (code, "outdated" in output) == (2, True), output


def test_a_bundle_verifies_after_a_refused_proposal_and_then_the_chain_are_gone(tmp_path: Path) -> None:
    with running_anvil(tmp_path / "anvil.log") as anvil:
        consortium = ChainConsortium.deploy(anvil, tmp_path)
        task, deployment = consortium.create_task(rounds=1), consortium.deployment
        number = consortium.open_round(task)
        consortium.play_round(task, RoundScript(harmful=consortium.views.round(task, number).proposers[:1]))
        (refused,) = (each for each in consortium.views.round(task, number).proposals if not each.accepted)
        anvil.pass_time(APPEAL_S)
        with closing(open_test_database(new_database(tmp_path))) as database:
            reader, store = (
                RpcChainReader(anvil.rpc_url, deployment),
                FolderArtifactStore(consortium.artifacts.folder, 1 << 20),
            )
            Indexer(database, reader, SystemClock(), deployment.block, 0).run_once()
            assert RetentionService(database, store, SystemClock(), 0).sweep() == [refused.adapter_digest]
            case = BundleCase(
                consortium,
                tmp_path,
                b"".join(EvidenceService(database, store, deployment, (anvil.rpc_url,)).bundle(task)),
            )
        (tmp_path / "deployment.json").write_bytes(deployment.to_json())
        (tmp_path / "signers").write_text(COUNCIL_LINE)
        code, output = case.verify(case.bundle)
        model = consortium.views.round(task, number).aggregate_digest
    assert code == 0, output
    assert evidence.artifact_name(refused.adapter_digest) not in case.files
    assert case.verify(case.bundle)[0] == 2
    code, output = case.verify(case.bundle, "--offline")
    assert (code, model[2:] in output, "OFFLINE" in output) == (3, True, True), output
    result, _ = json.JSONDecoder().raw_decode(case.verify(case.bundle, "--offline", "--json")[1])
    assert (result["ok"], result["data"]["is_offline"], result["data"]["wrong"]) == (False, True, None)


def test_tampered_chain_data_fails_with_and_without_the_chain(case: BundleCase) -> None:
    files, data = case.files, case.files[evidence.CHAIN]
    facts, logs = read_snapshot(data, case.consortium.deployment, 1), json.loads(data)["logs"]
    attested = next(each.event for each in facts.events if isinstance(each.event, Attested))
    signature, model = attested.signature[2:], attested.aggregate_digest
    for changed, code in (
        ({evidence.CHAIN: data.replace(signature[:64].encode(), b"1" * 64)}, 1),
        ({evidence.CHAIN: data.replace(model[2:].encode(), b"1" * 64)}, 1),
        (with_json(files, evidence.CHAIN, logs=[log for log in logs if signature not in log["data"]]), 1),
        ({evidence.artifact_name(model): b"another model"}, 1),
        (with_json(files, evidence.CHAIN, logs=[{}]), 2),
        (with_json(files, evidence.CHAIN, results={}), 2),
        ({evidence.CHAIN: b"[" * 100_000}, 2),
    ):
        for mode in ((), ("--offline",)):
            found, output = case.verify(zipped(files | changed), *mode)
            assert found == code, output


def test_only_the_chain_exposes_an_unsigned_forgery(case: BundleCase) -> None:
    data = case.files[evidence.CHAIN]
    facts = read_snapshot(data, case.consortium.deployment, 1)
    forged = data.replace(facts.blocks[facts.block].hash[2:].encode(), b"1" * 64)
    bundle = zipped(case.files | {evidence.CHAIN: forged})
    assert (case.verify(bundle, "--offline")[0], case.verify(bundle)[0]) == (3, 1)


def test_offline_check_needs_the_right_keys_and_chain_data(case: BundleCase, tmp_path: Path) -> None:
    (tmp_path / "other").write_text(f"council 1 {OUTSIDER}")
    assert case.verify(case.bundle, "--offline", f"--signers={tmp_path / 'other'}")[0] == 1
    unpinned = [
        f"--bundle={case.folder}/bundle.zip",
        f"--deployment={case.folder}/deployment.json",
        "--task=1",
    ]
    for mode in ((), ("--offline",)):
        assert CliRunner().invoke(app, [*unpinned, *mode]).exit_code == 2
    assert case.verify(case.bundle, "--offline", "--rpc-url=http://127.0.0.1:1")[0] == 2
    without = zipped({name: data for name, data in case.files.items() if name != evidence.CHAIN})
    assert (case.verify(without, "--offline")[0], case.verify(without)[0]) == (2, 0)


def test_export_follows_the_chain_and_not_the_projection(case: BundleCase) -> None:
    assert case.service is not None
    with case.consortium.anvil.rolled_back():
        case.consortium.play_round(1)
        later = replace(case, bundle=b"".join(case.service.bundle(1)))
        assert case.verify(zipped(later.files | {evidence.CHAIN: case.files[evidence.CHAIN]}))[0] == 1
    assert case.verify(later.bundle, "--offline")[0] == 3
    with pytest.raises(UnavailableError):
        replace(case.service, rpc_urls=("http://127.0.0.1:1",)).bundle(1)


def test_bundle_is_verified_with_the_councils_address(case: BundleCase) -> None:
    (file := case.folder / "bundle.zip").write_bytes(case.bundle)
    at, url = case.consortium.deployment, case.consortium.anvil.rpc_url
    done = CliRunner().invoke(
        app, ["--task=1", f"--bundle={file}", f"--council={at.council}", f"--rpc-url={url}"]
    )
    assert done.exit_code == 0, done.output


def test_bundle_is_not_blamed_for_events_that_the_endpoint_omits(case: BundleCase, tmp_path: Path) -> None:
    consortium = case.consortium
    assert case.service is not None
    with consortium.anvil.rolled_back():
        # The replay of task 1 does not need the request of another task's round.
        consortium.request_round(consortium.create_task())
        (file := tmp_path / "bundle.zip").write_bytes(b"".join(case.service.bundle(1)))
        with (
            tampering_proxy(consortium.anvil.rpc_url, without_logs([consortium.anvil.head()])) as url,
            pytest.raises(RpcMissingDataError),
        ):
            verify_bundle(file, [url], consortium.deployment, 1)


def test_snapshot_joins_logs_that_were_read_in_parts(
    case: BundleCase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("collegium.verify.chain_source._RECENT_BLOCKS", 5)
    data, facts = record_snapshot(case.consortium.anvil.rpc_url, case.consortium.deployment, 1)
    assert read_snapshot(data, case.consortium.deployment, 1) == facts
