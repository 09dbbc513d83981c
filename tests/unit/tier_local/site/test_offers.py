"""Offers reach a hospital, and its reports reach the server, without a job."""

import json
import os
import time
from dataclasses import replace
from pathlib import Path

import pytest

from collegium.common.cli.output import CommandError
from collegium.common.machine.errors import UnknownItemError
from collegium.common.notifications.notices import list_task_notices
from contracts.api.lifecycle import MAX_TASKS, Offer, OfferList, Participation, Wait
from contracts.api.status import SiteHeartbeat
from contracts.digests import sha256_digest
from contracts.task import TaskSpec
from tests.support.task_specs import changed, task_spec
from tier_local.hospital.decisions import plan_grant, refuse_task
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.own_models import check_delivery, describe_final_model
from tier_local.hospital.pause import pause_site
from tier_local.learning.models.model_cache import model_path
from tier_local.nvflare.provisioning.hospital import init_hospital, render_settings
from tier_local.server.offer_board import MAX_NODE_SILENCE_S, OfferBoard
from tier_local.site.final_models import FINAL_MODELS_FOLDER
from tier_local.site.offers import MAX_SILENCE_S, MAX_TEMPLATES, Inbox, InboxState
from tier_local.site.policy import approval
from tier_local.site.policy.egress import lock_egress_log
from tier_local.site.policy.schema import read_policy

SPEC = task_spec(base_model={"source": {"kind": "folder", "name": "model"}, "digest": sha256_digest(b"")})
WEIGHTS = ["base-model", "initial-adapter"]


class Network:
    """A hospital and its network's board, without the connection between them."""

    def __init__(self, folder: Path) -> None:
        values = {"name": "one", "network": "aurora", "ca_fingerprint": "00" * 32, "data_folder": "records"}
        init_hospital(file := folder / "hospital.toml", render_settings(values))
        self.hospital, self.skew_s = Hospital.load(file), 0.0
        self.hospital.get_protection("notes").waive(
            self.hospital.get_protection("notes").describe_waiver().disclosure_digest
        )
        self.board = OfferBoard(folder / "board", self.read_clock)
        self.restart()

    def read_clock(self) -> float:
        return time.time() + self.skew_s

    def restart(self) -> None:
        self.inbox = Inbox(self.hospital.settings.site_file(), self.read_clock)

    def offer(self, spec: TaskSpec = SPEC, file: bytes = b"", **fields: object) -> Participation | None:
        offer = Offer(**{"spec_digest": spec.digest, "plugin_digest": spec.plugin, "task": 1, **fields})
        self.board.post((offer,), spec.canonical_bytes())
        self.board.post((offer,), file)
        return self.exchange().get(spec.digest)

    def exchange(self) -> dict[str, Participation]:
        for _ in range(4):
            report, wanted = self.inbox.release_report(), self.inbox.choose_missing_file()
            response = self.board.report("one", report, self.inbox.shares_status)
            if wanted and (file := self.board.read_file(wanted)):
                self.inbox.store_file(wanted, file)
            self.inbox.update(response)
        return self.board.read_reports().sites["one"]

    def approve(self, uses: list[str] | None = None) -> None:
        grant = plan_grant(self.hospital, SPEC, "notes", 3, uses, None, WEIGHTS)
        approval.approve_task(self.hospital.settings.policy_file, SPEC.digest, grant)

    def get_ready(self) -> None:
        self.approve()
        model_path(SPEC.base_model.digest, self.hospital.settings.model_cache).mkdir(parents=True)
        self.write_records()

    def write_records(self) -> None:
        (folder := self.hospital.settings.data_folder / "notes").mkdir(parents=True, exist_ok=True)
        (folder / "train.jsonl").write_text(json.dumps({"text": "A cough", "label": "a"}))
        protection = self.hospital.get_protection("notes")
        protection.waive(protection.describe_waiver().disclosure_digest)

    def read_state(self) -> tuple[str, str | None]:
        """Return the state and the obstacle, on which the hospital and the server must agree."""
        # File times are coarser than these tests are fast.
        self.restart()
        reported, (own,) = self.exchange()[SPEC.digest], self.hospital.list_tasks()
        assert (own.state, own.own_cause, own.parts[0].since_unix_s) == tuple(dict(reported).values())
        return own.state, own.own_cause

    def count_log_rows(self) -> int:
        with lock_egress_log(self.hospital.settings.state_folder) as log:
            return len(log.rows)


@pytest.fixture
def network(tmp_path: Path) -> Network:
    return Network(tmp_path)


