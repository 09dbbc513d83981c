"""Descriptions of the top-level commands, so that `collegium --help` need not import them."""

from dataclasses import dataclass


@dataclass(frozen=True)
class CommandInfo:
    """Metadata of a top-level command."""

    role: str
    """Title of the help section that lists the command."""
    summary: str
    extra: str | None = None
    """The pip extra to suggest if a dependency of the command is missing."""


_ENGINEERS = "ML engineers"
_OPERATORS = "Hospital and network operators"
_ADMINS = "Consortium admins"
_VALIDATORS = "Validators"

CATALOG = {
    "draft": CommandInfo(_ENGINEERS, "Write a task for your data.", "hospital"),
    "check": CommandInfo(_ENGINEERS, "Check data against a task.", "hospital"),
    "simulate": CommandInfo(_ENGINEERS, "Train a task on simulated hospitals.", "hospital"),
    "evaluate": CommandInfo(_ENGINEERS, "Compare a run's models on test data.", "hospital"),
    "predict": CommandInfo(_ENGINEERS, "Apply a trained model to new data.", "hospital"),
    "chat": CommandInfo(_ENGINEERS, "Talk to a trained language model.", "hospital"),
    "export": CommandInfo(_ENGINEERS, "Write a trained model in a standard format.", "hospital"),
    "submit": CommandInfo(_ENGINEERS, "Build a task and send it to the hub.", "hospital"),
    "merge": CommandInfo(_ENGINEERS, "Merge a PEFT adapter into its base model.", "hospital"),
    "plugin": CommandInfo(_ENGINEERS, "Create, build, inspect and publish a task's own code.", "hospital"),
    "demo": CommandInfo(_ENGINEERS, "Run a whole consortium on this machine.", "demo"),
    "hospital": CommandInfo(
        _OPERATORS, "Run a hospital's site; manage its policy and privacy budget.", "hospital"
    ),
    "gpu-check": CommandInfo(
        _OPERATORS, "Test training on this machine's GPU, and write a report.", "hospital"
    ),
    "node": CommandInfo(_OPERATORS, "Set up and run a network's node.", "node"),
    "hub": CommandInfo(_ADMINS, "Set up, check, run, back up and upgrade the hub.", "hub"),
    "admin": CommandInfo(_ADMINS, "Invite and approve networks; give people access.", "hub"),
    "council": CommandInfo(_ADMINS, "Sign governance actions; fund tasks and settle payouts.", "council"),
    "task": CommandInfo(_ADMINS, "List and watch tasks, and download their models.", "hub"),
    "api": CommandInfo(_ADMINS, "Call any operation of the hub's REST API.", "hub"),
    "verify": CommandInfo(_VALIDATORS, "Recompute a task from the chain and its artifacts."),
    "audit": CommandInfo(_VALIDATORS, "Verify the integrity of the hub's audit log.", "hub"),
}
"""The commands of this distribution, in the order in which the help lists them."""
