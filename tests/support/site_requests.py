"""Requests of a network's server to a site, for tests."""

from typing import Any

from contracts.task import TaskSpec
from tier_local.messages import JobHeader, Request, decode_request


def build_request(spec: TaskSpec, kind: str = "train", inner_round: int = 1, **fields: Any) -> Request:
    """Return a request of round 1 that starts from the initial adapter.

    Args:
        spec: The task.
        kind: The job's kind, and by default the request's `type`.
        inner_round: The inner round's number.
        fields: Other values for the request, for its job header, or for `start_digest`.
    """
    initial = spec.initial_adapter_digest
    job = {"kind": kind, "spec": spec.canonical_bytes().decode(), "parent_digest": initial, "round_number": 1}
    job |= {name: fields.pop(name) for name in fields.keys() & JobHeader.model_fields.keys()}
    inner = {
        "number": inner_round,
        "start_digest": fields.pop("start_digest", initial if inner_round > 1 else None),
    }
    if fields.setdefault("type", kind) in ("precheck", "dry_run", "statistics"):
        fields.pop("adapters", None)
    return decode_request({"request": {"job": job, "inner_round": inner, **fields}})