def test_the_server_learns_whether_a_hospital_shares_its_status(network: Network) -> None:
    network.exchange()
    assert network.board.read_reports().shares_status == {"one": True}
    digest = read_policy(file := network.hospital.settings.policy_file).digest
    file.write_text(json.dumps(json.loads(file.read_text()) | {"share_status": False}))
    network.restart()
    network.exchange()
    assert network.board.read_reports().shares_status == {"one": False}
    assert read_policy(file).digest == digest, "the tasks that its network has signed go on"


def test_each_step_of_a_hospital_shows_at_the_server_and_in_the_egress_log(network: Network) -> None:
    network.offer()
    assert (network.read_state(), network.count_log_rows()) == (("offered", "decision"), 0)
    refuse_task(network.hospital, SPEC.digest)
    assert network.read_state() == ("refused", None)
    network.approve(["statistics"])
    assert network.read_state() == ("approved", "statistics_only")
    network.approve(["train", "evaluate"])
    assert network.read_state() == ("approved", "no_records")
    network.write_records()
    assert network.read_state() == ("approved", "model_missing")
    network.get_ready()
    assert network.read_state() == ("ready", None)
    pause_site(network.hospital.file)
    assert (network.read_state(), network.count_log_rows()) == (("approved", "paused"), 6)


def test_an_unreadable_data_set_is_an_obstacle(network: Network) -> None:
    network.get_ready()
    network.offer()
    (network.hospital.settings.data_folder / "notes/heldout.jsonl").mkdir()
    assert network.read_state() == ("approved", "failed")


def test_a_server_cannot_fill_the_egress_log(network: Network) -> None:
    network.get_ready()
    obstacles = [network.offer(rounds=rounds).obstacle for rounds in (3, 4) * 3]
    assert (obstacles, network.count_log_rows()) == ([None, "approval_expired"] * 3, 2)


def test_a_failed_job_shows_until_one_succeeds(network: Network) -> None:
    network.get_ready()
    network.offer()
    for problem, expected in (("failed", "failed"), (None, None)):
        network.board.record_outcome(SPEC.digest, [SiteHeartbeat(name="one", problem=problem)])
        assert network.read_state() == ("ready", expected)


def test_rounds_and_the_end_reach_the_hospital(network: Network) -> None:
    network.get_ready()
    network.offer(round=2)
    assert [(each.state, each.round) for each in network.hospital.list_tasks()] == [("in_round", 2)]
    network.board.post(())
    network.exchange()
    assert [(each.state, each.waits) for each in network.hospital.list_tasks()] == [("finished", ())]


def test_a_finished_task_waits_until_its_model_has_arrived(network: Network) -> None:
    network.get_ready()
    network.offer()
    own, other = (
        Wait(party="hospital", name=name, cause="undelivered", since_unix_s=9) for name in ("one", "two")
    )
    network.offer(is_over=True, waits=(other, own))
    (task,) = network.hospital.list_tasks()
    assert (task.state, task.own_cause, task.waits) == ("finished", "undelivered", (own,))

    outage = Wait(party="hub", cause="not_connected", since_unix_s=9)
    network.offer(is_over=True, waits=(other, own, outage))
    assert network.hospital.list_tasks()[0].waits == (own, outage)
    network.offer(is_over=True, waits=(other, outage))
    assert [(each.own_cause, each.waits) for each in network.hospital.list_tasks()] == [(None, ())]


def test_a_voided_model_is_not_used_and_its_replacement_is_announced(network: Network) -> None:
    hospital = network.hospital
    network.get_ready()
    network.offer()
    (folder := hospital.settings.state_folder / FINAL_MODELS_FOLDER).mkdir()

    def list_notices() -> list[str]:
        return [each.key for each in list_task_notices(hospital.list_tasks(), 0, 300)]

    def deliver(version: int) -> None:
        model = bytes([version]) * SPEC.manifest.file_bytes
        (file := folder / f"{SPEC.digest}.safetensors").write_bytes(model)
        os.utime(file, (version, version))
        network.offer(is_over=True)
        assert describe_final_model(hospital, SPEC).digest == sha256_digest(model)

    deliver(1)
    (first,) = list_notices()
    owed = Wait(party="hospital", name="one", cause="undelivered", since_unix_s=9)
    network.offer(is_over=True, waits=(owed,))
    assert (hospital.list_tasks()[0].waits, list_notices()) == ((owed,), [])
    with pytest.raises(UnknownItemError):
        describe_final_model(hospital, SPEC)
    with pytest.raises(UnknownItemError):
        check_delivery(hospital, SPEC, None, trusts_network=True)

    deliver(2)
    (second,) = list_notices()
    assert second != first


