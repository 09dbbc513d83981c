"""Exceptions of the local tier. Each carries the exit code with which it ends a command."""

import re
import time
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError
from collegium.common.machine.errors import TierError
from tier_local.common.rules import REDUCE_MEMORY_HINT, Rule

_CPU_OUT_OF_MEMORY = re.compile(r"can't allocate memory|Cannot allocate memory|bad_alloc")
"""Matches PyTorch's errors for CPU allocation failures, which have no exception class of their own."""

TRITON_REMEDY = "on Debian, run `apt-get install gcc libc6-dev python3-dev`"
_GPU_ERRORS = {
    r"does not have a deterministic implementation": (
        "the code demands deterministic kernels, and an operator has none; pass warn_only=True to "
        "torch.use_deterministic_algorithms"
    ),
    r"Failed to find C compiler|cuda_utils\.c|__triton_launcher\.c": (
        f"Triton cannot compile its module; {TRITON_REMEDY}"
    ),
    r"Expected all tensors to be on the same device|can't convert cuda": (
        "the code mixes tensors on the GPU and on the CPU; move them to one device"
    ),
    r"\" not implemented for '": "an operator lacks this data type on this device",
    r"device-side assert": "a kernel's assertion failed, usually for an index that is out of range",
    r"no kernel image is available": "this build of PyTorch does not support the GPU; install one that does",
    r"(?i)error 304|OS call failed": (
        "CUDA was denied a system call, as it is in root's sandbox; run Collegium as another user"
    ),
    r"CUDA error|CUBLAS_STATUS_|CUDNN_STATUS_|NCCL error": "CUDA has failed; check `nvidia-smi` and `dmesg`",
}
"""Explanations by a pattern in a library's message. They are fixed, so that they cannot quote a record."""

PROCESS_KILLED_MESSAGE = (
    "its process was killed or lost its connection; the usual cause is running out of memory "
    f"({REDUCE_MEMORY_HINT})"
)
"""Explains a site that disappears before the deadline. A killed process cannot report the cause."""


class InnerRoundError(TierError):
    """Base class of the local tier's errors. The message is one sentence for the user."""

    exit_code = ExitCode.FAILED

    def for_operator(self) -> CommandError:
        """Return the message with the exit code of this class."""
        return CommandError(str(self), exit_code=self.exit_code)


class JobFailedError(InnerRoundError):
    """A federated job ended without a result."""


class ServerUnavailableError(JobFailedError):
    """The federation's server is not responding; a retry may succeed."""


class WorkerError(JobFailedError):
    """One of a site's worker processes failed, was killed or did not respond."""


class InvalidInputError(InnerRoundError):
    """An input is missing, malformed or incompatible with the task."""

    exit_code = ExitCode.BAD_INPUT


class DictionaryError(InvalidInputError):
    """Data contradicts the task's data dictionary. The message has a line for each column and its remedy."""

    def for_operator(self) -> CommandError:
        """Return the message with a code of its own."""
        return CommandError(str(self), code="contradicts_dictionary", exit_code=self.exit_code)


class NoForecastError(InvalidInputError):
    """A task's rounds cannot be timed without records, or not now."""


class DataLeftOutError(InvalidInputError):
    """A task would reject or truncate too much of a hospital's data."""

    def for_operator(self) -> CommandError:
        """Return the message with a code of its own."""
        return CommandError(str(self), code="data_left_out", exit_code=self.exit_code)


class ModelNotFoundError(InvalidInputError):
    """A task's base model is not in the cache."""


class PluginError(InvalidInputError):
    """A plugin's kind failed. The plugin may have written the message, so a site never sends it."""


class DeviceUnavailableError(InvalidInputError):
    """The configured device or attention implementation cannot be used on this machine."""


class DeadlineExceededError(InnerRoundError):
    """The job did not finish before its deadline."""

    exit_code = ExitCode.TIMED_OUT


