"""Descriptions of the top-level commands, so that `collegium --help` need not import them."""

from dataclasses import dataclass


@dataclass(frozen=True)
class CommandInfo:
    """Metadata of a top-level command."""

    role: str
    """Title of the help panel that lists the command."""
    summary: str
    extra: str | None = None
    """The pip extra to suggest if a dependency of the command is missing."""


_ENGINEERS = "ML engineers"
_OPERATORS = "Hospital and network operators"
_ADMINS = "Consortium admins"
_HUB = "Hub operators"
_VALIDATORS = "Validators"

CATALOG = {
    "demo": CommandInfo(_ENGINEERS, "Run a whole consortium on this machine.", "demo"),
    "simulate": CommandInfo(_ENGINEERS, "Try a task on simulated networks, in one process.", "hospital"),
    "local": CommandInfo(_ENGINEERS, "Check data, train, evaluate and export on this machine.", "hospital"),
    "task": CommandInfo(_ENGINEERS, "Draft, create, list, pause and cancel fine-tuning tasks.", "hospital"),
    "plugin": CommandInfo(_ENGINEERS, "Create, build, inspect and publish a task's own code.", "hospital"),
    "rounds": CommandInfo(_ENGINEERS, "Watch rounds, and list their points and faults.", "hub"),
    "models": CommandInfo(_ENGINEERS, "List trained adapters and manage task templates.", "hub"),
    "artifacts": CommandInfo(_ENGINEERS, "Upload and download adapters, reports and specs.", "hub"),
    "hospital": CommandInfo(_OPERATORS, "Set up, check and run a hospital's site.", "hospital"),
    "privacy": CommandInfo(_OPERATORS, "Audit what a task leaks, and show the privacy budget.", "hospital"),
    "node": CommandInfo(_OPERATORS, "Set up and run a network's node; list and admit nodes.", "node"),
    "sandbox": CommandInfo(_OPERATORS, "Run a program with restricted file and network access."),
    "council": CommandInfo(_ADMINS, "Draft, review, sign and submit governance actions.", "council"),
    "enrolment": CommandInfo(_ADMINS, "Invite networks and review their enrolments.", "hub"),
    "treasury": CommandInfo(_ADMINS, "Fund tasks, deposit collateral and settle payouts.", "council"),
    "tokens": CommandInfo(_ADMINS, "Create, list, rotate and revoke API tokens.", "hub"),
    "sessions": CommandInfo(_ADMINS, "List and end dashboard sessions.", "hub"),
    "dashboard-link": CommandInfo(_ADMINS, "Create a one-time sign-in link for the dashboard.", "hub"),
    "webhooks": CommandInfo(_ADMINS, "Manage webhooks and inspect their deliveries.", "hub"),
    "hub": CommandInfo(_HUB, "Set up, check, run, back up and upgrade the hub.", "hub"),
    "serve": CommandInfo(_HUB, "Run only the REST API and the dashboard.", "hub"),
    "worker": CommandInfo(_HUB, "Run only the worker that follows the chain.", "hub"),
    "projection": CommandInfo(_HUB, "Check or rebuild the database's copy of the chain state.", "hub"),
    "verify": CommandInfo(_VALIDATORS, "Recompute a task from the chain and its artifacts."),
    "verdicts": CommandInfo(_VALIDATORS, "Check and count validators' signed verdicts."),
    "audit": CommandInfo(_VALIDATORS, "Export the hub's audit log and verify its integrity.", "hub"),
}
"""The commands of this distribution, in the order in which the help lists them."""
