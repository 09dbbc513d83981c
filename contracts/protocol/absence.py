"""Why a network did not hand in what a phase asked of it: the words that coordinator, node and hub share.

The words are all that leaves a network. What a hospital's policy says, or where a job failed, stays in the
node's own record and log.
"""

from enum import StrEnum


class AbsenceReason(StrEnum):
    """What kept a node; the values are the codes of a node's refusals, where it says so itself."""

    NOT_CONNECTED = "not_connected"
    NO_REPLY = "no_reply"
    NODE_FAILED = "node_failed"
    INNER_FAILED = "inner_failed"
    TOO_LATE = "too_late"
    POLICY_REFUSED = "policy_refused"
    NOT_APPROVED = "not_approved"
    CHAIN_UNAVAILABLE = "chain_unavailable"
    HUB_UNAVAILABLE = "hub_unavailable"
    WRONG_KEY = "wrong_key"
    SIGNER_UNAVAILABLE = "signer_unavailable"
    REPLY_REJECTED = "reply_rejected"
    REFUSED = "refused"

    @classmethod
    def from_code(cls, code: str) -> "AbsenceReason":
        """What a node's own code says to others; REFUSED for one that is not among them."""
        try:
            return cls(code)
        except ValueError:
            return cls.REFUSED
