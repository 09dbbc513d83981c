"""A network's node, as its operations see it: its processes, its hospitals and its tasks."""

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Literal, Self

from pydantic import BaseModel, Field

import collegium
from collegium.common.cli.output import CommandError, bad_input, print_status
from collegium.common.machine.commands import validate_input
from collegium.common.machine.errors import MachineStateError, UnknownItemError, translate_errors
from collegium.common.machine.operations.commands import LocalCaller
from collegium.common.machine.operations.declaration import Operation
from collegium.common.system.checks import is_disk_full
from collegium.common.system.settings_file import update_setting
from collegium.common.system.setup import lock_setup_folder
from contracts.api.lifecycle import TaskStatus, Wait
from contracts.api.statistics import DatasetStatistics
from contracts.protocol.views import EndReason
from contracts.sanitize import sanitize_line
from contracts.task import TaskSpec
from contracts.validation.results import Validation
from deploy.node.setup import get_members_folder, read_server_address, require_ca_folder
from tier_global.daemon.membership import Member
from tier_global.daemon.validation import download_spec, report_validation
from tier_global.errors import InnerJobError
from tier_global.flower.supernode.supervisor import is_running, needs_restart
from tier_global.node.config import NodeConfig
from tier_global.node.decisions import Decisions
from tier_global.node.factory import (
    connect_chain,
    list_checkpoints,
    load_inner_backend,
)
from tier_global.node.hub_link import (
    connect_hub,
    open_operator_client,
    request_token,
)
from tier_global.node.lifecycle import TaskList, describe_task
from tier_global.node.settings import open_settings
from tier_global.signer.unix_socket import is_listening
from tier_local.common.network import Network
from tier_local.nvflare.provisioning import invites, provision
from tier_local.nvflare.provisioning.connection import (
    ClientGreeting,
    ConnectionFailedError,
    InvitedRequest,
    connect_to_server,
)
from tier_local.nvflare.provisioning.kit import NODE_NAME_MARKER, Kit, hash_certificate, read_certificate
from tier_local.nvflare.provisioning.kit_checks import probe_server
from tier_local.nvflare.provisioning.members import edit_members, read_members
from tier_local.nvflare.provisioning.provision import check_site_name
from tier_local.nvflare.runners.network_status import find_earliest_expiry
from tier_local.runners.commands import collect_statistics

_INVITE_POLL_S = 2.0
_MAX_LIST_AGE_S = 60

NodeProblem = Literal[
    "too_few_hospitals",
    "server_unreachable",
    "not_running",
    "signer_not_running",
    "disk_full",
    "chain_rewritten",
    "chain_unreachable",
    "hub_unreachable",
]


class HospitalSummary(BaseModel):
    """A hospital of the network. It has a `key_fingerprint` once certified, and a `version` if connected."""

    name: Annotated[str, Field(examples=["hospital-1"])]
    policy_digest: str | None
    key_fingerprint: str | None
    invite_expires_unix_s: Annotated[int | None, Field(description="Set while it has an unused invite.")]
    validates_only: bool
    is_connected: bool
    version: str | None


class NodeOverview(BaseModel):
    """The state of a node's processes and hospitals. They can work if `problems` is empty."""

    network: str
    address: str
    version: str
    server_version: str | None
    problems: list[NodeProblem]
    needs_restart: bool
    hospitals: list[HospitalSummary]
    certificate_expires_unix_s: int | None
    ca_fingerprint: str | None


class NetworkStatistics(DatasetStatistics):
    """A network's counts for a task template. With `has_noise`, they carry privacy noise."""

    has_noise: bool


class NodeTask(TaskStatus):
    """A task's status at a node, with the facts on chain.

    `millipoints` are the thousandths of a point that the node's group has earned. `description` has the
    terms in plain language, but only in a review.
    """

    task: int
    end_reason: EndReason | None
    is_paused: bool
    terms_digest: str
    rounds: int
    rounds_played: int
    has_model: bool
    millipoints: int
    description: tuple[str, ...] = ()


