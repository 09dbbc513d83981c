"""A chain, a hub and a council on this machine."""

import json
import shlex
import shutil
from functools import cached_property
from pathlib import Path
from typing import Any

from collegium.client.api import Client
from collegium.common.chain.client import Rpc
from collegium.common.chain.errors import ChainError
from collegium.common.hub_errors import HubError
from collegium.common.system.supervisor import SignalWaiter
from deploy.consortium.deployed.council import THRESHOLD, create_council
from deploy.consortium.deployed.hosts import LOOPBACK_ADDRESS
from deploy.consortium.deployed.services import (
    BIN,
    READY_TIMEOUT_S,
    HubAddresses,
    common_environment,
    create_account,
    hub_environment,
    hub_init_options,
)
from deploy.consortium.deployed.supervisor import ConsortiumError, Supervisor
from deploy.consortium.layout import MIN_PHASE_S, RunLayout
from deploy.hub.builtin_chain.anvil import find_anvil
from deploy.hub.ports import is_port_in_use

COMMAND_TIMEOUT_S = 120.0
RPC_TIMEOUT_S = 60.0
SECONDS_PER_BLOCK = 1
CHAIN_SAVE_INTERVAL_S = 60
"""Interval at which Anvil saves its state. Each save rewrites all blocks, so it is expensive."""
GAS_ALLOWANCE_WEI = 1_000 * 10**18


