"""Error handling for the local tier's commands."""

from collections.abc import Iterator
from contextlib import contextmanager

from collegium.cli.exit_codes import ExitCode
from collegium.cli.output import fail
from tier_local.errors import InnerRoundError, is_out_of_memory
from tier_local.rules import REDUCE_MEMORY_HINT


@contextmanager
def handle_errors(as_json: bool) -> Iterator[None]:
    """Turn an `InnerRoundError` or out-of-memory error in the block into a message and a nonzero exit.

    The message is printed as JSON if `as_json` is set. Other exceptions propagate.
    """
    try:
        yield
    except InnerRoundError as error:
        fail(error.exit_code, str(error), as_json)
    except (MemoryError, RuntimeError) as error:
        if not is_out_of_memory(error):
            raise
        fail(ExitCode.FAILED, f"out of memory; {REDUCE_MEMORY_HINT}", as_json)
