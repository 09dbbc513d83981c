"""A thief who found the token with the fewest rights: an auditor's that may read the metrics alone."""

from orchestrator.web.access import permissions
from tests.hostile.attempts import Tally
from tests.hostile.target import RunningCopy

NAME = "thief of a token"
ADDRESS = "127.0.0.67"
MAY = "get_metrics"


def attack(copy: RunningCopy, tally: Tally, times: int) -> None:
    """Every operation, and every right that a token could be talked into."""
    order = {"name": "scraper", "role": "auditor", "operations": [MAY], "ttl_s": 3_600}
    with copy.admin() as admin:
        token = admin.post("/v1/tokens", json=order).raise_for_status().json()["secret"]
    with copy.client(token, ADDRESS) as client:
        for _ in range(times):
            for operation in copy.operations():
                answer = client.request(operation.method, operation.path, json=operation.example)
                may = operation.name in permissions.OPEN_OPERATIONS | {MAY}
                tally.judge(NAME, operation.name, answer, may=may)
