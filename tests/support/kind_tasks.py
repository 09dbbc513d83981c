"""A drafted task of any kind, and a hospital that takes part in it, both driven through the CLI."""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any, get_args
from unittest.mock import Mock

from contracts.digests import sha256_digest
from contracts.job import GrantedUse, JobKind
from contracts.task import TaskSpec
from tests.integration.collegium.common.machine import test_backup
from tests.support.kind_data import Rows, write_rows
from tests.support.node_settings import set_settings
from tests.support.one_hospital import run_request
from tier_local.common.files import read_spec
from tier_local.hospital.decisions import approve_task, refuse_task
from tier_local.hospital.hospital import Hospital
from tier_local.learning.data.rows import PATIENT_COLUMNS
from tier_local.learning.tasks.task import Task
from tier_local.messages import Deliver, FileReference, JobHeader, Meta, encode_request
from tier_local.site.handlers import handle_request
from tier_local.site.policy.approval import build_grant
from tier_local.site.policy.defaults import build_default_policy, write_policy
from tier_local.site.policy.schema import OutsideWeights


def run(*arguments: object, exit_code: int = 0) -> Any:
    """Run `collegium ARGUMENTS` in this process, and return its result."""
    return test_backup.run(*arguments, exit_code=exit_code).get("data")


def run_for_error(*arguments: object, exit_code: int) -> str | None:
    """Like `run`, but return the error's code, if any."""
    return (test_backup.run(*arguments, exit_code=exit_code).get("error") or {}).get("code")


class DraftedTask:
    """A task that is drafted and built. `changes` are merged into the draft's tables.

    It has no noise unless `options` has `--private` or `--epsilon`. Without a patient, a row is a person.
    """

    def __init__(
        self, folder: Path, kind: str, rows: Rows, options: Sequence[object] = (), **changes: Any
    ) -> None:
        self.folder, self.cache = folder, f"--model-cache={folder / 'models'}"
        self.rows, self.draft, self.file = folder / "rows.jsonl", folder / "draft.json", folder / "task.json"
        toml = folder / "draft.toml"
        if not any(str(each).startswith(("--private", "--epsilon")) for each in options):
            options = [*options, "--no-private"]
        if rows[0].keys().isdisjoint({*PATIENT_COLUMNS, "subject"}) and "patient=" not in str(options):
            options = [*options, "--one-row-per-person"]
        run("draft", write_rows(self.rows, rows), "--kind", kind, *options, self.cache, "--out", toml)
        self.draft.write_text(json.dumps(Task.load(toml).expand().update(**changes).settings))
        run("submit", self.draft, "--dry-run", self.cache, "--out", folder)
        self.spec, self.initial = read_spec(self.file), (folder / "adapter.safetensors").read_bytes()


class Site:
    """A hospital with the default policy, and without a certificate."""

    def __init__(self, home: Path, name: str = "north") -> None:
        self.home = home
        (home / "records").mkdir(parents=True)
        file = home / "hospital.toml"
        set_settings(file, name=name, network="aurora", ca_fingerprint="00" * 32, data_folder="records")
        self.hospital = Hospital.load(file)
        write_policy(self.hospital.settings.policy_file, build_default_policy(name))

    def run(self, *arguments: object, exit_code: int = 0) -> Any:
        return run("hospital", *arguments, "--config", self.home, exit_code=exit_code)

    def join(self, task: DraftedTask, dataset: str = "default", rows: Rows | None = None) -> None:
        """Register records for a task, waive differential privacy if it has none, and approve all uses."""
        file = task.rows if rows is None else write_rows(self.home / "upload.jsonl", rows)
        if self.hospital.read_policy().approves(task.spec.digest):
            refuse_task(self.hospital, task.spec.digest)
        options = ["--spec", task.file, "--dataset", dataset]
        is_per_record = task.spec.privacy is not None and task.spec.privacy.unit == "record"
        declared = ["--one-row-per-person"] if is_per_record else []
        self.run("dataset", file, *options, "--register", "--revoke-others", *declared)
        waiver = self.hospital.get_protection(dataset).describe_waiver().disclosure_digest
        self.approve(task.spec, dataset, None if task.spec.privacy else waiver)

    def approve(self, spec: TaskSpec, dataset: str = "default", waiver: str | None = None) -> None:
        grant = build_grant(dataset, 1000, get_args(GrantedUse), outside_weights=get_args(OutsideWeights))
        approve_task(self.hospital, spec, grant, waiver=waiver)

    def deliver(self, spec: TaskSpec, model: bytes, digest: str | None = None) -> Meta:
        site = self.hospital.settings.site_file().model_copy(update={"progress_file": self.home / "progress"})
        text, digest = spec.canonical_bytes().decode(), digest or sha256_digest(model)
        job = JobHeader(kind="deliver", spec=text, parent_digest=digest, round_number=1)
        request = Deliver(job=job, model=FileReference(owner_cell="server", reference="0"))
        return handle_request(
            site, encode_request(request), Mock(fetch=lambda _, into, __: into.write(model))
        )

    def request(self, task: DraftedTask, kind: JobKind) -> Meta:
        site = self.hospital.settings.site_file().model_copy(update={"progress_file": self.home / "progress"})
        return run_request(site, task.spec, kind, task.initial)
