"""A task's life cycle with two networks and four hospitals that refuse and pause, and a further task."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import psutil
import pytest

import collegium
from collegium.common.machine.errors import UnknownItemError
from contracts.api.lifecycle import Party, Wait, WaitCause
from contracts.task import TaskSpec
from deploy.consortium.deployed.consortium import DeployedConsortium, deploy_consortium
from deploy.consortium.deployed.council import MEMBERS, THRESHOLD
from deploy.consortium.deployed.services import BIN
from deploy.consortium.layout import RunLayout
from deploy.node.node import NodeInstallation
from tests.support.deployed import create_installed_consortium
from tests.support.kind_data import make_table, write_rows
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.own_models import describe_final_model, find_results
from tier_local.hospital.tasks import HospitalTask
from tier_local.site.policy.approval import replace_policy, without_grants
from tier_local.site.policy.egress import EgressEvent, read_rows, select_events

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800), pytest.mark.usefixtures("no_memory_limit")]

PARTITION = {
    "north": {"north-1": range(0, 1200, 4), "north-2": range(1, 1200, 4)},
    "south": {"south-1": range(2, 1200, 4), "south-2": range(3, 1200, 4)},
}
SITES = [site for sites in PARTITION.values() for site in sites]
REFUSER, PAUSER = "north-2", "south-2"
TIMEOUT_S = 300
MAX_STEPS = 20


class Parties:
    """Gives commands as each party's operator would, and reads what each party shows."""

    def __init__(self, deployed: DeployedConsortium) -> None:
        self.hub, layout = deployed.hub, deployed.hub.layout
        self.nodes = {name: NodeInstallation.load(layout.node_settings(name)) for name in PARTITION}
        self.hospitals = {site: Hospital.load(layout.hospital_settings(site[:-2], site)) for site in SITES}

    def run(self, party: str, *arguments: str) -> None:
        role, file = (
            ("node", self.nodes[party].config.file)
            if party in self.nodes
            else ("hospital", self.hospitals[party].file)
        )
        self.hub.supervisor.run(
            party, [BIN / "collegium", role, *arguments, "--config", file], timeout_s=TIMEOUT_S
        )

    def wait_for(self, what: str, condition: Callable[[], Any]) -> None:
        self.hub.supervisor.wait_for(condition, what, TIMEOUT_S)

    def find_task(self, site: str, digest: str) -> HospitalTask | None:
        return next((each for each in self.hospitals[site].list_tasks() if each.spec_digest == digest), None)

    def wait_for_states(self, digest: str, expected: dict[str, str]) -> None:
        """Wait until the hospitals, their nodes and the hub all show these states of task 1."""

        def agree() -> bool:
            own = {site: task.state for site in SITES if (task := self.find_task(site, digest))}
            nodes = {
                each.name: each.state for node in self.nodes.values() for each in node.read_task(1).parts
            }
            networks = self.hub.client.lifecycle(1).parts
            return (
                own
                == nodes
                == {site.name: site.state for each in networks for site in each.parts}
                == expected
            )

        self.wait_for(f"all parties to show {expected}", agree)

    def wait_for_cause(self, digest: str, site: str, expected: tuple[Party, str, WaitCause]) -> None:
        """Wait until a hospital, its node and the hub all show this wait of task 1, since the same time."""
        network = site[:-2]

        def agree() -> bool:
            (at_hub,) = (each for each in self.hub.client.lifecycle(1).parts if each.name == network)
            own, *others = (
                [each for each in view.waits if (each.party, each.name, each.cause) == expected]
                for view in (self.find_task(site, digest), self.nodes[network].read_task(1), at_hub)
            )
            return bool(own) and others == [own, own]

        self.wait_for(f"all parties to show {expected}", agree)

    def list_sent(self, site: str, digest: str) -> set[str]:
        events = select_events(read_rows(self.hospitals[site].settings.state_folder), EgressEvent)
        return {payload.kind for each in events if each.task_digest == digest for payload in each.payloads}


