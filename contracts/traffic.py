"""Counts of the bytes of files that a server and its clients transfer."""

import threading
from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field

Tier = Literal["outer", "inner"]
Activity = Literal["training", "voting"]
"""Voting includes attesting."""

_ByteCount = Annotated[int, Field(ge=0, le=1 << 50, strict=True)]


class Traffic(BaseModel):
    """Bytes of files, seen from the server: the hub in the outer tier, a network's in the inner tier."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    sent_bytes: _ByteCount = 0
    received_bytes: _ByteCount = 0

    @property
    def total_bytes(self) -> int:
        """The bytes of both directions."""
        return self.sent_bytes + self.received_bytes

    def __add__(self, other: "Traffic") -> "Traffic":
        return Traffic(
            sent_bytes=self.sent_bytes + other.sent_bytes,
            received_bytes=self.received_bytes + other.received_bytes,
        )


class TierTraffic(BaseModel):
    """One network's bytes in one tier of a round. Voting includes attesting."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    training: Traffic = Traffic()
    voting: Traffic = Traffic()


class Communication(BaseModel):
    """One network's bytes in a round so far: with the hub (`outer`), and with its hospitals (`inner`)."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    outer: TierTraffic = TierTraffic()
    inner: TierTraffic = TierTraffic()


class TrafficMeter:
    """Thread-safe counter of sent and received bytes.

    Attributes:
        traffic: The counts so far.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self.traffic = Traffic()

    def add(self, traffic: Traffic) -> None:
        """Add the bytes of a transfer to the counts."""
        with self._lock:
            self.traffic += traffic
