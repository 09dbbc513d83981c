"""The time limit, error handling and token file of the verifier's command."""

import signal
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType

import typer

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.system.text_file import read_text
from collegium.verify.errors import NO_VERDICT_ERRORS, VerificationInputError, VerificationTimeoutError
from collegium.verify.rendering import print_no_verdict
from contracts.errors import ProtocolError
from contracts.protocol.deployment import OtherContractVersionError

_ALARM_AGAIN_S = 5.0


@contextmanager
def no_verdict_on_error(as_json: bool) -> Iterator[None]:
    """Turn the block's errors into exit code 2 or 4. Python's default, 1, means a wrong fact."""
    try:
        yield
    except (typer.Exit, SystemExit):
        raise
    except VerificationTimeoutError as error:
        print_no_verdict(str(error), as_json, "timed_out")
        raise typer.Exit(ExitCode.TIMED_OUT) from error
    except BaseException as error:
        if isinstance(error, (*NO_VERDICT_ERRORS, ProtocolError, OSError)):
            text = str(error)
        elif isinstance(error, KeyboardInterrupt):
            text = "interrupted"
        else:
            traceback.print_exception(error)
            text = f"the verifier failed: {error!r}"
        code = error.code if isinstance(error, OtherContractVersionError) else "no_verdict"
        print_no_verdict(text, as_json, code)
        raise typer.Exit(ExitCode.NO_VERDICT) from error


@contextmanager
def time_limit(seconds: float) -> Iterator[None]:
    """Raise ``VerificationTimeoutError`` inside the block once it has run for ``seconds``.

    Uses SIGALRM, so it works only in the main thread and cannot be nested. The previous signal handler is
    restored afterwards.
    """

    def over(number: int, frame: FrameType | None) -> None:
        raise VerificationTimeoutError(f"it took more than {seconds:g} s; raise --timeout-s to allow more")

    before = signal.signal(signal.SIGALRM, over)
    # Repeat the alarm, because a library might swallow the first exception.
    signal.setitimer(signal.ITIMER_REAL, seconds, _ALARM_AGAIN_S)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)


def read_token(token_file: Path) -> str:
    """Read an API token from a file. Raises ``VerificationInputError`` or ``OSError``."""
    token = read_text(token_file).strip()
    if not token or not token.isascii() or not token.isprintable():
        raise VerificationInputError(f"{token_file} holds no token: expected a single line of ASCII text")
    return token
