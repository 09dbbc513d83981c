"""Site status and egress reports: the hub keeps the newest and summarises the privacy spent."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from collegium.client.api import Client
from collegium.common.hub_errors import HubUnavailableError
from contracts.api.lifecycle import MAX_SITES
from contracts.api.status import (
    HEARTBEATS,
    HEARTBEATS_FILE,
    MAX_SUMMARY_TASKS,
    EgressSummary,
    NetworkStatus,
    SiteHeartbeat,
    SiteStatus,
)
from contracts.digests import sha256_digest
from orchestrator.events.queries import StreamRepository
from orchestrator.governance.members.status import load_privacy_spent
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import NETWORKS, task_spec
from tier_global.daemon.status_reporter import (
    MAX_REFRESH_INTERVAL_S,
    POLL_INTERVAL_S,
    StatusReporter,
)
from tier_global.node.heartbeat import load_heartbeat, save_heartbeats
from tier_global.node.hub_link import HubLogin
from tier_global.node.round_folder import RoundFolder
from tier_global.rounds.stages import Stage
from tier_local.common import report as inner_report

NODE, OTHER = NETWORKS[0].address, NETWORKS[1].address
SITES, EGRESS = f"/v1/nodes/{NODE}/sites", f"/v1/nodes/{NODE}/egress"


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    rig.start_task()
    rig.step_until(lambda: len(rig.get("/v1/tasks/1/approvals")["items"]) == len(NETWORKS))
    yield rig
    rig.close()


def summary(epsilon: float | None, spec_digest: str = task_spec().digest) -> dict[str, Any]:
    left = {
        "kind": "update",
        "count": 2,
        "size_bytes": 9,
        "last_unix_s": 5,
        "with_noise": 2 if epsilon else 0,
    }
    privacy = epsilon and {"epsilon": epsilon, "delta": 1e-6, "unit": "patient"}
    return {"tasks": [{"spec_digest": spec_digest, "totals": [left], "privacy": privacy}], "budget": None}


def report(rig: Rig, node: str, **summaries: dict[str, Any] | None) -> None:
    sites = [{"name": name, "shares_summary": reported is not None} for name, reported in summaries.items()]
    assert rig.operator(node).put(f"/v1/nodes/{node}/sites", json={"sites": sites}).is_success
    for name, reported in summaries.items():
        if reported is not None:
            assert rig.operator(node).put(f"/v1/nodes/{node}/sites/{name}/egress", json=reported).is_success


def changes(rig: Rig) -> tuple[int, int]:
    """Count the audit log rows and the events."""
    rows = [
        row
        for row in rig.get("/v1/audit?limit=200")["items"]
        if row["operation"].startswith(("report_", "publish_"))
    ]
    with rig.database.read() as unit:
        kinds = [line.announcement.kind for line in unit[StreamRepository].after(0, 1000)]
    return len(rows), kinds.count("sites.reported")


def test_unchanged_report_counts_as_contact_but_not_as_a_change(rig: Rig) -> None:
    assert rig.get(SITES) == {
        "last_contact_unix_s": None,
        "certificate_expires_unix_s": None,
        "sites": [],
        "version": None,
        "is_compatible": True,
        "unnamed_sites": 0,
    }
    first_unix_s = rig.clock.unix_s
    report(rig, NODE, b=summary(1.0), a=None)
    assert changes(rig) == (2, 1)
    rig.clock.unix_s += 300
    report(rig, NODE, a=None, b=summary(1.0))
    assert changes(rig) == (2, 1)
    assert rig.get(SITES)["last_contact_unix_s"] == first_unix_s + 300

    status = {"sites": [{"name": "a", "problem": "paused"}, {"name": "b"}]}
    sites = rig.operator(NODE).put(SITES, json=status).json()["sites"]
    assert [(site["problem"], site["since_unix_s"] - first_unix_s) for site in sites] == [
        ("paused", 300),
        (None, 0),
    ]
    assert rig.get(EGRESS)["items"] == [], "b shares its summary no more"
    rig.operator(NODE).put(SITES, json=status | {"certificate_expires_unix_s": 7})
    assert changes(rig) == (4, 3)
    assert rig.get(SITES)["certificate_expires_unix_s"] == 7


def test_summaries_are_scoped_to_their_network(rig: Rig) -> None:
    report(rig, NODE, a=summary(1.0))
    assert rig.operator(NODE).get(EGRESS).json()["items"][0]["tasks"] == summary(1.0)["tasks"]
    assert rig.operator(OTHER).get(EGRESS).status_code == 403
    assert rig.operator(OTHER).put(f"{SITES}/a/egress", json=summary(2.0)).status_code == 403


def test_sites_and_summaries_are_limited(rig: Rig) -> None:
    report(rig, NODE, a=None)
    operator, (task,) = rig.operator(NODE), summary(1.0)["tasks"]
    for sites in (
        [{"name": f"s{number}"} for number in range(MAX_SITES + 1)],
        [{"name": "a"}, {"name": "a"}],
        [{"name": "a", "problem": "<script>"}],
        [{"name": "a", "certificate_expires_unix_s": 1 << 40}],
    ):
        assert operator.put(SITES, json={"sites": sites}).status_code == 422
    many = [task | {"spec_digest": sha256_digest(bytes(number))} for number in range(MAX_SUMMARY_TASKS + 1)]
    for tasks in (many, [task, task]):
        assert operator.put(f"{SITES}/a/egress", json={"tasks": tasks, "budget": None}).status_code == 422
    assert operator.put(f"{SITES}/b/egress", json=summary(1.0)).status_code == 404


def test_privacy_spent_is_the_maximum_over_hospitals(rig: Rig) -> None:
    one, two, three, four = (network.address for network in NETWORKS)
    report(rig, one, a=summary(1.5), b=summary(2.5), c=None)
    report(rig, two, a=summary(1.5), b=summary(None))
    report(rig, three, a=summary(None), b=summary(9.0, sha256_digest(b"another task")))
    with rig.database.read() as unit:
        spent = load_privacy_spent(unit, 1)
    assert {each.node: (each.noise, each.epsilon, each.sites_reporting, each.sites) for each in spent} == {
        one: ("always", 2.5, 2, 3),
        two: ("sometimes", None, 2, 2),
        three: ("never", None, 1, 2),
        four: ("not_reported", None, 0, 0),
    }


@dataclass
class RunningReporter:
    """A node's status reporter connected to the rig's hub, with a fake inner tier."""

    rig: Rig
    folder: Path
    seen: list[SiteStatus] = field(default_factory=lambda: [SiteStatus(name="a"), SiteStatus(name="b")])
    unnamed: set[str] = field(default_factory=set)
    sign_ins: int = 0
    is_hub_away: bool = False
    node: str = NODE

    def __post_init__(self) -> None:
        self.declarer = StatusReporter(
            self.node,
            lambda: NetworkStatus(sites=tuple(self.seen)),
            self.folder,
            HubLogin(self._sign_in, self),
            self,
        )

    def now_unix_s(self) -> float:
        return self.rig.clock.unix_s

    monotonic_s = now_unix_s

    def sleep(self, seconds: float) -> None:
        for _ in range(int(seconds / POLL_INTERVAL_S)):
            self.rig.clock.unix_s += int(POLL_INTERVAL_S)
            self.declarer.run_once({each.name for each in self.seen} - self.unnamed)

    def hears(self, *news: SiteHeartbeat) -> None:
        (self.folder / HEARTBEATS_FILE).write_bytes(HEARTBEATS.dump_json(news))
        save_heartbeats(self.folder, self.folder / "sites")
        self.sleep(POLL_INTERVAL_S)

    def ailments(self) -> list[str | None]:
        return [site["problem"] for site in self.rig.get(SITES)["sites"]]

    def _sign_in(self) -> Client:
        if self.is_hub_away:
            raise HubUnavailableError("away")
        self.sign_ins += 1
        return self.rig.make_node_client(self.node)


def test_a_hospital_that_stops_sharing_its_status_is_only_counted(rig: Rig, tmp_path: Path) -> None:
    node = RunningReporter(rig, tmp_path)
    node.hears(SiteHeartbeat(name="b", summary=EgressSummary.model_validate(summary(1.0))))
    assert len(rig.get(EGRESS)["items"]) == 1
    node.unnamed = {"b"}
    node.sleep(MAX_REFRESH_INTERVAL_S)
    status = rig.get(SITES)
    assert ([each["name"] for each in status["sites"]], status["unnamed_sites"]) == (["a"], 1)
    assert rig.get(EGRESS)["items"] == []


def test_running_node_reports_its_status(rig: Rig, tmp_path: Path) -> None:
    node = RunningReporter(rig, tmp_path, is_hub_away=True)
    node.sleep(POLL_INTERVAL_S)
    node.is_hub_away = False
    node.sleep(POLL_INTERVAL_S)
    assert node.ailments() == [None, None]

    reported = EgressSummary.model_validate(summary(1.0))
    node.hears(
        SiteHeartbeat(name="a", problem="paused", summary=reported, keeps_summary=False),
        SiteHeartbeat(name="b", certificate_expires_unix_s=rig.clock.unix_s + 86_400),
    )
    assert node.ailments() == ["paused", "certificate_expiring"]
    node.hears(SiteHeartbeat(name="a"), SiteHeartbeat(name="b"))
    assert node.ailments() == [None, "certificate_expiring"]
    assert [each["site"] for each in rig.get(EGRESS)["items"]] == ["a"]

    before = changes(rig)
    node.sleep(4 * MAX_REFRESH_INTERVAL_S)
    assert (changes(rig), node.sign_ins) == (before, 1)
    assert rig.clock.unix_s - rig.get(SITES)["last_contact_unix_s"] <= MAX_REFRESH_INTERVAL_S

    node.seen[1] = SiteStatus(name="b", problem="not_connected")
    node.hears(SiteHeartbeat(name="a", keeps_summary=False))
    assert rig.get(EGRESS)["items"] == []
    node.sleep(POLL_INTERVAL_S)
    assert node.ailments() == [None, "not_connected"]


@pytest.mark.parametrize(("stage", "out"), [(Stage.TRAIN, "."), (Stage.COMMIT, "out")])
def test_running_node_reports_the_progress_of_its_job(
    rig: Rig, tmp_path: Path, stage: Stage, out: str
) -> None:
    node = RunningReporter(rig, tmp_path, node=rig.round_in("training")["proposers"][0])
    if stage is Stage.COMMIT:
        rig.propose_all()
        rig.round_in("committing")

    def poll() -> tuple[str, int | None]:
        node.sleep(POLL_INTERVAL_S)
        items = rig.get("/v1/tasks/1/rounds/1/progress")["items"]
        return next((each["state"], each["percent"]) for each in items if each["node"] == node.node)

    assert poll() == ("pending", None)
    before = changes(rig)
    with RoundFolder(tmp_path, 1, 1, Mock()).work_folder(stage) as folder:
        file = folder / out / inner_report.PROGRESS_FILE
        file.parent.mkdir(exist_ok=True)
        for inner_stage, done, total, expected in (
            (inner_report.JobStage.LOADING, 3, 9, ("starting", None)),
            (inner_report.JobStage.TRAINING, 0, 1, ("running", None)),
            (inner_report.JobStage.TRAINING, 9, 8, ("pending", None)),
            (inner_report.JobStage.EVALUATING, 3, 8, ("running", 37)),
        ):
            inner_report.Progress(stage=inner_stage, done=done, total=total, unit="steps").write(file)
            assert poll() == expected
    assert poll() == ("pending", None)
    assert changes(rig) == before
    assert rig.admin.get("/v1/tasks/1/rounds/2/progress").json()["code"] == "not_found"


def test_a_pause_in_a_heartbeat_of_the_first_release_is_kept(tmp_path: Path) -> None:
    (tmp_path / "a.json").write_text('{"name":"a","problem":"stopped"}')
    assert load_heartbeat(tmp_path, "a") == SiteHeartbeat(name="a", problem="paused")
