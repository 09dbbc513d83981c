"""Probe records: public or synthetic records on which voters score, instead of on their own patients."""

from typing import Annotated

from pydantic import Field

from contracts.digests import Digest
from contracts.spec_model import SpecModel

PROBES_FILE = "probes.jsonl"
MAX_PROBE_BYTES = 1 << 24
NO_SCORES_NOTICE = (
    "This private task has no probe records, and its hospitals are too small for noisy votes or it pays for "
    "none. So nobody scores proposals, and it survives no dishonest network."
)


class Probes(SpecModel):
    """A JSON Lines file of records in a hospital's format. The hub stores it, and every network can read it.

    Attributes:
        digest: The file's SHA-256.
        size_bytes: Its size.
        records: Its number of lines.
    """

    digest: Digest
    size_bytes: Annotated[int, Field(ge=1, le=MAX_PROBE_BYTES)]
    records: Annotated[int, Field(ge=1, le=MAX_PROBE_BYTES)]
