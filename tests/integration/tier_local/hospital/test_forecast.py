"""The approval, the registration and the doctor forecast a round, and say which limits it would miss."""

from pathlib import Path
from typing import Any

import pytest

from collegium.common.machine.api.tokens import Scope
from contracts.api.lifecycle import Offer
from tests.integration.tier_local.privacy.test_registration import vary
from tests.support.kind_data import make_table, write_rows
from tests.support.kind_tasks import DraftedTask, Site
from tests.support.operator_api import authorize, await_result, open_client
from tier_local.common.errors import PolicyRefusalError
from tier_local.hospital.api import API
from tier_local.site.doctor import check_task
from tier_local.site.forecast import Forecast, read_forecast, write_forecast
from tier_local.site.offers import InboxState
from tier_local.site.permit import LocalWork, SitePolicy
from tier_local.site.policy.approval import store_offered_task

pytestmark = pytest.mark.usefixtures("forks", "no_memory_limit")


@pytest.fixture(scope="module")
def task(tmp_path_factory: pytest.TempPathFactory) -> DraftedTask:
    folder, training = tmp_path_factory.mktemp("task"), {"steps": 10, "epochs": None, "inner_rounds": 1}
    return DraftedTask(folder, "tabular-classification", make_table(100), training=training)


@pytest.fixture
def site(tmp_path: Path) -> Site:
    (site := Site(tmp_path / "site")).run("waive", "stays", "--yes")
    return site


def read(site: Site, task: DraftedTask) -> Forecast:
    forecast = read_forecast(site.home / "state", task.spec)
    assert isinstance(forecast, Forecast), forecast
    return forecast


def approve(site: Site, task: DraftedTask, *options: object) -> set[str]:
    """Return the codes of the approval's warnings."""
    review = site.run("approve", "--spec", task.file, "--dataset=stays", "--yes", *options)
    assert review["details"]["The approval"]["Forecast"]
    return {each["code"] for each in review["warnings"]}


def test_the_forecast_follows_the_hospitals_own_size(site: Site, task: DraftedTask) -> None:
    assert "misses_deadline" not in approve(site, task)
    assert read(site, task).size.is_assumed
    file = write_rows(site.home / "stays.jsonl", make_table(1000))
    assert site.run("dataset", file, "--register", "--dataset=stays")["forecast"]
    own = read(site, task)
    assert not own.size.is_assumed
    assert 500 < own.size.records < 1000
    assert own.peak_bytes > 1e8


def test_the_trial_can_read_no_record(site: Site, task: DraftedTask) -> None:
    site.join(task)
    with pytest.raises(PolicyRefusalError):
        SitePolicy(site.hospital.settings.site_file()).admit(LocalWork("forecast", task.spec)).read_raw()


def test_a_round_that_misses_its_deadline_is_told_beforehand(site: Site, task: DraftedTask) -> None:
    slow = vary(task, "slow", training=task.spec.training.model_dump(mode="json") | {"steps": 10_000})
    offer = Offer(spec_digest=slow.spec.digest, task=1, training_s=1)
    (site.home / "state").mkdir(mode=0o700, exist_ok=True)
    (site.home / "state/inbox.json").write_text(
        InboxState(offers={slow.spec.digest: offer}).model_dump_json()
    )
    checks = {each.name: each.state for each in check_task(site.hospital.settings.site_file(), slow.spec)}
    assert (checks["forecast"], checks["limits"]) == ("ok", "failed")
    assert "misses_deadline" in approve(site, slow, "--records", task.rows)


@pytest.mark.parametrize(
    ("changes", "code"),
    [
        ({"max_replies_per_day": 3}, "exceeds_daily_limit"),
        ({"work": {"max_steps_per_round": None, "max_steps_per_day": 25}}, "reaches_daily_limit"),
        (
            {
                "hours": {
                    "time_zone": "UTC",
                    "windows": [{"days": ["monday"], "start": "01:00", "end": "01:30"}],
                }
            },
            "exceeds_hours",
        ),
    ],
)
def test_the_policys_limits_are_compared(
    site: Site, task: DraftedTask, changes: dict[str, Any], code: str
) -> None:
    assert code not in approve(site, task)
    write_forecast(site.home / "state", task.spec, read(site, task).model_copy(update={"training_s": 3600}))
    if "work" in changes:
        changes = {"work": site.hospital.read_policy().work.model_dump() | changes["work"]}
    site.hospital.change_policy(changes, None)
    assert code in approve(site, task)


def test_a_reviewer_times_a_round_before_deciding(site: Site, task: DraftedTask) -> None:
    store_offered_task(site.home / "state", task.spec, approved=None)
    client, headers = open_client(API, site.hospital.file), authorize(site.hospital.file, Scope.REVIEW)
    await_result(client, client.post(f"/v1/tasks/{task.spec.digest}/forecast", headers=headers))
    assert read(site, task).training_s > 0
    assert not site.hospital.read_policy().grants
