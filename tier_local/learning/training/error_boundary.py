"""The boundary around the work on one patient's records, which keeps its errors from ending a job.

A task's author chooses the model, and could make it fail on a chosen record. Whether the job fails would then
answer a question about that patient, without noise. See ADR 0069.
"""

from collections import Counter
from collections.abc import Callable
from typing import ParamSpec, TypeVar

from tier_local.common.errors import PluginError, redact_error

_P = ParamSpec("_P")
_T = TypeVar("_T")


class ErrorBoundary:
    """Catches and counts any error in a piece of work.

    Args:
        is_strict: Catch nothing. For the hospital's own work, whose errors its staff should see at once.
    """

    def __init__(self, *, is_strict: bool = False) -> None:
        self.is_strict = is_strict
        self._causes = Counter[str]()
        self._exempted: BaseException | None = None

    def attempt(self, what: str, work: Callable[[], _T]) -> _T | None:
        """Return the result of `work`, or None if it raises. `what` names the work in the report."""
        try:
            return work()
        except BaseException as error:  # A Rust library's panic is no `Exception`.
            if self.is_strict or error is self._exempted or isinstance(error, KeyboardInterrupt | SystemExit):
                raise
            # The kind's own process has redacted it, where the traceback is.
            self._causes[str(error if isinstance(error, PluginError) else redact_error(what, error))] += 1
            return None

    def exempt(self, callback: Callable[_P, None]) -> Callable[_P, None]:
        """Wrap a callback whose errors must pass through `attempt`, such as the check for a pause."""

        def call(*arguments: _P.args, **options: _P.kwargs) -> None:
            try:
                callback(*arguments, **options)
            except BaseException as error:
                self._exempted = error
                raise

        return call

    def pop_causes(self) -> dict[str, int]:
        """Return how often each error was caught since the last call. The texts quote no record."""
        causes, self._causes = self._causes, Counter()
        return dict(causes)
