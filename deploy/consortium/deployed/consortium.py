"""A consortium's rounds through NVFlare, Flower, the hub and the chain."""

from collections.abc import Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Self

from rich.console import Console
from safetensors import SafetensorError

from collegium.common.cli.output import print_status
from collegium.task_folder import TERMS_FILE
from contracts.api.rounds import RoundResponse
from contracts.api.tasks import TaskResponse
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import Admit, CreateTask
from contracts.protocol.improvement import compute_improvement
from contracts.protocol.invite import Invite
from contracts.protocol.messages import ZERO_ADDRESS
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Standing, is_stagnant
from contracts.task.parent import Parent, read_parent
from contracts.validation.results import Validation
from deploy.consortium.consortium import Consortium, RoundResult
from deploy.consortium.deployed.council import council_approval
from deploy.consortium.deployed.federations import start_hospitals
from deploy.consortium.deployed.hosts import LOOPBACK_ADDRESS, Hosts
from deploy.consortium.deployed.hub import COMMAND_TIMEOUT_S, LocalHub
from deploy.consortium.deployed.ports import reserve_port
from deploy.consortium.deployed.progress import RoundWatcher, show_step
from deploy.consortium.deployed.report import DeploymentReport
from deploy.consortium.deployed.services import BIN, READY_TIMEOUT_S, HubAddresses
from deploy.consortium.deployed.supervisor import CommandRefusedError, ConsortiumError, contain_processes
from deploy.consortium.deployed.treasury import COLLATERAL, fund_task, wait_for_payout
from deploy.consortium.layout import RunLayout, write_json
from deploy.hub.builtin_chain.anvil import ensure_anvil
from deploy.hub.proxy import find_nginx
from deploy.node.setup import KEY_FILE, NodeOptions, set_up_node
from tier_global.keys import create_key
from tier_global.node.config import NodeConfig
from tier_local.common.devices import count_gpus
from tier_local.common.files import mmap_copy
from tier_local.learning.models import model_cache
from tier_local.site.idle import return_freed_memory
from tier_local.site.policy.resources import within_free_memory

INVITE_TTL_S = 3_600
_VALIDATION_TIMEOUT_S = 3_600