@dataclass(frozen=True)
class NodeInstallation:
    """A node's installation. Methods raise the errors that `translate_errors` handles."""

    config: NodeConfig

    @classmethod
    def load(cls, file: Path) -> Self:
        """Read `node.toml`."""
        return cls(NodeConfig.load(file))

    @classmethod
    def open(cls, file: Path) -> Self:
        """For a command: switch from root to the node's user for good, and use the settings' proxy and CA."""
        return cls(open_settings(file))

    def read_overview(self) -> NodeOverview:
        """Ask the network's server which hospitals are connected. Contacts neither hub nor chain."""
        network = Network.read(self.config.file)
        problems: list[NodeProblem] = self._list_unreachable() if is_running(self.config) else ["not_running"]
        if (
            (socket := self.config.signer_socket)
            and "not_running" not in problems
            and not is_listening(socket)
        ):
            problems.append("signer_not_running")
        if is_disk_full(filter(None, (self.config.state_folder, self.config.server_kit))):
            problems.append("disk_full")
        if any(each.is_lost for each in list_checkpoints(self.config)):
            problems = [*(each for each in problems if each != "chain_unreachable"), "chain_rewritten"]
        certificate = greeting = expires_unix_s = ca_fingerprint = None
        keys: dict[str, str] = {}
        # Simulated hospitals run in the node's own processes.
        versions: dict[str, str | None] = {site.name: collegium.__version__ for site in network.sites}
        if network.environment == "production" and network.admin_kit is not None:
            kit, keys = Kit.load(network.admin_kit), read_members(get_members_folder(self.config))
            try:
                certificate, greeting = probe_server(kit)
            except ConnectionFailedError:
                problems.append("server_unreachable")
            versions = greeting.sites if greeting else {}
            expires_unix_s = find_earliest_expiry(kit, certificate)
            ca_fingerprint = hash_certificate(read_certificate(kit.root_certificate_file))
        invited = self.list_open_invites()
        hospitals = [
            HospitalSummary(
                name=site.name,
                policy_digest=site.policy_digest,
                key_fingerprint=keys.get(site.name),
                invite_expires_unix_s=invited.get(site.name),
                validates_only=site.validates_only,
                is_connected=versions.get(site.name) is not None,
                version=versions.get(site.name),
            )
            for site in network.sites
        ]
        trainers = {site.name for site in network.training_sites}
        if sum(each.is_connected and each.name in trainers for each in hospitals) < network.required_sites:
            problems.append("too_few_hospitals")
        return NodeOverview(
            network=network.name,
            address=self.config.address,
            version=collegium.__version__,
            server_version=greeting.version if greeting else None,
            problems=problems,
            needs_restart=needs_restart(self.config),
            hospitals=hospitals,
            certificate_expires_unix_s=expires_unix_s,
            ca_fingerprint=ca_fingerprint,
        )

    def put_hospital(self, name: str, changes: Mapping[str, object]) -> None:
        """Add a hospital to `sites` if it is missing, and change fields of its entry. None deletes one."""
        check_site_name(name)
        with lock_setup_folder(self.config.file.parent):
            sites = self._read_sites()
            site = {"name": name, **sites.get(name, {}), **changes}
            sites[name] = {field: value for field, value in site.items() if value is not None}
            self._write_sites(sites)

    def invite_hospital(self, name: str, lifetime_s: int) -> invites.HospitalInvite:
        """Add a hospital to `sites` if it is missing, and create its invite. The caller holds the lock."""
        config, sites = self.config, self._read_sites()
        network, ca_folder = Network.read(config.file).name, require_ca_folder(config)
        check_site_name(name)
        if name == provision.read_server_address(ca_folder)[0]:
            raise bad_input(f"{name} is the server's host name: choose another name")
        if name not in sites:
            self._write_sites(sites | {name: {"name": name}})
        return invites.create_invite(ca_folder, get_members_folder(config), network, name, lifetime_s)

    def list_open_invites(self) -> dict[str, int]:
        """Return when each unused invite expires, by the hospital's name."""
        issued = invites.read_invites(get_members_folder(self.config))
        return {name: invite.expires_unix_s for name, invite in issued.items() if invite.is_open}

    def certify_invited_hospital(self) -> str | None:
        """Sign the next invited hospital's request at the server, if any, and return a line for the log."""
        config = self.config
        if not self.list_open_invites() or (admin_kit := Network.read(config.file).admin_kit) is None:
            return None
        connection, reply = connect_to_server(Kit.load(admin_kit), ClientGreeting(purpose="invite"))
        connection.close()
        if (sent := reply.request) is None or sent.name not in self.list_open_invites():
            return None
        with lock_setup_folder(config.file.parent):
            if sent.name not in self._read_sites():
                raise UnknownItemError(f"{sent.name} is not a hospital of this network")
            # Checked first, or a hostile server could fill the audit log with forged requests.
            invites.require_invited(get_members_folder(config), sent)
            caller = LocalCaller("node", config.file, None)
            key = _certify_hospital.perform(caller, config=config, sent=sent)
        return f"{sent.name} has used its invite for the key {key}"

    def remove_hospital(self, name: str) -> None:
        """Revoke a hospital's invite and key, which disconnects it, and take it out of `sites`.

        Raises:
            UnknownItemError: The hospital is unknown.
            MachineStateError: Too few sites would be left. The key is revoked all the same: it may be stolen.
        """
        check_site_name(name)
        with lock_setup_folder(self.config.file.parent):
            with edit_members(get_members_folder(self.config)) as members:
                invites.revoke_invite(get_members_folder(self.config), name)
                key = members.pop(name, None)
            sites = self._read_sites()
            if sites.pop(name, None) is None and key is None:
                raise UnknownItemError(f"{name} is not a hospital of this network")
            try:
                self._write_sites(sites)
            except CommandError as error:
                raise MachineStateError(
                    f"{name} can no longer connect, but stays in `sites`, because too few would be left "
                    f"({error}); add another hospital, and remove {name} again",
                    "too_few_hospitals",
                ) from error

    def revoke_unlisted_hospitals(self) -> list[str]:
        """Revoke the keys and invites of hospitals deleted from `sites` by hand, and return their names."""
        if not (folder := get_members_folder(self.config)).exists():
            return []
        with edit_members(folder) as members:
            names = _list_unlisted(self.config, members)
        caller = LocalCaller("node", self.config.file, None)
        return [name for name in names if _revoke_unlisted.perform(caller, config=self.config, name=name)]

    def count_tasks(self) -> int:
        """Return the number of tasks on chain. Their ids start at 1."""
        return connect_chain(self.config).read(int, "Tasks", "taskCount")

    def list_tasks(self) -> list[TaskStatus]:
        """Return the tasks and templates that the node tracks, open ones first. Connects to nothing."""
        found = TaskList.read(self.config.state_folder)
        return [each.to_status(self.config.network_name, self._find_outage(found)) for each in found.tasks]

    def read_task(self, task: int) -> NodeTask:
        """Read a task's state and the network's points from the chain, and add its hospitals' reports."""
        chain, address = connect_chain(self.config), self.config.address
        state, found = chain.task(task), TaskList.read(self.config.state_folder)
        # The chain and the decision may be ahead of the running node's list.
        seats = chain.read(tuple[str, ...], "Rounds", "seatsOf", task, state.rounds_requested)
        said = Decisions(self.config.file).read(task)
        current = describe_task(task, state, address, said, has_seat=address in seats)
        if known := next((each for each in found.tasks if each.key == task), None):
            is_decided = current.decision != "offered"
            waits = tuple(
                each
                for each in known.offer.waits
                if known.offer.is_over == current.offer.is_over
                and not (is_decided and (each.name, each.cause) == (self.config.network_name, "decision"))
            )
            current.name, current.hospitals = known.name, known.hospitals
            current.offer = current.offer.model_copy(update={"waits": waits})
        last_round = chain.round(task, state.rounds_closed) if state.is_over and state.rounds_closed else None
        return NodeTask(
            **dict(
                current.to_status(self.config.network_name, self._find_outage(found, state.created_unix_s))
            ),
            end_reason=state.explain_end(last_round),
            is_paused=state.is_paused and not state.is_over,
            terms_digest=state.terms.digest,
            rounds=state.terms.rounds,
            rounds_played=state.rounds_played,
            has_model=state.parent_digest != state.terms.initial_adapter_digest,
            millipoints=chain.read(int, "Rounds", "pointsOf", task, chain.node(address).group),
        )

    def review_task(self, task: int) -> NodeTask:
        """Describe a task that the node can approve."""
        summary = self.read_task(task)
        review = Member(self.config, connect_hub(self.config)).review_task(task, None)
        return summary.model_copy(
            update={"name": review.name, "description": tuple(review.describe().splitlines())}
        )

    def refuse_task(self, task: int | str) -> None:
        """Refuse an unsigned task, or a template by its digest. The hospitals and the hub learn that."""
        if isinstance(task, str):
            if task not in (each.spec_digest for each in self.list_tasks() if each.task is None):
                raise UnknownItemError(f"no template has the digest {task}; see `collegium node tasks`")
            if (said := Decisions(self.config.file).read(task)) is not None and said.status == "done":
                raise MachineStateError("the node has already sent its counts, or no longer needs to", "done")
        elif self.config.address in connect_chain(self.config).task(task).approved:
            raise MachineStateError(
                f"the node has approved task {task}: revoke the approval first", "approved"
            )
        Decisions(self.config.file).write(task, "refused")

    def report_statistics(
        self, template: str, progress: Callable[[str], None], *, share: bool = True
    ) -> NetworkStatistics:
        """Count the hospitals' records for a task template, and with `share` send the hub the sum."""
        with open_operator_client(self.config) as hub:
            spec = TaskSpec.parse(hub.template_spec(template))
        if spec.digest != template:
            raise MachineStateError(f"the hub sent the spec {spec.digest} instead", "wrong_spec")
        progress(f"asking the hospitals for their counts for {spec.name}")
        statistics = collect_statistics(spec, Network.read(self.config.file))
        if share:
            # The first token may have expired meanwhile.
            with open_operator_client(self.config) as hub:
                hub.report_statistics(self.config.address, template, statistics)
            Decisions(self.config.file).write(template, "done")
        return NetworkStatistics(**dict(statistics), has_noise=spec.has_noisy_counts)

    def validate(
        self,
        task: int,
        progress: Callable[[str], None],
        *,
        repeat: bool = False,
        round_number: int | None = None,
    ) -> Validation:
        """Call `report_validation`, and return the results of this network alone."""
        if round_number is None and not self.read_task(task).has_model:
            raise MachineStateError(f"no round of task {task} has produced a model yet", "no_model")
        progress(f"validating the model of task {task} at the hospitals")
        backend, sign_in = load_inner_backend(self.config), partial(request_token, self.config)
        try:
            report = report_validation(
                self.config, backend, task, sign_in, repeat=repeat, round_number=round_number
            )
        except InnerJobError as error:
            raise MachineStateError(error.detail, "not_validated") from error
        spec = download_spec(self.config, task, sign_in())
        return Validation.combine({Network.read(self.config.file).name: report}, spec)

    def _list_unreachable(self) -> list[NodeProblem]:
        """Return what the running node last failed to reach for its open tasks."""
        tasks = TaskList.read(self.config.state_folder).tasks
        down = {wait.party for each in tasks for wait in each.own_waits if wait.cause == "not_connected"}
        problems: dict[str, NodeProblem] = {"chain": "chain_unreachable", "hub": "hub_unreachable"}
        return [problem for party, problem in problems.items() if party in down]

    def _find_outage(self, found: TaskList, default_unix_s: int = 0) -> Wait | None:
        """Return the wait for this node if it has stopped updating its list of tasks."""
        if time.time() - (since_unix_s := found.updated_unix_s or default_unix_s) <= _MAX_LIST_AGE_S:
            return None
        return Wait(
            party="network", name=self.config.network_name, cause="not_connected", since_unix_s=since_unix_s
        )

    def _read_sites(self) -> dict[str, dict[str, Any]]:
        """Read the sites again, as the file spells them. The caller holds the lock."""
        network = validate_input(Network, NodeConfig.load(self.config.file).network)
        return {site.name: site.model_dump(mode="json", exclude_defaults=True) for site in network.sites}

    def _write_sites(self, sites: dict[str, dict[str, Any]]) -> None:
        validate_input(Network, self.config.network | {"sites": list(sites.values())})
        update_setting(self.config.file, "sites", list(sites.values()), table="network")


