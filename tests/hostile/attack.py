"""All attackers at a running copy at the same time."""

from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from types import ModuleType

from tests.hostile import hospital, network, stolen_token, unauthenticated
from tests.hostile.attempts import Tally
from tests.hostile.target import RunningCopy

OVER_HTTP = (unauthenticated, stolen_token, network)
EVERYBODY = (*OVER_HTTP, hospital)


def attack(copy: RunningCopy, attackers: Iterable[ModuleType], times: int) -> Tally:
    """What they tried, each ``times`` over."""
    tally = Tally()
    with ThreadPoolExecutor() as executor:
        for attacking in [executor.submit(each.attack, copy, tally, times) for each in attackers]:
            attacking.result()
    return tally