class InnerMode(StrEnum):
    """The environment of the networks' inner rounds."""

    SIMULATOR = "simulator"
    """At the node, without NVFlare. Only for tests that are not about the inner tier."""
    DEPLOYED = "deployed"
    """In a provisioned NVFlare federation per network, which stays up between rounds."""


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
        with show_step(console, "Starting the networks' nodes and hospitals"):
            running = cls(
                consortium, hub, _create_ordered_keys(hub.layout, consortium.networks), hosts, console
            )
            running._enrol_networks(inner, inner_backends)
            hub.wait_for_flower_keys(len(running.nodes))
            running._start_nodes()
            if inner is InnerMode.DEPLOYED:
                start_hospitals(hub.supervisor, consortium, hosts)
        return running

    def play(self, *, pause: bool = True) -> Iterator[RoundResult]:
        """Create the task, yield each round's result, await any payout, and verify all against the chain.

        A task that the hub pauses for an alert stays so, without a payout. Without `pause`, it goes on.
        """
        task = self.create_task()
        yield from self.consortium.review(self.follow_rounds(task, pause=pause), pause=pause)
        if _is_due_payout(self.hub.client.task(task)):
            with show_step(self.console, "Waiting for the payout"):
                wait_for_payout(self.hub, task)
        with show_step(self.console, "Verifying every round"):
            self.hub.run_command(*self.hub.verify_arguments(task))

    def validate(self, model: Parent) -> Validation | None:
        """Have every network validate a task's latest model, and return the hub's result, if any did."""
        hub = self.hub
        task = max(each.task for each in hub.client.tasks() if each.parent_digest == model.digest)
        with show_step(self.console, "Validating the model at the hospitals"):
            for name in self.consortium.networks:
                command = (BIN / "collegium", "node", "validate", str(task), "--config")
                try:
                    hub.supervisor.run(
                        f"node-validate-{name}",
                        [*command, hub.layout.node_settings(name)],
                        timeout_s=_VALIDATION_TIMEOUT_S,
                        host=self.hosts.network(name),
                    )
                except CommandRefusedError as error:
                    print_status(f"warning: {name} has not validated the model: {error}")
        return hub.client.validation(task)

    def report(self) -> DeploymentReport:
        """Verify the hub's audit log, and return what the hub has recorded of the task that was played."""
        hub = self.hub
        task = max(hub.client.tasks(), key=lambda each: each.task)
        return DeploymentReport(
            audit=hub.run_command("audit", "verify", "--from-database"),
            rounds=tuple(hub.client.rounds(task.task)),
            networks=self.nodes,
            money=wait_for_payout(hub, task.task) if _is_due_payout(task) else None,
        )

    def create_task(self) -> int:
        """Create the task on chain, collect approvals and any funds, and return its number."""
        hub, layout, built = self.hub, self.hub.layout, self.consortium.task
        treasury = Deployment.parse(layout.deployment.read_bytes()).treasury
        terms = built.terms.model_copy(update={"gate": treasury or ZERO_ADDRESS})
        write_json(
            built.folder / TERMS_FILE, terms.model_dump(exclude={"spec_digest", "initial_adapter_digest"})
        )
        with show_step(self.console, "Creating the task and collecting the networks' approvals"):
            with council_approval(hub.client, layout, CreateTask(terms=terms)):
                task = int(hub.run_command("submit", str(built.folder), "--wait")["task"])
            self.approve_task(task)
            training = len(self.consortium.training_folders)
            if terms.has_money or training < len(self.nodes):
                hub.supervisor.wait_for(
                    lambda: len(hub.client.task(task).approved) == training,
                    "the approvals",
                    COMMAND_TIMEOUT_S,
                )
            if terms.has_money:
                fund_task(hub, task, self.nodes)
            if training < len(self.nodes):
                # A network that only validates never signs, and the task would wait for it.
                hub.client.call("POST", f"/v1/tasks/{task}/start")
        return task

    def approve_task(self, task: int) -> None:
        """Make each network's node sign its approval of a task and submit it to the hub."""
        for name in self.consortium.training_folders:
            self.hub.supervisor.run(
                f"node-approve-{name}",
                [
                    # The doctor's trial would take as long as a round: all hospitals share this machine.
                    *(BIN / "collegium", "node", "approve", "--yes", "--no-doctor"),
                    *("--config", self.hub.layout.node_settings(name), "--task", str(task)),
                ],
                timeout_s=READY_TIMEOUT_S,
                host=self.hosts.network(name),
            )

    def follow_rounds(self, task: int, *, pause: bool = True) -> Iterator[RoundResult]:
        """Show a task's progress, and yield each round as it closes. An aborted round is repeated instead.

        Raises:
            ConsortiumError: The task is paused. Without `pause`, it goes on after an alert instead.
        """
        hub, terms = self.hub, self.consortium.task.terms
        watcher = RoundWatcher(hub.client, hub.layout, hub.supervisor, self.console)
        for number in count(1):
            closed = watcher.follow(
                task, number, terms.longest_round_s, partial(self._check_pause, task, pause)
            )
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

    def _check_pause(self, task: int, pause: bool) -> None:
        if (state := self.hub.client.task(task)).status != "paused":
            return
        if pause or state.quality_alert is None:
            cause = state.quality_alert or f"see {self.hub.layout.logs}"
            raise ConsortiumError(f"the task was paused after {state.rounds_closed} rounds; {cause}")
        self.hub.client.unpause_task(task)

    def _enrol_networks(self, inner: InnerMode, inner_backends: Mapping[str, str]) -> None:
        """Invite and set up each node, approve it as the hub's admin, and have the council admit it."""
        hub, layout, addresses = self.hub, self.hub.layout, self.hub.addresses
        # Without the proxy, nodes connect to the SuperLink directly, and its certificate is self-signed.
        trusted = layout.hub_ca if addresses.has_proxy else layout.superlink_certificate

        def enrol(name: str, group: int) -> Admit:
            invite = Invite(
                network=name,
                secret=hub.client.invite_network(name, group=group, ttl_s=INVITE_TTL_S).secret,
                hub_url=addresses.hub_url,
                hub_ca=trusted.read_text(),
                deployment=Deployment.parse(layout.deployment.read_bytes()),
            )
            is_deployed = inner is InnerMode.DEPLOYED
            options = NodeOptions(
                rpc_url=addresses.rpc_url,
                network=build_network_table(self.consortium, name, inner),
                server=(self.hosts.network(name).address, reserve_port()) if is_deployed else None,
                extra_settings={
                    "superlink_url": addresses.superlink_url,
                    "supernode_port": reserve_port(),
                    "inner_backend": inner_backends.get(name),
                },
            )
            summary = set_up_node(layout.network(name), invite, options, None)
            hub.client.approve_enrolment(summary.enrolment, summary.check_number)
            # The council takes the addresses from the networks, and does not trust the hub for them.
            return Admit(node=summary.address, signer=summary.address, group=group)

        # In parallel, because most of the time goes to NVFlare's provisioning commands.
        with ThreadPoolExecutor() as pool:
            admissions = list(pool.map(enrol, self.consortium.networks, count(1)))
        with council_approval(hub.client, layout, *admissions):
            hub.supervisor.wait_for(
                lambda: {node.node for node in hub.client.nodes()} == set(self.nodes),
                "the council to admit the nodes",
                COMMAND_TIMEOUT_S,
            )

    def _start_nodes(self) -> None:
        """Run `collegium node start` for each network, and wait until its signer and Flower client listen."""
        settings = {
            name: NodeConfig.load(self.hub.layout.node_settings(name)) for name in self.consortium.networks
        }
        for name, config in settings.items():
            command: list[str | Path] = [BIN / "collegium", "node", "start", "--config", config.file]
            self.hub.supervisor.launch(f"node-{name}", command, host=self.hosts.network(name))
        self.hub.supervisor.wait_for(
            # A SuperNode's API listens only on loopback.
            lambda: all(
                self.hub.layout.signer_socket(name).is_socket()
                and self.hosts.network(name).accepts_connections(config.supernode_port, LOOPBACK_ADDRESS)
                for name, config in settings.items()
            ),
            "the nodes to be ready",
            READY_TIMEOUT_S,
        )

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
            voter_metric=closed.voter_metric,
        )