def test_life_cycle(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    rows, layout = make_table(1200), RunLayout(tmp_path / "consortium")
    task = collegium.draft(
        rows, kind="tabular-classification", rounds=2, private=False, model_cache=tmp_path / "models"
    ).update(name="first", purpose="Tests a task's life cycle.")
    consortium = create_installed_consortium(task, task.build(layout.task), rows, PARTITION, layout)
    template, digest = task.update(name="counts").build(tmp_path / "template"), consortium.task.spec.digest
    monkeypatch.setattr(DeployedConsortium, "approve_task", lambda *_: None)
    with deploy_consortium(consortium) as deployed:
        parties = Parties(deployed)
        for hospital in parties.hospitals.values():
            replace_policy(hospital.settings.policy_file, without_grants(hospital.read_policy(), [digest]))
        parties.hub.run_command("submit", "--template", str(template.folder))
        count_records(parties, template.spec.digest)

        deployed.create_task()
        parties.wait_for_states(digest, dict.fromkeys(SITES, "offered"))
        refuse_as_an_operator(parties, digest)
        for party in PARTITION:
            parties.run(party, "approve", "--task=1", "--yes")
        refuse_as_a_whole_network(parties, digest)
        for site in set(SITES) - {REFUSER}:
            parties.run(site, "approve", digest, "--dataset=default", "--yes")
        wait_for_the_last_decision(parties, digest)

        parties.run(PAUSER, "pause")
        parties.run(REFUSER, "refuse", digest)
        assert len(list(deployed.follow_rounds(1))) == 2
        assert list_job_processes(layout.folder)
        parties.wait_for_states(digest, dict.fromkeys(SITES, "finished") | {REFUSER: "refused"})
        assert parties.list_sent("north-1", digest) >= {"participation", "adapter", "loss_sums"}
        resume_after_the_end(parties, consortium.task.spec)
        parties.wait_for("the jobs' processes to end", lambda: not list_job_processes(layout.folder))
        assert parties.list_sent(REFUSER, digest) == {"participation"}

        assert play_further_task(parties, tmp_path) <= MAX_STEPS


def play_further_task(parties: Parties, folder: Path) -> int:
    """Take a private task from its draft to each hospital's export, and return the commands and calls used.

    Each party learns what it needs from its own machine. Polling is no step.
    """
    hub, layout, steps = parties.hub, parties.hub.layout, count(1)

    def run_command(*arguments: str) -> Any:
        next(steps)
        return hub.run_command(*arguments)

    sample, draft = write_rows(folder / "sample.jsonl", make_table(600, seed=9)), str(folder / "task.toml")
    cache = f"--model-cache={folder / 'models'}"
    run_command("draft", str(sample), "--kind=tabular-classification", "--rounds=1", f"--out={draft}", cache)
    run_command(
        "submit", draft, "--name=further", "--purpose=Tests a private task.", "--term=min_seats=2", cache
    )
    parties.wait_for("the task's template", lambda: len(list(hub.client.task_templates())) == 2)
    assert sum(each.asks_for_counts for each in hub.client.task_templates()) == 1, "only the admin's own"
    for member in MEMBERS[:THRESHOLD]:
        (action,) = run_command("council", "show", "--status=waiting")["items"]
        keys = f"--deployment={layout.deployment}", f"--key-file={layout.council_key(member)}"
        run_command("council", "sign", action["action"], *keys, "--yes")

    def find_offer(site: str) -> HospitalTask | None:
        return next((each for each in parties.hospitals[site].list_tasks() if each.task == 2), None)

    parties.wait_for("the offers", lambda: all(map(find_offer, SITES)))
    for name in PARTITION:
        next(steps)
        parties.run(name, "approve", "--task=2", "--yes")
    for seed, site in enumerate(SITES, 10):
        next(steps)
        export = write_rows(folder / f"{site}.jsonl", make_table(600, seed))
        parties.run(
            site, "approve", find_offer(site).spec_digest, "--dataset=new", f"--records={export}", "--yes"
        )

    parties.wait_for("the task's end", lambda: all(find_offer(site).state == "finished" for site in SITES))
    for site, hospital in parties.hospitals.items():
        spec = hospital.find_offer(find_offer(site).spec_digest)
        assert "adapter" in parties.list_sent(site, spec.digest)
        parties.wait_for("the model", partial(has_final_model, hospital, spec))
        next(steps)
        parties.run(site, "personalize", spec.digest, "--trust-network")
        run_command("export", str(find_results(hospital, spec.digest)), str(folder / site), cache)
        assert list((folder / site).glob("*.onnx"))
    return next(steps) - 1


def has_final_model(hospital: Hospital, spec: TaskSpec) -> bool:
    with suppress(UnknownItemError):
        return bool(describe_final_model(hospital, spec))
    return False


def count_records(parties: Parties, template: str) -> None:
    parties.wait_for("the template", lambda: all(parties.find_task(site, template) for site in SITES))
    for site in SITES:
        decision = (
            ["refuse", template] if site == REFUSER else ["approve", template, "--dataset=default", "--yes"]
        )
        parties.run(site, *decision)
    assert parties.hospitals["north-1"].read_policy().grants[template].uses == ("statistics",)
    parties.wait_for("the counts", lambda: len(list(parties.hub.client.statistics(template))) == 2)
    assert sorted(each.statistics.sites for each in parties.hub.client.statistics(template)) == [1, 2]


def refuse_as_an_operator(parties: Parties, digest: str) -> None:
    def has_heard() -> bool:
        waits = parties.find_task("north-1", digest).waits
        return [(each.name, each.cause) for each in waits] == [("north", "refused")]

    parties.run("north", "refuse", "--task=1")
    parties.wait_for("the hospital to show its network's refusal", has_heard)


def refuse_as_a_whole_network(parties: Parties, digest: str) -> None:
    for site in PARTITION["south"]:
        parties.run(site, "refuse", digest)
    parties.wait_for_cause(digest, "south-1", ("network", "south", "hospitals_refused"))
    parties.wait_for(
        "the other network to show the refusal",
        lambda: (
            ("south", "hospitals_refused")
            in {(each.name, each.cause) for each in parties.find_task("north-1", digest).waits}
        ),
    )


def resume_after_the_end(parties: Parties, spec: TaskSpec) -> None:
    """Check that the paused hospital gets the model late, and can still add its validation."""
    hospital, client = parties.hospitals[PAUSER], parties.hub.client
    parties.wait_for("the validation", lambda: (found := client.validation(1)) and found.sites == 2)
    parties.wait_for_cause(spec.digest, PAUSER, ("hospital", PAUSER, "undelivered"))
    assert not has_final_model(hospital, spec)

    parties.run(PAUSER, "resume")
    parties.wait_for("the late model", partial(has_final_model, hospital, spec))
    assert describe_final_model(hospital, spec).digest == client.task(1).parent_digest
    parties.wait_for("the wait to end", lambda: not any(each.waits for each in client.lifecycle(1).parts))
    parties.run("south", "validate", "1", "--repeat")
    assert client.validation(1).sites == 3


def wait_for_the_last_decision(parties: Parties, digest: str) -> None:
    parties.wait_for("the ready network to sign", lambda: len(parties.hub.client.task(1).approved) == 1)
    parties.wait_for_states(digest, dict.fromkeys(SITES, "ready") | {REFUSER: "offered"})
    since_unix_s = parties.find_task(REFUSER, digest).parts[0].since_unix_s
    expected = Wait(party="hospital", name=REFUSER, cause="decision", since_unix_s=since_unix_s)
    parties.wait_for(
        "the neighbour to show the wait", lambda: expected in parties.find_task("north-1", digest).waits
    )
    assert expected in parties.nodes["north"].read_task(1).waits
    assert "north" in {each.name for each in parties.find_task("south-1", digest).waits}


def list_job_processes(folder: Path) -> list[psutil.Process]:
    """Return the processes that have an NVFlare job's log open."""
    found = []
    for process in psutil.process_iter(["open_files"]):
        logs = [Path(each.path) for each in process.info["open_files"] or ()]
        if any(each.is_relative_to(folder) and each.parent.parent.name == "run" for each in logs):
            found.append(process)
    return found
