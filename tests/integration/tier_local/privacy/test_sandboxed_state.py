"""A process in the site's real sandbox can stop the site, but can undo neither a charge nor an opt-out."""

import shutil
import subprocess
import sys

import pytest

from tests.integration.collegium.common.machine.test_backup import back_up, restore
from tests.integration.tier_local.privacy.test_budget import approve_variant, site, task, work_anew  # noqa: F401
from tests.support.kind_tasks import DraftedTask, Site, run
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.hospital.decisions import refuse_task
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.withdrawal import withdraw
from tier_local.nvflare.runners.sandbox_profiles import build_site_profile
from tier_local.site.checkpoints import CHECKPOINTS_FOLDER
from tier_local.site.policy.egress import ROW_MARKS, read_rows
from tier_local.site.policy.marks import Marks
from tier_local.site.policy.privacy_budget import RESTORED_FILE, update_marks

# ruff: noqa: F811 # the imported fixtures

pytestmark = pytest.mark.usefixtures("no_memory_limit")
ATTACK_MARKS = """
    rm -rf marks; mv marks gone; mv marks checkpoints/; mkdir -p empty; mv -T empty marks
    for mark in marks/*; do rmdir $mark; mv $mark marks/other; mv $mark checkpoints/; mv -T empty $mark; done
"""
APPEND_TWO_ROWS = """
import pathlib
from tier_local.site.policy.egress import lock_egress_log
for _ in range(2):
    with lock_egress_log(pathlib.Path.cwd()) as log:
        log.append(log.rows[-1].entry)
"""


def run_in_sandbox(site: Site, script: str, shell: str = "sh") -> int:
    settings = site.hospital.settings.site_file()
    command = build_site_profile(settings).command([shell, "-c", script])
    return subprocess.run(command, cwd=settings.state_folder, check=False, timeout=120).returncode


def recover(site: Site, *arguments: object, exit_code: int = 0) -> None:
    run(
        "hospital",
        "budget",
        "--recover",
        "--assume-spent",
        *arguments,
        "--config",
        site.home,
        exit_code=exit_code,
    )


@pytest.mark.parametrize(
    "attack",
    ["rm egress.jsonl head.json", "cp old/egress.jsonl old/head.json .", ": > egress.jsonl; rm head.json"],
)
def test_spent_budget_cannot_be_reset(site: Site, task: DraftedTask, attack: str) -> None:
    assert work_anew(site, task) is None
    assert run_in_sandbox(site, "mkdir old && cp egress.jsonl head.json old") == 0
    assert work_anew(site, task) is None
    spent = site.hospital.read_privacy_budget().total.epsilon
    assert run_in_sandbox(site, f"{ATTACK_MARKS}\n{attack}") == 0
    assert work_anew(site, task) is Rule.EGRESS_LOG
    with pytest.raises(PolicyRefusalError):
        site.hospital.read_privacy_budget()
    recover(site, "--spec", task.file)
    assert site.hospital.read_privacy_budget().total.epsilon >= spent
    assert work_anew(site, task) is Rule.PRIVACY_BUDGET


def test_recovery_needs_every_task_that_was_charged(site: Site, task: DraftedTask) -> None:
    assert work_anew(site, task) is None
    other = approve_variant(site, task, name="other")
    refuse_task(site.hospital, task.spec.digest)
    run_in_sandbox(site, f"{ATTACK_MARKS}\nrm -rf ./*")
    recover(site, exit_code=2)
    assert work_anew(site, other) is Rule.PRIVACY_BUDGET
    recover(site, "--spec", task.file)
    assert task.spec.digest in {each.digest for each in site.hospital.read_privacy_budget().tasks}


def test_a_restored_site_cannot_skip_the_recovery(site: Site, task: DraftedTask) -> None:
    backup, old = back_up(site.home), site.home
    site.home = restore(backup)
    site.hospital = Hospital.load(site.home / "hospital.toml")
    shutil.copytree(old / "records", site.home / "records", dirs_exist_ok=True)
    site.run("resume")
    assert run_in_sandbox(site, f"{ATTACK_MARKS}\nrm {RESTORED_FILE}") == 0
    assert work_anew(site, task) is Rule.PRIVACY_BUDGET


@pytest.mark.parametrize(
    "attack", ["rm records.sqlite", "rm records.sqlite records.key", "cp old/records.sqlite ."]
)
def test_opt_outs_cannot_be_undone(site: Site, task: DraftedTask, attack: str) -> None:
    withdraw(site.hospital, [], [], [], ["P0-1"], dry_run=False)
    assert run_in_sandbox(site, "mkdir old && cp records.sqlite old") == 0
    withdraw(site.hospital, [], [], [], ["P0-2"], dry_run=False)
    assert work_anew(site, task, "statistics") is None
    assert run_in_sandbox(site, f"{ATTACK_MARKS}\n{attack}") == 0
    assert {work_anew(site, task, kind) for kind in ("train", "statistics")} == {Rule.CONSENT}


def test_a_trigger_cannot_swallow_an_opt_out(site: Site) -> None:
    trigger = "CREATE TRIGGER t BEFORE INSERT ON withdrawn_patients BEGIN SELECT RAISE(IGNORE); END"
    script = f"import sqlite3; sqlite3.connect('records.sqlite').executescript({trigger!r})"
    assert run_in_sandbox(site, script, sys.executable) == 0
    with pytest.raises(PolicyRefusalError) as refused:
        withdraw(site.hospital, [], [], [], ["P0-1"], dry_run=False)
    assert refused.value.rule is Rule.CONSENT


def test_an_honest_site_logs_and_deletes_checkpoints_in_its_sandbox(site: Site, task: DraftedTask) -> None:
    state = site.home / "state"
    assert work_anew(site, task) is None
    assert run_in_sandbox(site, APPEND_TWO_ROWS, sys.executable) == 0
    assert run_in_sandbox(site, f"rm -r {CHECKPOINTS_FOLDER}/*") == 0
    assert len(Marks(state).select(ROW_MARKS)) == 3
    update_marks(state)
    assert [each.length for each in Marks(state).select(ROW_MARKS)] == [len(read_rows(state))]


def test_a_symlink_does_not_widen_the_next_sandbox(site: Site) -> None:
    (site.home / "state" / CHECKPOINTS_FOLDER).symlink_to(site.home)
    assert run_in_sandbox(site, f"touch {site.home}/planted") != 0
