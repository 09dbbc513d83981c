"""The errors of the outer data plane, a shallow tree."""

from collections.abc import Collection


class TierGlobalError(Exception):
    """Something in the outer data plane went wrong; the message is one sentence for a person."""


class SetupError(TierGlobalError):
    """A file or a setting that a process needs is missing or wrong."""


class UnsafeKeyFileError(SetupError):
    """A key file can be read by others than its owner, or does not hold a key."""


class UnsupportedFlowerVersionError(SetupError):
    """The installed Flower version is not the one that the patches were written for."""


class BundleRefusedError(TierGlobalError):
    """A run came with an app bundle that is not allowed here; ``digest`` is its SHA-256."""

    def __init__(self, digest: str, allowed: Collection[str]) -> None:
        super().__init__(f"a bundle came with SHA-256 {digest}; allowed here: {', '.join(allowed)}")
        self.digest = digest


class MalformedMessageError(TierGlobalError):
    """A Flower message does not hold a request or reply of the protocol."""


class ChainUnavailableError(TierGlobalError):
    """The chain could not be asked, or gave an answer that cannot be read; trying again may help."""


class InnerJobError(TierGlobalError):
    """The network's inner job ended without a usable result.

    ``code`` and message are for the hub too; ``detail``, the inner tier's own sentence, is for the operator.
    """

    code = "inner_failed"

    def __init__(self, reason: str, detail: str = "") -> None:
        super().__init__(reason)
        self.detail = detail or reason


class InnerJobTimeoutError(InnerJobError):
    """The network's inner job did not end before its deadline."""

    code = "too_late"


class InnerJobRefusedError(InnerJobError):
    """A hospital's policy forbids the work by a rule."""

    code = "policy_refused"

    def __init__(self, rule: str, detail: str = "") -> None:
        super().__init__(f"policy rule {rule}", detail)


class NodeRefusalError(TierGlobalError):
    """A node will not do what it was asked.

    ``code`` is machine-readable, and the message is fit for the eyes of the hub: no path, no figure of a
    hospital.
    """

    def __init__(self, code: str, reason: str) -> None:
        super().__init__(reason)
        self.code = code


class RoundOverdueError(TierGlobalError):
    """The round's phase is past its deadline, and nobody moves the round on."""