class LocalHub:
    """The chain and the hub of a run, and the supervisor that its other daemons share.

    Args:
        layout: The run's paths.
        addresses: Where the chain and the hub listen.
    """

    def __init__(self, layout: RunLayout, addresses: HubAddresses) -> None:
        self.layout = layout
        self.addresses = addresses
        self.supervisor = Supervisor(layout.logs, common_environment())

    @cached_property
    def client(self) -> Client:
        """A client with the admin's token, which exists once the hub is initialised."""
        return Client(self.addresses.hub_url, (self.layout.tokens / "admin").read_text().strip())

    def start(self, *, collateral: int | None = None) -> None:
        """Start a new chain, create the council, deploy the contracts, and start the hub.

        With `collateral`, also deploy a treasury, and a test token that the run's funder account holds.

        Raises:
            ConsortiumError: A daemon does not start, or the deployment fails.
        """
        layout, addresses = self.layout, self.addresses
        addresses.save(layout.ports)
        self._start_chain()
        self._create_funded_account(layout.keys / "relayer")
        treasury = []
        if collateral is not None:
            funder = self._create_funded_account(layout.funder_key)
            treasury = ["--test-token-holder", funder, "--collateral", str(collateral)]
        self.run_command(
            *("hub", "init", *hub_init_options(addresses)),
            *(f"--member={member}" for member in create_council(layout)),
            *("--threshold", str(THRESHOLD), "--min-phase-s", str(MIN_PHASE_S)),
            *treasury,
        )
        self._start_hub()

    def reopen(self) -> None:
        """Restart the chain and the hub from the state that a finished run saved.

        Raises:
            ConsortiumError: One of the run's ports is taken, or a daemon does not start.
        """
        addresses = self.addresses
        for port in (addresses.chain_port, addresses.api_port, addresses.superlink_port):
            if is_port_in_use((addresses.host.address, port)):
                raise ConsortiumError(
                    f"this run needs port {port}, which is in use: stop the program that holds it"
                )
        self.supervisor.share_imports(trains=False)
        self._start_chain()
        self._start_hub()

    def wait_for_flower_keys(self, networks: int) -> None:
        """Wait until the hub has registered the keys with which this many nodes connect to Flower.

        A node that connects earlier is rejected, and backs off for a long time.

        Raises:
            ConsortiumError: A daemon exited, or the keys were not registered in time.
        """
        registered = self.layout.hub / "superlink" / "nodes"
        self.supervisor.wait_for(
            lambda: len(list(registered.glob("[!.]*"))) == networks, "the nodes' Flower keys", READY_TIMEOUT_S
        )

    def run_command(self, *arguments: str, secret_output: bool = False) -> Any:
        """Run ``collegium ARGUMENTS --json`` with the hub's settings, and return the result's ``data`` field.

        The output is appended to a log file; ``secret_output`` keeps stdout out of it.

        Raises:
            ConsortiumError: The command failed or timed out.
        """
        envelope = self.supervisor.run(
            "collegium-" + arguments[0],
            [BIN / "collegium", *arguments, "--json"],
            timeout_s=COMMAND_TIMEOUT_S,
            environment=hub_environment(self.layout),
            host=self.addresses.host,
            secret_output=secret_output,
        )
        return json.loads(envelope)["data"]

    def verify_arguments(self, task: int) -> list[str]:
        """Return the arguments of the ``collegium`` command that verifies a task."""
        return [
            *("verify", "--task", str(task), "--rpc-url", self.addresses.rpc_url),
            *("--deployment", str(self.layout.deployment), "--artifacts", str(self.layout.artifacts)),
            *("--signers", str(self.layout.pinned_council)),
        ]

    def sign_in_instructions(self) -> str:
        """Create a one-time dashboard link for the auditor, and return it with instructions."""
        token_file = str(self.layout.tokens / "auditor")
        # The link is a credential, so it must not be logged.
        link = self.run_command("admin", "dashboard-link", "--token-file", token_file, secret_output=True)[
            "url"
        ]
        return (
            f"Dashboard: {link}\n"
            "  Open the link and press Sign in. It works once, within 15 minutes.\n"
            f"  To sign in again: {self.addresses.hub_url} with the token in {shlex.quote(token_file)}"
        )

    def serve(self, signals: SignalWaiter) -> None:
        """Block until a stop signal arrives, or raise ``DaemonExitedError`` if a daemon exits."""
        while not signals.should_stop:
            self.supervisor.check()
            signals.wait()

    def close(self) -> None:
        """Stop every daemon."""
        self.supervisor.stop()

    def _start_chain(self) -> None:
        """Start Anvil, the local Ethereum chain, and wait until it responds.

        It mines a block as soon as a transaction arrives, and one per second so that deadlines pass. It loads
        its saved state if there is one, and saves it every minute and when it stops. Its disk cache from an
        earlier start is deleted.

        Raises:
            ConsortiumError: A daemon exited, or the chain was not ready in time.
        """
        addresses = self.addresses
        # A killed Anvil leaves its cache behind.
        shutil.rmtree(self.layout.chain_history, ignore_errors=True)
        self.supervisor.launch(
            "chain",
            [
                find_anvil(),
                *("--host", addresses.host.address, "--port", str(addresses.chain_port)),
                *("--block-time", str(SECONDS_PER_BLOCK), "--mixed-mining"),
                *("--state", self.layout.chain_state, "--state-interval", str(CHAIN_SAVE_INTERVAL_S)),
                *("--cache-path", self.layout.chain_history),
                *("--accounts", "1"),
            ],
            host=addresses.host,
        )
        self.supervisor.wait_for(self._is_chain_up, "the chain to be ready", READY_TIMEOUT_S)

    def _start_hub(self) -> None:
        """Start the hub's API, worker, Flower SuperLink and optional proxy, and wait until they are ready.

        Each is a separate daemon, so that it has its own log and its exit ends the run.

        Raises:
            ConsortiumError: A daemon exited, or the hub was not ready in time.
        """
        addresses = self.addresses
        journal = {"COLLEGIUM_COORDINATOR_JOURNAL": str(self.layout.coordinator_journal)}
        for component in ("api", "worker", "superlink", *(("proxy",) if addresses.has_proxy else ())):
            # nginx overwrites its environment, so the process tree's watchdog cannot find it if the run is
            # killed.
            prefix = ("setpriv", "--pdeathsig", "TERM") if component == "proxy" else ()
            self.supervisor.launch(
                component,
                [*prefix, BIN / "collegium", "hub", "start", "--only", component],
                environment=hub_environment(self.layout) | journal,
                host=addresses.host,
            )
        self.supervisor.wait_for(
            lambda: (
                (not addresses.has_proxy or addresses.host.accepts_connections(addresses.proxy_port))
                and addresses.host.accepts_connections(addresses.superlink_port, LOOPBACK_ADDRESS)
                and self._is_ready()
            ),
            "the hub to be ready",
            READY_TIMEOUT_S,
        )

    def _create_funded_account(self, key_file: Path) -> str:
        address = create_account(key_file)
        try:
            self._connect_chain().request("anvil_setBalance", address, hex(GAS_ALLOWANCE_WEI))
        except ChainError as error:
            raise ConsortiumError(str(error)) from error
        return address

    def _is_ready(self) -> bool:
        try:
            self.client.send("GET", "/readyz")
        except HubError:
            return False
        return True

    def _is_chain_up(self) -> bool:
        try:
            self._connect_chain().request("eth_chainId")
        except ChainError:
            return False
        return True

    def _connect_chain(self) -> Rpc:
        return Rpc(self.addresses.rpc_url, timeout_s=RPC_TIMEOUT_S)
