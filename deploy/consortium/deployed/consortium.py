"""A consortium's rounds through NVFlare, Flower, the hub and the chain."""

from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Self

from rich.console import Console

from collegium.task_folder import TERMS_FILE
from contracts.api.rounds import RoundResponse
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import CreateTask
from contracts.protocol.improvement import compute_improvement
from contracts.protocol.messages import ZERO_ADDRESS
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Standing, is_stagnant
from contracts.task.parent import read_parent
from deploy.consortium.consortium import Consortium, RoundResult
from deploy.consortium.deployed.council import council_approval
from deploy.consortium.deployed.federations import start_hospitals
from deploy.consortium.deployed.hosts import Hosts
from deploy.consortium.deployed.hub import COMMAND_TIMEOUT_S, LocalHub
from deploy.consortium.deployed.networks import (
    InnerMode,
    approve_task,
    build_node_options,
    enrol_networks,
    start_nodes,
)
from deploy.consortium.deployed.progress import RoundWatcher, show_step
from deploy.consortium.deployed.services import HubAddresses
from deploy.consortium.deployed.supervisor import ConsortiumError, contain_processes
from deploy.consortium.deployed.treasury import fund_task
from deploy.consortium.layout import require_anvil, write_json
from tier_local.files import mmap_copy
from tier_local.provisioning.provision import shared_nvflare_process


@dataclass(frozen=True)
class DeployedConsortium:
    """A consortium whose nodes and hospitals are running. They stop when its hub is closed.

    Its methods raise `CommandError` if a daemon exits or a step fails, and `HubError` if a request does.
    """

    consortium: Consortium
    hub: LocalHub
    nodes: Mapping[str, str]
    """The networks' names, by node address."""
    hosts: Hosts
    console: Console

    @classmethod
    def start(
        cls,
        consortium: Consortium,
        hub: LocalHub,
        hosts: Hosts,
        console: Console,
        inner_backends: Mapping[str, str],
        inner: InnerMode = InnerMode.DEPLOYED,
    ) -> Self:
        """Enrol the networks at a running hub, and start their nodes and hospitals.

        Args:
            consortium: The task and the hospitals.
            hub: The hub, whose supervisor runs the new daemons.
            hosts: Where each party runs.
            console: Receives the progress output.
            inner_backends: By network name, the class of an inner tier that misbehaves, as `module:Class`.
            inner: Where the inner rounds run.
        """
        with show_step(console, "Starting the networks' nodes and hospitals"), shared_nvflare_process():
            options = build_node_options(consortium, hub.addresses, hosts, inner, inner_backends)
            nodes = enrol_networks(hub, options)
            hub.wait_for_flower_keys(len(nodes))
            start_nodes(hub, list(consortium.networks), hosts)
            if inner is InnerMode.DEPLOYED:
                start_hospitals(hub.supervisor, consortium, hosts)
        return cls(consortium, hub, nodes, hosts, console)

    def play(self) -> Iterator[RoundResult]:
        """Create the task, yield each round's result, and then verify all rounds against the chain."""
        task = self.create_task()
        yield from self.follow_rounds(task)
        with show_step(self.console, "Verifying every round"):
            self.hub.run_command(*self.hub.verify_arguments(task))

    def create_task(self) -> int:
        """Create the task on chain, collect approvals and any funds, and return its number."""
        hub, layout, built = self.hub, self.hub.layout, self.consortium.task
        treasury = Deployment.parse(layout.deployment.read_bytes()).treasury
        terms = built.terms.model_copy(update={"gate": treasury or ZERO_ADDRESS})
        write_json(
            built.folder / TERMS_FILE, terms.model_dump(exclude={"spec_digest", "initial_adapter_digest"})
        )
        with show_step(self.console, "Creating the task and collecting the networks' approvals"):
            with council_approval(layout, CreateTask(terms=terms)):
                task = int(hub.run_command("submit", str(built.folder), "--wait")["task"])
            approve_task(hub, self.consortium.networks, self.hosts, task)
            if terms.has_money:
                hub.supervisor.wait_for(
                    lambda: len(hub.client.task(task).approved) == len(self.nodes),
                    "the approvals",
                    COMMAND_TIMEOUT_S,
                )
                fund_task(hub, task, self.nodes)
        return task

    def follow_rounds(self, task: int) -> Iterator[RoundResult]:
        """Show a task's progress, and yield each round as it closes. An aborted round is repeated instead."""
        hub, terms = self.hub, self.consortium.task.terms
        watcher = RoundWatcher(hub.client, hub.layout, hub.supervisor, self.console)
        for number in count(1):
            if hub.client.task(task).status == "paused":
                raise ConsortiumError(f"the task was paused after {number - 1} rounds; see {hub.layout.logs}")
            closed = watcher.follow(task, number, terms.longest_round_s)
            if closed.phase is Phase.ABORTED:
                continue
            state = hub.client.task(task)
            if state.forged_round:
                raise ConsortiumError(
                    f"the model of round {state.forged_round} is forged; see {hub.layout.logs}"
                )
            yield self._read_result(closed)
            if state.ended_unix_s is not None and state.rounds_closed == number:
                return

    def _read_result(self, closed: RoundResponse) -> RoundResult:
        names = self.nodes
        digest = closed.aggregate_digest or closed.parent_digest
        with TemporaryDirectory(dir=self.hub.layout.folder) as folder:
            self.hub.client.download(digest, file := Path(folder, digest))
            model = read_parent(self.consortium.task.spec, digest, mmap_copy(file))
        proposers = [names[each.node] for each in closed.proposals]
        attestations = [(each.aggregate_digest, each.score_micronats) for each in closed.attestations]
        improvement = compute_improvement(closed.round, attestations, len(closed.voters))
        return RoundResult(
            number=closed.round,
            phase=closed.phase,
            model=model,
            standings={
                names[each.node]: Standing[each.standing.upper()]
                for each in closed.proposals
                if each.standing
            },
            votes_micronats={
                names[vote.node]: dict(zip(proposers, vote.scores_micronats, strict=True))
                for vote in closed.votes
                if vote.scores_micronats is not None
            },
            is_stagnant=is_stagnant(
                attestations, len(closed.voters), self.consortium.task.terms.min_improvement_micronats
            ),
            improvement_micronats=improvement.improvement_micronats,
            losses_before_nats={},
            losses_after_nats={},
        )


@contextmanager
def deploy_consortium(
    consortium: Consortium, inner_backends: Mapping[str, str] | None = None
) -> Iterator[DeployedConsortium]:
    """Run a chain, a hub and a consortium's daemons on this machine during the block."""
    require_anvil()
    consortium.layout.make()
    console = Console(stderr=True, highlight=False)
    with contain_processes(), closing(LocalHub(consortium.layout, HubAddresses.allocate())) as hub:
        with show_step(console, "Starting the chain, the hub and the council"):
            hub.start()
        yield DeployedConsortium.start(consortium, hub, Hosts(), console, inner_backends or {})
