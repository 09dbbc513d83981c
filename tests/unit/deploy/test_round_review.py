"""A simulation stops at an alert, or goes on as a hub does after an admin has unpaused the task."""

from types import SimpleNamespace

import pytest

from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Standing
from deploy.consortium.consortium import Consortium, RoundResult


@pytest.mark.parametrize(
    ("is_private", "pause", "rounds", "alerts"),
    [(True, True, 2, [2]), (True, False, 4, [2, 4]), (False, True, 4, [])],
)
def test_rounds_are_reviewed(is_private: bool, pause: bool, rounds: int, alerts: list[int]) -> None:
    task = SimpleNamespace(
        spec=SimpleNamespace(has_noisy_updates=is_private), terms=SimpleNamespace(rounds=4)
    )
    standings = {"north": Standing.ACCEPTED, "south": Standing.REFUSED}
    played = (
        RoundResult(each, Phase.REJECTED, None, standings, {}, 0, False, {}, {}) for each in range(1, 5)
    )
    results = list(Consortium.review(SimpleNamespace(task=task), played, pause=pause))
    assert (len(results), [each.number for each in results if each.alert]) == (rounds, alerts)
    assert len(list(played)) == 4 - rounds