class PolicyRefusalError(InnerRoundError):
    """The hospital's policy forbids the request. Raised at the hospital.

    Args:
        rule: The violated rule. Only its name and its fixed message leave the hospital.
        detail: Explanation for the hospital's own log; may contain paths and numbers.
    """

    exit_code = ExitCode.REFUSED

    def __init__(self, rule: Rule, detail: str) -> None:
        super().__init__(f"policy rule {rule.value}: {rule.public_message}")
        self.rule = rule
        self.detail = detail

    def for_operator(self) -> CommandError:
        """Return the details, which the hospital's own staff may see."""
        exit_code = ExitCode.BAD_INPUT if self.rule is Rule.POLICY_FILE else ExitCode.FAILED
        return CommandError(self.detail, code=self.rule.value, exit_code=exit_code)


class SiteRefusalError(InnerRoundError):
    """A site refused the job under a rule of its policy. Raised on the network's side."""

    exit_code = ExitCode.REFUSED

    def __init__(self, site: str, rule: Rule) -> None:
        super().__init__(f"site {site}: policy rule {rule.value}: {rule.public_message}")
        self.site = site
        self.rule = rule


class InputErrors(list[InvalidInputError]):
    """Collects the faults of an input, so that the user learns of them all at once."""

    @contextmanager
    def collect(self) -> Iterator[None]:
        """Keep an `InvalidInputError` of the block, and go on after it."""
        try:
            yield
        except InvalidInputError as error:
            self.append(error)

    def raise_if_any(self) -> None:
        """Raise the only error as it is, or several as one."""
        if len(self) > 1:
            raise InvalidInputError(".\nAlso, ".join(map(str, self)))
        if self:
            raise self[0]


def check_deadline(deadline_unix_s: float) -> None:
    """Raise `DeadlineExceededError` if a job's deadline has passed."""
    if time.time() >= deadline_unix_s:
        raise DeadlineExceededError("the deadline passed before the job was done")


def is_out_of_memory(error: BaseException) -> bool:
    """Return whether the exception reports exhausted CPU or GPU memory."""
    return (
        isinstance(error, MemoryError)
        or type(error).__name__ == "OutOfMemoryError"
        or (isinstance(error, RuntimeError) and _CPU_OUT_OF_MEMORY.search(str(error)) is not None)
    )


@contextmanager
def as_invalid_input(*error_types: type[Exception]) -> Iterator[None]:
    """Convert these errors in the block to an `InvalidInputError` with the same message."""
    try:
        yield
    except error_types as error:
        raise InvalidInputError(str(error)) from error


@contextmanager
def explain_os_error(problem: str) -> Iterator[None]:
    """Convert an `OSError` in the block to an `InvalidInputError` that states `problem` and the cause."""
    try:
        yield
    except OSError as error:
        raise InvalidInputError(f"{problem}: {error.strerror}") from error


def summarize_error(error: BaseException) -> str:
    """Return the first line of a library's error message, or the error's type if it has none."""
    return next(iter(str(error).strip().splitlines()), type(error).__name__)


def explain_gpu_error(message: str) -> str:
    """Return a colon and the cause of a known error of GPU code, or an empty string. Quotes nothing.

    Args:
        message: A library's message, or one to which an untrusted process has added this explanation.
    """
    for pattern, cause in _GPU_ERRORS.items():
        if cause in message or re.search(pattern, message):
            return f": {cause}"
    return ""


def redact_error(what: str, error: BaseException) -> JobFailedError:
    """Wrap a third-party exception as its type, location and any known cause: its message may quote a record.

    Args:
        what: What failed, as the subject of the new message.
        error: The exception, with its traceback.
    """
    frame = traceback.extract_tb(error.__traceback__)[-1]
    where = f"{Path(frame.filename).name} line {frame.lineno}"
    return JobFailedError(f"{what} failed: {type(error).__name__} in {where}{explain_gpu_error(str(error))}")
