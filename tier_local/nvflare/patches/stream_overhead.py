"""Lower cost per streamed message, because a large adapter is sent as thousands of them.

Replaces: `RxTask._schedule_remove_task` and `ConsumableBufferList.__repr__`.

Why: NVFlare remembers each received reply for a minute, to recognize a retransmission, and starts a timer
thread for it. A download would need 2,000 threads per gigabyte, whose stacks count towards a site's memory
limit. NVFlare also formats each request's whole payload for a debug message, even if it does not log that.

Tests: `tests/integration/tier_local/nvflare/test_file_transfer.py`.
"""

import sched
from typing import Any

from nvflare.fuel.f3.streaming.blob_streamer import ConsumableBufferList
from nvflare.fuel.f3.streaming.byte_receiver import RxTask

from collegium.common.system.patching import patch

_removals = sched.scheduler()


def reduce_stream_overhead() -> None:
    """Monkey-patch NVFlare to receive a message without starting a thread or formatting its bytes."""
    patch(RxTask, "_schedule_remove_task", "612fca2223c4").replace(_schedule_removal)
    patch(ConsumableBufferList, "__repr__", "3a72f255775b").replace(object.__repr__)


def _schedule_removal(task: Any, ttl_s: float | None = None) -> None:
    """Schedule the removal of a finished stream, and remove the earlier ones that are due."""
    _removals.run(blocking=False)
    _removals.enter(task.completed_task_ttl if ttl_s is None else ttl_s, 0, task._remove_task)
