"""The versions of Collegium's formats, and of the parties that exchange them.

Raise a format's version with every change to it; see `docs/contributing/common-changes.md`.
"""

import re
from dataclasses import dataclass
from typing import Annotated

from pydantic import Field

from contracts.errors import ProtocolError
from contracts.sanitize import sanitize_excerpt

Version = Annotated[
    str, Field(pattern=r"^[0-9]{1,9}\.[0-9]{1,9}(\.[0-9A-Za-z.+]{1,30})?$", examples=["0.2.0+node.1"])
]
"""A release. To another party, it is reported with the format of their messages after a plus sign."""

SCHEMA_KEY = "schema"
"""The key under which a document names its format."""


class FormatError(ProtocolError):
    """A document has an older, a newer or an unknown format, as its code says."""

    code = "unknown_format"


@dataclass(frozen=True)
class Format:
    """A kind of document or message, and the version of it that this release writes."""

    name: str
    version: int

    @property
    def tag(self) -> str:
        """The value of a document's `SCHEMA_KEY`, such as `collegium.task/3`."""
        return f"collegium.{self.name}/{self.version}"

    def parse_version(self, tag: object) -> int:
        """Return the version in a document's tag. Raises `FormatError` if it is newer or unknown."""
        if (found := re.fullmatch(rf"collegium\.{self.name}/([1-9][0-9]{{0,8}})", str(tag))) is None:
            raise FormatError(f"{SCHEMA_KEY}: expected {self.tag}, not {sanitize_excerpt(repr(tag))}")
        if int(found[1]) > self.version:
            raise FormatError(
                f"{SCHEMA_KEY}: {tag} is from a newer release of Collegium, and this one reads {self.tag}: "
                "install that release",
                "newer_format",
            )
        return int(found[1])

    def require_current(self, tag: object, remedy: str) -> None:
        """Raise `FormatError` unless a document's tag is this format's. `remedy` is for an older one."""
        if self.parse_version(tag) < self.version:
            message = f"{SCHEMA_KEY}: {tag} is from an earlier release of Collegium: {remedy}"
            raise FormatError(message, "older_format")

    def label(self, release: str) -> str:
        """Return the `Version` that a party reports with messages of this format."""
        return f"{release}+{self.name}.{self.version}"

    def is_used_by(self, version: str) -> bool:
        """Return whether a party that reports this `Version` has this message format, in any release."""
        return version.endswith(self.label(""))


TASK_SPEC = Format("task", 4)
POLICY = Format("policy", 3)
HUB_SETTINGS = Format("hub-settings", 2)
NODE_SETTINGS = Format("node-settings", 2)
HOSPITAL_SETTINGS = Format("hospital-settings", 3)
NODE_MESSAGES = Format("node", 3)
"""The messages between a hub and a node."""
SITE_MESSAGES = Format("site", 3)
"""The messages between a network's server, its sites and its node."""


def parse_series(version: str) -> tuple[int, int]:
    """Return a version's major and minor number."""
    major, minor, *_ = version.split(".")
    return int(major), int(minor)


def describe_mismatch(**versions: str) -> str:
    """Return the error message for incompatible versions, given by party: `hub="0.2.0+node.2", node=…`."""
    parties = " and ".join(f"the {party} runs Collegium {version}" for party, version in versions.items())
    return f"{parties}: upgrade the older one, so that the message formats after the + match"
