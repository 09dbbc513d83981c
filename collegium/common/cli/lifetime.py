"""The option `--expires-in` of every command that creates a token, an invite or a signed message."""

import re

import typer

from collegium.common.cli.output import bad_input

_UNIT_S = {"m": 60, "h": 3600, "d": 86_400}


def lifetime_option(subject: str) -> object:
    """Return the option for the lifetime of `subject`, whose value `parse_lifetime_s` reads."""
    return typer.Option(metavar="DURATION", help=f"Lifetime of {subject}, such as 30m, 12h or 7d.")


def parse_lifetime_s(text: str, maximum: str | None = None) -> int:
    """Convert a lifetime such as `12h` to seconds. Raises `CommandError` if it is malformed or too long."""
    if not re.fullmatch("[1-9][0-9]{0,5}[mhd]", text):
        raise bad_input(f"--expires-in {text}: expected minutes, hours or days, as in 12h", "bad_usage")
    seconds = int(text[:-1]) * _UNIT_S[text[-1]]
    if maximum is not None and seconds > parse_lifetime_s(maximum):
        raise bad_input(f"--expires-in {text}: the maximum is {maximum}", "bad_usage")
    return seconds
