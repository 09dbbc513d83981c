"""Simulated hospitals have the grant of a real `approve`, and a task lasts to its end under that grant."""

from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

import collegium
from collegium.task_folder import BuiltTask
from deploy.consortium.consortium import Consortium
from deploy.consortium.in_process import InProcessConsortium
from deploy.consortium.layout import RunLayout
from deploy.consortium.partition import write_partition
from tests.integration.tier_local.privacy.test_initial_adapter import approve, replace_start
from tests.support.kind_data import make_table
from tests.support.kind_tasks import Site
from tier_local.common.errors import JobFailedError
from tier_local.site.policy.egress import PrivacyEvent, TrainingEvent, read_rows, select_events
from tier_local.site.simulated import ApprovalOptions

pytestmark = pytest.mark.usefixtures("no_memory_limit")
ROWS = make_table(600)


def draft(folder: Path, **options: object) -> collegium.Task:
    return collegium.draft(ROWS, kind="tabular-classification", model_cache=folder / "models", **options)


def create_consortium(
    task: collegium.Task, built: BuiltTask, folder: Path, hospitals: int = 1, **options: ApprovalOptions
) -> Consortium:
    partition = {
        name: {f"hospital-{at}": range(2 * at + offset, len(ROWS), 2 * hospitals) for at in range(hospitals)}
        for offset, name in enumerate(("north", "south"))
    }
    layout = RunLayout(folder)
    folders = write_partition(task.check(ROWS), partition, layout.data, isolates_patients=True)
    return Consortium.create(built, folders, layout, task.model_cache, **options)


def test_a_simulated_hospital_has_the_grant_of_approve(tmp_path: Path) -> None:
    task, real = draft(tmp_path, rounds=3), Site(tmp_path / "real")
    built = task.build(tmp_path / "task")
    approve(real, built.folder)
    (policy,) = create_consortium(task, built, tmp_path / "run").read_policies("north").values()
    ours, theirs = (each.grants[built.spec.digest] for each in (policy, real.hospital.read_policy()))
    assert ours.model_dump() == theirs.model_dump() | {
        "expires_unix_s": pytest.approx(theirs.expires_unix_s, abs=600)
    }


def test_simulated_hospitals_refuse_another_start_unless_told_to_accept_it(tmp_path: Path) -> None:
    task = draft(tmp_path, rounds=1)
    built = task.build(tmp_path / "task")
    spec, _ = replace_start(
        built.spec, built.adapter_file.read_bytes(), lambda _, each: each + 1, built.folder
    )
    built = replace(built, spec=spec, terms=spec.build_terms())
    refusing = InProcessConsortium(create_consortium(task, built, tmp_path / "default"))
    with closing(refusing), pytest.raises(JobFailedError, match="--accept-weights"):
        next(refusing.play())
    approval = ApprovalOptions(accepts_initial_adapter=True)
    accepting = InProcessConsortium(create_consortium(task, built, tmp_path / "accepted", approval=approval))
    with closing(accepting):
        assert next(accepting.play()).standings


@pytest.mark.parametrize("hospitals", [1, 3], ids=["plain", "secure-aggregation"])
def test_a_private_task_reaches_its_last_round_after_an_aborted_one(tmp_path: Path, hospitals: int) -> None:
    task = draft(tmp_path, rounds=2).update(training={"secure_aggregation": hospitals > 1})
    consortium = create_consortium(task, task.build(tmp_path / "task"), tmp_path / "run", hospitals)
    parent = consortium.read_initial_adapter()
    with closing(InProcessConsortium(consortium)) as running:
        # After an abort, the nodes ask for the same round from the same parent.
        running.play_round(1, parent)
        running.play_round(2, running.play_round(1, parent).model)
    rows = read_rows(consortium.layout.network("north") / "hospital-0" / "state")
    steps = consortium.task.spec.training.steps
    assert [each.steps for each in select_events(rows, TrainingEvent)] == [steps, 0, steps]
    assert [each.count for each in select_events(rows, PrivacyEvent) if each.use == "train"] == [steps, steps]
