"""Exceptions of the outer tier."""

from collections.abc import Collection

from collegium.common.cli.output import CommandError, bad_input
from collegium.common.machine.errors import MachineStateError, TierError


class TierGlobalError(TierError):
    """Base class of the outer tier's errors; the message is one sentence for the operator."""


class SetupError(TierGlobalError):
    """A required file or setting is missing or invalid, or other users can read a key file."""

    def for_operator(self) -> CommandError:
        """Return an error of input."""
        return bad_input(str(self))


class BundleRefusedError(TierGlobalError):
    """A Flower run uses an app bundle that is not on the allow list.

    Args:
        digest: SHA-256 of the refused bundle.
        allowed: Digests of the allowed bundles.
    """

    def __init__(self, digest: str, allowed: Collection[str]) -> None:
        super().__init__(f"app bundle {digest} is not allowed; allowed bundles: {', '.join(allowed)}")
        self.digest = digest


class MalformedMessageError(TierGlobalError):
    """A Flower message does not contain a valid request or reply."""


class ChainUnavailableError(TierGlobalError):
    """The RPC endpoint is unreachable or returned an invalid response; a retry may succeed."""

    def for_operator(self) -> CommandError:
        """Return a failure that names the setting to check."""
        return CommandError(f"the chain at rpc_url: {self}")


class ChainRewrittenError(ChainUnavailableError):
    """The hub's built-in chain has lost a block that this node saw."""


class InnerJobError(TierGlobalError):
    """The network's NVFlare job ended without a usable result.

    Args:
        reason: A message that is safe to send to the hub, together with ``code``.
        detail: The inner tier's own error message, for the node's operator only.
    """

    code = "inner_failed"

    def __init__(self, reason: str, detail: str = "") -> None:
        super().__init__(reason)
        self.detail = detail or reason


class InnerJobTimeoutError(InnerJobError):
    """The network's NVFlare job did not finish before its deadline."""

    code = "too_late"


class InnerJobRefusedError(InnerJobError):
    """A rule in a hospital's policy forbids the job."""

    code = "policy_refused"

    def __init__(self, rule: str, detail: str = "") -> None:
        super().__init__(f"policy rule {rule}", detail)
        self.rule = rule


class NodeRefusalError(TierGlobalError):
    """A node declines a request.

    Args:
        code: Machine-readable cause, such as ``wrong_phase``.
        reason: A message that is sent to the hub, so it must contain no paths and no hospital data.
    """

    def __init__(self, code: str, reason: str) -> None:
        super().__init__(reason)
        self.code = code

    def for_operator(self) -> CommandError:
        """Return a refusal with its code."""
        return MachineStateError(str(self), self.code)


class AggregateMismatchError(NodeRefusalError):
    """The model that the chain records for a round is not the aggregate of its accepted proposals."""

    def __init__(self, task: int, round_number: int) -> None:
        super().__init__(
            "aggregate_mismatch",
            f"the model of round {round_number} of task {task} is not the aggregate of its accepted "
            "proposals, so neither it nor a later one is used; confirm this with `collegium verify`, and "
            "ask the council to void the round",
        )


class RoundOverdueError(TierGlobalError):
    """A phase is long past its deadline and nobody has advanced the round on chain."""
