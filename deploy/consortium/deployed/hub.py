"""A chain, a hub and a council on this machine."""

import json
import shlex
from functools import cached_property
from typing import Any

from collegium.client.api import Client
from collegium.system.supervisor import SignalWaiter
from deploy.consortium.deployed.commands import CommandRunner
from deploy.consortium.deployed.council import THRESHOLD, create_council, start_council
from deploy.consortium.deployed.services import (
    BIN,
    HubAddresses,
    common_environment,
    create_account,
    fund_gas,
    hub_environment,
    hub_init_options,
    start_chain,
    start_hub,
)
from deploy.consortium.deployed.supervisor import ConsortiumError, Supervisor
from deploy.consortium.deployed.treasury import create_funder
from deploy.consortium.layout import MIN_PHASE_S, RunLayout
from deploy.hub.ports import is_port_in_use

COMMAND_TIMEOUT_S = 120.0


class LocalHub:
    """The chain and the hub of a run, and the supervisor that its other daemons share.

    Args:
        layout: The run's paths.
        addresses: Where the chain and the hub listen.
    """

    def __init__(self, layout: RunLayout, addresses: HubAddresses) -> None:
        self.layout = layout
        self.addresses = addresses
        self.commands = CommandRunner(layout.logs, common_environment())
        self.supervisor = Supervisor(layout.logs, common_environment())

    @cached_property
    def client(self) -> Client:
        """A client with the admin's token, which exists once the hub is initialised."""
        return Client(self.addresses.hub_url, (self.layout.tokens / "admin").read_text().strip())

    def start(self, *, money: bool = False) -> None:
        """Start a new chain, deploy the contracts (with `money`, also a treasury), and start hub and council.

        Raises:
            ConsortiumError: A daemon does not start, or the deployment fails.
        """
        layout, addresses = self.layout, self.addresses
        addresses.save(layout.ports)
        start_chain(self.supervisor, layout, addresses)
        fund_gas(addresses.rpc_url, create_account(layout.keys / "relayer"))
        self.run_command(
            *("hub", "init", *hub_init_options(addresses)),
            *(f"--member={member}" for member in create_council(layout)),
            *("--threshold", str(THRESHOLD), "--min-phase-s", str(MIN_PHASE_S)),
            *(create_funder(layout, addresses) if money else ()),
        )
        start_hub(self.supervisor, layout, addresses, self.client)
        start_council(self.supervisor, layout, addresses)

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
        start_chain(self.supervisor, self.layout, addresses)
        start_hub(self.supervisor, self.layout, addresses, self.client)

    def run_command(self, *arguments: str, secret_output: bool = False) -> Any:
        """Run ``collegium ARGUMENTS --json`` with the hub's settings, and return the result's ``data`` field.

        The output is appended to a log file; ``secret_output`` keeps stdout out of it.

        Raises:
            ConsortiumError: The command failed or timed out.
        """
        envelope = self.commands.run(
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
        self.commands.close()
        while not signals.should_stop:
            self.supervisor.check()
            signals.wait()

    def close(self) -> None:
        """Stop every daemon, and any running command."""
        self.commands.close()
        self.supervisor.stop()
