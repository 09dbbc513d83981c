"""The hub's clock jumps in each phase and stays wrong; deadlines follow the chain's clock."""

import pytest

from orchestrator.common.clock import SystemClock
from tests.faults.conftest import ON_SQLITE
from tests.faults.killable import move_clock
from tests.faults.snapshot import Snapshot

HOUR_S, DAY_S = 3_600, 86_400


@ON_SQLITE
@pytest.mark.parametrize("jump_s", [-3_650 * DAY_S, -HOUR_S, HOUR_S, 60 * DAY_S])
def test_a_clock_that_jumps(snapshot: Snapshot, jump_s: int, monkeypatch: pytest.MonkeyPatch) -> None:
    with snapshot.case(f"clock that jumps, {snapshot.phase}") as hub:
        # Register the original so that monkeypatch restores the in-process API's clock.
        monkeypatch.setattr(SystemClock, "now_unix_s", SystemClock.now_unix_s)
        move_clock(hub.clock_offset_s)
        hub.start_worker()
        hub.tick()
        hub.clock_offset_s.value = jump_s
        hub.play_to_the_end()
        snapshot.assert_consistent(hub)
