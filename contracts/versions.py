"""Collegium's version numbers, as the parties report them to each other."""

from typing import Annotated

from pydantic import Field

Version = Annotated[
    str, Field(pattern=r"^[0-9]{1,9}\.[0-9]{1,9}(\.[0-9A-Za-z.+]{1,30})?$", examples=["0.1.0"])
]


def parse_series(version: str) -> tuple[int, int]:
    """Return a version's major and minor number."""
    major, minor, *_ = version.split(".")
    return int(major), int(minor)


def are_compatible(first: str, second: str) -> bool:
    """Return whether two versions can work together. They may differ only after the minor number."""
    return parse_series(first) == parse_series(second)


def describe_mismatch(**versions: str) -> str:
    """Return the error message for incompatible versions, given by party: `hub="0.2.0", node="0.1.0"`."""
    parties = " and ".join(f"the {party} runs Collegium {version}" for party, version in versions.items())
    return f"{parties}: upgrade the older one, so that the first two numbers match"
