"""Counts of the bytes of files that a server and its clients transfer."""

import threading
from typing import Annotated

from pydantic import BaseModel, ConfigDict, Field


class Traffic(BaseModel):
    """Bytes of files, seen from the server: the hub in the outer tier, a network's in the inner tier."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    sent_bytes: Annotated[int, Field(ge=0)] = 0
    received_bytes: Annotated[int, Field(ge=0)] = 0

    @property
    def total_bytes(self) -> int:
        """The bytes of both directions."""
        return self.sent_bytes + self.received_bytes

    def __add__(self, other: "Traffic") -> "Traffic":
        return Traffic(
            sent_bytes=self.sent_bytes + other.sent_bytes,
            received_bytes=self.received_bytes + other.received_bytes,
        )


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