@Operation(
    route=None, command=None, audit="certify hospital {sent.name}", audit_result=lambda key: {"key": key}
)
def _certify_hospital(config: NodeConfig, sent: InvitedRequest) -> str:
    return invites.accept_request(require_ca_folder(config), get_members_folder(config), sent)


@Operation(route=None, command=None, audit="remove hospital {name}, which {config.file.name} no longer lists")
def _revoke_unlisted(config: NodeConfig, name: str) -> bool:
    with edit_members(folder := get_members_folder(config)) as members:
        # Checked again under the list's lock, so that a hospital certified meanwhile keeps its key.
        if is_unlisted := name in _list_unlisted(config, members):
            members.pop(name, None)
            invites.revoke_invite(folder, name)
    return is_unlisted


def _list_unlisted(config: NodeConfig, members: Mapping[str, str]) -> list[str]:
    """Return the hospitals that have a key or an invite, but are not in `sites`."""
    known = {*members, *invites.read_invites(get_members_folder(config))}
    network = Network.read(config.file)
    listed = {read_server_address(network)[0], *(site.name for site in network.sites)}
    return sorted(name for name in known if name not in listed and NODE_NAME_MARKER not in name)


def serve_invites(file: Path, is_done: Callable[[], bool] = lambda: False) -> None:
    """Certify invited hospitals as their requests arrive, until `is_done`. Prints each result or failure."""
    previous = None
    while not is_done():
        try:
            with translate_errors():
                message = NodeInstallation.load(file).certify_invited_hospital()
        except CommandError as error:
            message = f"invited hospitals cannot be certified: {sanitize_line(str(error))}"
        if message not in (None, previous):
            print_status(previous := str(message))
        time.sleep(_INVITE_POLL_S)