@dataclass
class LocalDeployment:
    """The daemons of one simulation, which run until `close`. Create it within `contain_processes`.

    Attributes:
        layout: The run's paths.
        money: Deploy a treasury, and pay the task's reward pool and collaterals in test tokens.
        proxy: Connect the nodes through nginx.
        inner_backends: By network name, the class of an inner tier that misbehaves, as `module:Class`.
        inner: Where the inner rounds run.
        console: Receives the progress output.
        hub: The chain and the hub.

    Raises:
        CommandError: Anvil or nginx is missing.
    """

    layout: RunLayout
    money: bool = False
    proxy: bool = False
    inner_backends: Mapping[str, str] = field(default_factory=dict)
    inner: InnerMode = InnerMode.DEPLOYED
    console: Console = field(default_factory=lambda: Console(stderr=True, highlight=False))
    hub: LocalHub = field(init=False)

    def __post_init__(self) -> None:
        ensure_anvil()
        if self.proxy:
            find_nginx()
        self.layout.make()
        self.hub = LocalHub(self.layout, HubAddresses.allocate(proxy=self.proxy))
        # This goes on in the background, while the caller prepares the data and builds the task.
        self.hub.supervisor.share_imports(trains=True)

    def start(
        self, consortium: Consortium, inner_backends: Mapping[str, str] | None = None
    ) -> DeployedConsortium:
        """Start the chain, the hub, the nodes and the hospitals, and print a link to the dashboard.

        Args:
            consortium: The task and the hospitals.
            inner_backends: Further networks that misbehave.
        """
        _share_base_model(consortium)
        with show_step(self.console, "Starting the chain and the hub"):
            self.hub.start(collateral=COLLATERAL if self.money else None)
        backends = {**self.inner_backends, **(inner_backends or {})}
        running = DeployedConsortium.start(consortium, self.hub, Hosts(), self.console, backends, self.inner)
        self.console.print(self.hub.sign_in_instructions(), markup=False, soft_wrap=True)
        return running

    def close(self) -> None:
        """Stop every daemon."""
        self.hub.close()


@contextmanager
def deploy_consortium(
    consortium: Consortium, inner_backends: Mapping[str, str] | None = None
) -> Iterator[DeployedConsortium]:
    """Run a chain, a hub and a consortium's daemons on this machine during the block."""
    with contain_processes(), closing(LocalDeployment(consortium.layout)) as deployment:
        yield deployment.start(consortium, inner_backends)


def _share_base_model(consortium: Consortium) -> None:
    """Let all hospitals map one float32 copy of the base model, instead of converting it each."""
    from tier_local.learning.models.float32_copy import write_float32_copy  # This imports PyTorch.

    base_model = consortium.task.spec.base_model
    folder = model_cache.find(base_model, consortium.model_cache)
    if folder and base_model.precision == "float32" and not count_gpus():
        try:
            with within_free_memory():
                write_float32_copy(folder)
        except (OSError, SafetensorError) as error:
            print_status(f"warning: each hospital will hold its own copy of the base model: {error}")
    return_freed_memory()


def build_network_table(consortium: Consortium, name: str, inner: InnerMode) -> dict[str, object]:
    """Return the `[network]` table of a node's settings."""
    if inner is InnerMode.SIMULATOR:
        return consortium.networks[name].model_dump(mode="json", exclude_none=True)
    policies = consortium.read_policies(name)
    sites = (each.model_dump(include={"name", "validates_only"}) for each in consortium.networks[name].sites)
    table: dict[str, object] = {
        "sites": [each | {"policy_digest": policies[each["name"]].digest} for each in sites]
    }
    if required := consortium.networks[name].required_sites:
        # As in a simulation, a hospital that fails must not change the result unnoticed.
        table["min_sites"] = required
    return table


def _is_due_payout(task: TaskResponse) -> bool:
    return task.treasury is not None and task.ended_unix_s is not None


def _create_ordered_keys(layout: RunLayout, networks: Collection[str]) -> dict[str, str]:
    """Create random node keys that sort like the networks' names, and return the names by address.

    Aggregation sums in the order of the addresses, so any other order could change a model's last bits.
    """
    files = [layout.network(name) / f"{KEY_FILE}.new" for name in networks]
    keys = {create_key(file).address: file for file in files}
    addresses = dict(zip(sorted(networks), sorted(keys, key=str.lower), strict=True))
    for name, address in addresses.items():
        keys[address].rename(layout.network(name) / KEY_FILE)
    return {addresses[name]: name for name in networks}
