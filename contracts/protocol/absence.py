"""Reasons why a network missed a phase, shared by the coordinator, the node and the hub.

Only these codes leave a network. Details of a hospital's policy or of a failed job stay in the node's own
records and log.
"""

from enum import StrEnum


class AbsenceReason(StrEnum):
    """Why a node did not submit. Where the node reports the reason, the value is its error code."""

    NOT_CONNECTED = "not_connected"
    NO_REPLY = "no_reply"
    NODE_FAILED = "node_failed"
    INNER_FAILED = "inner_failed"
    HOSPITALS_UNAVAILABLE = "hospitals_unavailable"
    TOO_LATE = "too_late"
    POLICY_REFUSED = "policy_refused"
    NOT_APPROVED = "not_approved"
    CHAIN_UNAVAILABLE = "chain_unavailable"
    HUB_UNAVAILABLE = "hub_unavailable"
    WRONG_KEY = "wrong_key"
    SIGNER_UNAVAILABLE = "signer_unavailable"
    INCOMPATIBLE_VERSION = "incompatible_version"
    AGGREGATE_MISMATCH = "aggregate_mismatch"
    REPLY_REJECTED = "reply_rejected"
    REFUSED = "refused"

    @classmethod
    def from_code(cls, code: str) -> "AbsenceReason":
        """Map a node's error code to the published reason why it missed a phase; ``REFUSED`` if unknown."""
        try:
            return cls(code)
        except ValueError:
            return cls.REFUSED
