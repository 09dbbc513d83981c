"""Attacker: the holder of a stolen least-privilege token, which may only read the metrics."""

from orchestrator.web.access import permissions
from tests.hostile.attempts import AttemptLog
from tests.hostile.target import Target

NAME = "stolen token"
ADDRESS = "127.0.0.67"
ALLOWED_OPERATION = "get_metrics"


def attack(target: Target, log: AttemptLog, times: int) -> None:
    """Call every operation with the stolen token."""
    token_request = {"name": "scraper", "role": "auditor", "operations": [ALLOWED_OPERATION], "ttl_s": 3_600}
    with target.admin() as admin:
        token = admin.post("/v1/tokens", json=token_request).raise_for_status().json()["secret"]
    with target.client(token, ADDRESS) as client:
        for _ in range(times):
            for operation in target.operations():
                response = client.request(operation.method, operation.path, json=operation.example)
                allowed = operation.name in permissions.OPEN_OPERATIONS | {ALLOWED_OPERATION}
                log.record_response(NAME, operation.name, response, allowed=allowed)
