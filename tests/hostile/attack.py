"""Runs several attackers concurrently against a running demo."""

from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from types import ModuleType

from tests.hostile import hospital, network, stolen_token, unauthenticated
from tests.hostile.attempts import AttemptLog
from tests.hostile.target import Target

OVER_HTTP = (unauthenticated, stolen_token, network)
ALL_ATTACKERS = (*OVER_HTTP, hospital)


def attack(target: Target, attackers: Iterable[ModuleType], times: int) -> AttemptLog:
    """Run each attacker ``times`` times, and return the log of attempts."""
    log = AttemptLog()
    with ThreadPoolExecutor() as executor:
        for attacking in [executor.submit(each.attack, target, log, times) for each in attackers]:
            attacking.result()
    return log