@pytest.mark.parametrize("has_approved", [False, True])
def test_a_hospital_sees_that_its_network_has_refused(network: Network, has_approved: bool) -> None:
    network.offer()
    if has_approved:
        network.approve()
    refusal = Wait(party="network", name="aurora", cause="refused", since_unix_s=9)
    network.offer(is_over=True, waits=(refusal,))
    (task,) = network.hospital.list_tasks()
    assert (task.waits, task.select_notified_waits()) == ((refusal,), (refusal,) if has_approved else ())


@pytest.mark.parametrize("refuser", ["one", "two"])
def test_a_hospital_sees_whether_its_refusal_keeps_the_network_out(network: Network, refuser: str) -> None:
    network.offer()
    refuse_task(network.hospital, SPEC.digest)
    refusals = [
        Wait(party="network", name="aurora", cause="hospitals_refused", since_unix_s=9),
        Wait(party="hospital", name=refuser, cause="refused", since_unix_s=8),
    ]
    network.offer(waits=(*refusals, Wait(party="hub", cause="not_connected", since_unix_s=9)))
    (task,) = network.hospital.list_tasks()
    assert (task.state, list(task.waits)) == ("refused", refusals if refuser == "one" else [])
    assert not task.select_notified_waits()


def test_a_refusal_is_repeated_after_the_end(network: Network) -> None:
    network.offer()
    refuse_task(network.hospital, SPEC.digest)
    network.read_state()
    assert network.offer(is_over=True).decision == "refused"


def test_silence_of_the_node_or_the_site_is_a_wait(network: Network) -> None:
    network.skew_s = -2 * MAX_SILENCE_S - MAX_NODE_SILENCE_S
    network.offer()
    assert [(each.party, each.cause) for each in network.hospital.list_tasks()[0].waits] == [
        ("hospital", "not_connected")
    ]
    running = replace(network.hospital.read_task_view(), is_site_running=True)
    assert [(each.party, each.cause) for each in running.summarize(SPEC.digest, SPEC).waits] == [
        ("network", "not_connected")
    ]
    network.skew_s = 0
    network.exchange()
    assert [(each.party, each.cause) for each in network.hospital.list_tasks()[0].waits] == [
        ("network", "not_connected")
    ]


@pytest.mark.parametrize("flood", [0, 2 * MAX_TEMPLATES])
def test_consent_to_counts_cannot_be_turned_into_consent_to_training(network: Network, flood: int) -> None:
    for first in range(0, flood, MAX_TASKS):
        offers = (Offer(spec_digest=f"0x{first + each:064x}", task=None) for each in range(MAX_TASKS))
        network.inbox.update(OfferList(offers=tuple(offers)))
    network.offer(task=None)
    assert plan_grant(network.hospital, SPEC, "notes").uses == ("statistics",)
    (network.hospital.settings.state_folder / approval.OFFERED_TASKS_FOLDER / f"{SPEC.digest}.json").unlink()
    network.inbox.update(OfferList(offers=()))
    network.offer(task=1)
    with pytest.raises(CommandError) as caught:
        plan_grant(network.hospital, SPEC, "notes")
    assert caught.value.code == "no_use"
    assert plan_grant(network.hospital, SPEC, "notes", uses=["train"]).uses == ("train",)


def test_a_plugin_comes_with_its_task_and_leaves_with_it(network: Network) -> None:
    spec = changed(
        SPEC,
        plugin=(digest := sha256_digest(b"wheel")),
        training=SPEC.training.model_dump(mode="json") | {"trainer": "own"},
    )
    network.offer(spec, b"wheel")
    assert network.hospital.read_offered_plugin(digest) == b"wheel"
    network.offer(spec, is_over=True)
    with pytest.raises(CommandError):
        network.hospital.read_offered_plugin(digest)
    assert not network.board.read_file(digest)


@pytest.mark.parametrize("file", [b"{", changed(SPEC, name="other").canonical_bytes()])
def test_a_file_that_is_not_the_offered_spec_is_not_stored(network: Network, file: bytes) -> None:
    network.inbox.update(OfferList(offers=(Offer(spec_digest=SPEC.digest, task=1),)))
    network.inbox.store_file(network.inbox.choose_missing_file(), file)
    assert (network.hospital.list_offers(), network.inbox.choose_missing_file()) == ([], None)


def test_a_site_that_shares_its_servers_wrong_clock_learns_the_chains_time(tmp_path: Path) -> None:
    (network := Network(tmp_path)).skew_s = 7200
    network.board.post((), chain_unix_s=time.time())
    network.exchange()
    ahead_s = InboxState.read(network.hospital.settings.state_folder).clock_ahead_s
    assert ahead_s == pytest.approx(7200, abs=5)
