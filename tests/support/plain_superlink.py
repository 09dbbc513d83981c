"""Flower's own SuperLink, which runs any app: ``python -m tests.support.plain_superlink OPTIONS``.

Only one timeout differs from ``flower-superlink``. Flower starts a new interpreter for each run, and takes
the run back unless that process reports within 30 seconds. While the test suite loads the machine, the
imports alone can take longer, and the run would be restarted forever.
"""

from unittest import mock

from flwr.supercore.corestate import in_memory_corestate, sql_corestate
from flwr.superlink.cli import flower_superlink

CLAIM_TIMEOUT_S = 600

if __name__ == "__main__":
    with (
        mock.patch.object(in_memory_corestate, "HEARTBEAT_DEFAULT_INTERVAL", CLAIM_TIMEOUT_S),
        mock.patch.object(sql_corestate, "HEARTBEAT_DEFAULT_INTERVAL", CLAIM_TIMEOUT_S),
    ):
        flower_superlink()
