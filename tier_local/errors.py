"""The one error tree of an inner round; each error knows the exit code it ends the command with."""

import re

from collegium.cli.exit_codes import ExitCode
from tier_local.rules import REDUCE_MEMORY_HINT, Rule

_CPU_OUT_OF_MEMORY = re.compile(r"can't allocate memory|bad_alloc")
"""What torch says of the machine's memory, for which it has no class of its own."""

PROCESS_KILLED_MESSAGE = f"its process was killed, mostly because the machine's memory was full ({REDUCE_MEMORY_HINT}), or it is cut off"
"""Why a site falls silent before time is up. The system says nothing to a process that it kills."""


class InnerRoundError(Exception):
    """An inner round did not finish; the message is one sentence for a person."""

    exit_code = ExitCode.FAILED


class JobFailedError(InnerRoundError):
    """The federation of the hospitals ended without a result."""


class InvalidInputError(InnerRoundError):
    """Something that was handed in is missing, malformed, or does not fit the task."""

    exit_code = ExitCode.BAD_INPUT


class ModelNotFoundError(InvalidInputError):
    """A task's base model is not in the cache."""


class DeadlineExceededError(InnerRoundError):
    """The deadline came before the result."""

    exit_code = ExitCode.TIMED_OUT


class PolicyRefusalError(InnerRoundError):
    """A hospital's policy forbids what it was asked.

    What leaves the hospital is the rule's name and that rule's fixed sentence. ``detail`` may name paths and
    figures, and stays in the hospital's own log.
    """

    exit_code = ExitCode.REFUSED

    def __init__(self, rule: Rule, detail: str) -> None:
        super().__init__(f"policy rule {rule.value}: {rule.public_message}")
        self.rule = rule
        self.detail = detail


class SiteRefusalError(InnerRoundError):
    """A hospital's policy refused the job; ``site`` and ``rule`` say which one by what."""

    exit_code = ExitCode.REFUSED

    def __init__(self, site: str, rule: Rule) -> None:
        super().__init__(f"site {site}: policy rule {rule.value}: {rule.public_message}")
        self.site = site
        self.rule = rule


def is_out_of_memory(error: Exception) -> bool:
    """Whether a library had too little memory, of the machine or of its GPU."""
    return (
        isinstance(error, MemoryError)
        or type(error).__name__ == "OutOfMemoryError"
        or (isinstance(error, RuntimeError) and _CPU_OUT_OF_MEMORY.search(str(error)) is not None)
    )
