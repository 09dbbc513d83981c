"""The hub's clock jumps in each phase and stays wrong; deadlines follow the chain's clock."""

import pytest

from orchestrator.common.clock import SystemClock
from tests.faults.conftest import ON_SQLITE
from tests.faults.killable import move_clock
from tests.faults.sampling import sample_variants
from tests.faults.snapshot import Snapshot

HOUR_S, DAY_S = 3_600, 86_400
JUMPS_S = (-3_650 * DAY_S, -HOUR_S, HOUR_S, 60 * DAY_S)


@ON_SQLITE
def test_a_clock_that_jumps(snapshot: Snapshot, monkeypatch: pytest.MonkeyPatch) -> None:
    for jump_s in sample_variants(JUMPS_S, snapshot.phase):
        with snapshot.case(f"clock that jumps by {jump_s} s, {snapshot.phase}") as hub:
            # Register the original so that monkeypatch restores the in-process API's clock.
            monkeypatch.setattr(SystemClock, "now_unix_s", SystemClock.now_unix_s)
            move_clock(hub.clock_offset_s)
            hub.start_worker()
            hub.tick()
            hub.clock_offset_s.value = jump_s
            hub.play_to_the_end()
            snapshot.assert_consistent(hub)
