"""Schemas for the communication cost of rounds, tasks and models."""

from contracts.api.base import ResponseModel


class TrafficResponse(ResponseModel):
    """Bytes that a tier's server sent and received: the hub (outer), or the networks' servers (inner)."""

    sent_bytes: int
    received_bytes: int


class TierTrafficResponse(ResponseModel):
    """The bytes of one tier. Voting includes attesting."""

    total_bytes: int
    training: TrafficResponse
    voting: TrafficResponse


class NetworkTrafficResponse(ResponseModel):
    """One network's bytes in each tier, in both directions together."""

    node: str
    outer_bytes: int
    inner_bytes: int


class CommunicationResponse(ResponseModel):
    """Bytes of the files transferred between the hub and the networks (`outer`), and inside them (`inner`).

    Each network counts and reports its own transfers. No other party can verify them. `networks` lists those
    that have reported.
    """

    total_bytes: int
    outer: TierTrafficResponse
    inner: TierTrafficResponse
    networks: tuple[NetworkTrafficResponse, ...]
