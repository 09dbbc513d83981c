"""Of four single hospitals, one is off, pauses or loses its site. The others go on, and it joins them again.

The deadlines are the default ones, which are hours away. Run pytest with `-s` to see each round's duration.
"""

from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from rich.console import Console

import collegium
from contracts.api.rounds import RoundResponse
from contracts.protocol.phase import Phase
from deploy.consortium.deployed.consortium import DeployedConsortium
from deploy.consortium.deployed.hosts import Hosts
from deploy.consortium.deployed.services import BIN
from deploy.consortium.deployed.supervisor import contain_processes
from deploy.consortium.layout import RunLayout
from tests.soak.machines import PATIENTS, BuiltinChainHub, Machines, report
from tests.support.deployed import create_installed_consortium
from tests.support.kind_data import make_stays

NETWORKS = ("north", "south", "east", "west")
HOSPITAL = ("west", "hospital-1")
NODE, SITE = "node-west", "-".join(HOSPITAL)
TASK = 1
TIMEOUT_S = 420


def start_task(hub: BuiltinChainHub) -> None:
    rows, layout = make_stays(len(NETWORKS) * PATIENTS), hub.layout
    draft = collegium.draft(
        rows[:PATIENTS],
        kind="tabular-regression",
        private=False,
        rounds=100,
        model_cache=layout.folder / "models",
    )
    task = draft.update(name="stays", purpose="Runs for many rounds.").build(layout.task)
    task = replace(task, terms=task.terms.model_copy(update={"early_stopping_rounds": 0}))
    partition = {
        name: {HOSPITAL[1]: range(index * PATIENTS, (index + 1) * PATIENTS)}
        for index, name in enumerate(NETWORKS)
    }
    consortium = create_installed_consortium(draft, task, rows, partition, layout)
    hub.supervisor.share_imports(trains=True)
    hub.found()
    assert DeployedConsortium.start(consortium, hub, Hosts(), Console(), {}).create_task() == TASK


def wait_for_round(hub: BuiltinChainHub, proposals: int, event: str) -> None:
    """Wait until another round has been played with this many proposals."""
    report(event)
    closed = hub.client.task(TASK).rounds_closed

    def is_wanted(each: RoundResponse) -> bool:
        is_played = each.phase in (Phase.FINAL, Phase.REJECTED)
        return each.round > closed and is_played and len(each.proposals) == proposals

    hub.supervisor.wait_for(
        lambda: any(map(is_wanted, hub.client.rounds(TASK))), f"a round after {event}", TIMEOUT_S, poll_s=2
    )
    for each in hub.client.rounds(TASK):
        if each.round > closed and each.phase.closed:
            report(f"round {each.round}: {len(each.proposals)} proposals, {each.seconds}")


@pytest.mark.timeout(3600)
def test_rounds_go_on_without_a_hospital_until_it_is_back(tmp_path: Path) -> None:
    (layout := RunLayout(tmp_path)).make()
    with contain_processes(), closing(BuiltinChainHub(layout)) as hub:
        start_task(hub)
        wait_for_round(hub, 4, "the start")
        for daemons in ((NODE, SITE), (SITE,)):
            hub.supervisor.kill(daemons)
            wait_for_round(hub, 3, f"the kill of {daemons}")
            hub.supervisor.restart(daemons)
            wait_for_round(hub, 4, "the restart")
        for command, proposals in (("pause", 3), ("resume", 4)):
            Machines(hub, (), {}).run_at(HOSPITAL, command)
            wait_for_round(hub, proposals, f"the command {command}")

        assert [each.round for each in hub.client.rounds(TASK) if each.faults] == []
        hub.supervisor.run("verify", [BIN / "collegium", *hub.verify_arguments(TASK)], timeout_s=600)
