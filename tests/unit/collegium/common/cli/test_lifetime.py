"""The values of `--expires-in`."""

import pytest

from collegium.common.cli.lifetime import parse_lifetime_s
from collegium.common.cli.output import CommandError


def test_units() -> None:
    assert [parse_lifetime_s(each, "2d") for each in ("1m", "48h", "1d")] == [60, 172_800, 86_400]


@pytest.mark.parametrize("text", ["", "7", "0d", "-1h", "1.5h", "60s", "49h"])
def test_a_malformed_or_long_lifetime_is_refused(text: str) -> None:
    with pytest.raises(CommandError) as raised:
        parse_lifetime_s(text, "2d")
    assert raised.value.code == "bad_usage"
