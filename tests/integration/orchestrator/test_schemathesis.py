"""Requests generated from the OpenAPI document: every response must match the document.

Every operation is called as every role, with valid input, invalid input and ids that exist in this hub. An
admin also tries the boundary values of every schema, and sequences of operations that use values from earlier
responses. The hub first plays a whole round, so that there is data to find.
"""

import copy
import os
import tempfile
from collections.abc import AsyncIterator, Iterator
from functools import cache
from pathlib import Path
from random import Random
from typing import Any

import pytest
import schemathesis
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from hypothesis.stateful import get_state_machine_test
from schemathesis import GenerationMode
from schemathesis.checks import not_a_server_error
from schemathesis.generation.hypothesis.builder import HypothesisTestConfig, HypothesisTestMode, create_test
from schemathesis.specs.openapi.checks import (
    allow_header_conformance,
    content_type_conformance,
    negative_data_rejection,
    response_headers_conformance,
    response_schema_conformance,
    status_code_conformance,
    unsupported_method,
)

from contracts.api.identity import Role
from contracts.digests import sha256_digest
from orchestrator.events import feed
from orchestrator.identity.tokens import TokenService
from orchestrator.web.access.principal import ROLES, Principal
from tests.integration.orchestrator.governance.test_enrolment import enrol, invite, statement
from tests.support.api_description import DESCRIPTION
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import INITIAL_ADAPTER, NETWORKS

pytestmark = pytest.mark.slow

CHECKS = [
    not_a_server_error,
    status_code_conformance,
    content_type_conformance,
    response_headers_conformance,
    response_schema_conformance,
    negative_data_rejection,
    allow_header_conformance,
    unsupported_method,
]
ADMIN: Role = "admin"
TOKEN_OPERATIONS = ("revoke_token", "revoke_current_token", "rotate_token")
"""Operations that may revoke the token they are called with."""
AMBIGUOUS_PATHS = ("/v1/tokens/current", "/v1/enrolments/invites")
"""Paths where another method matches a different operation, which expects a number there."""
KNOWN = {
    "task": 1,
    "round_number": 1,
    "node": NETWORKS[0].address,
    "digest": sha256_digest(INITIAL_ADAPTER),
    "intent": 1,
    "enrolment": 1,
    "withdrawal": 1,
}
"""Parameter values that exist in the hub."""
STATELESS = settings(
    # Per operation and role; `make test SUITE=all DEEP=1` tries more.
    max_examples=20 if os.environ.get("COLLEGIUM_DEEP") == "1" else 1,
    deadline=None,
    database=None,
    derandomize=True,
    phases=(Phase.explicit, Phase.generate),
    suppress_health_check=list(HealthCheck),
)
STATEFUL = settings(STATELESS, stateful_step_count=8)


@cache
def rig() -> Rig:
    """Return the shared rig, whose folder is removed when the process exits."""
    made = Rig(Path(tempfile.mkdtemp(prefix="collegium-")))
    made.start_task()
    made.play_round(1)
    withdrawn = {"task": 1, "first_round": 1, "records": 1}
    made.operator(NETWORKS[0].address).post(f"/v1/nodes/{NETWORKS[0].address}/withdrawals", json=withdrawn)
    assert enrol(made, statement(invite(made, "zephyr"), network="zephyr")).is_success
    return made


@pytest.fixture(scope="module", autouse=True)
def _close_rig() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        # Streams end after the existing events.
        patch.setattr(feed, "_HEARTBEAT_S", 0.01)
        endless = feed.EventFeed.follow

        async def follow(
            self: feed.EventFeed, after_id: int, principal: Principal
        ) -> AsyncIterator[feed.EventBatch]:
            batches = endless(self, after_id, principal)
            async for batch in batches:
                yield batch
                if not batch:
                    break

        patch.setattr(feed.EventFeed, "follow", follow)
        yield
    rig().close()


def load_schema() -> Any:
    """Load the API schema without its security schemes, so that the test chooses the caller."""
    description = copy.deepcopy(DESCRIPTION)
    for item in description["paths"].values():
        for operation in item.values():
            operation.pop("security", None)
    found = schemathesis.openapi.from_dict(description)
    found.app = hub
    # An overlong URL or header is rejected before it is parsed.
    found.config.checks.negative_data_rejection.expected_statuses += ["414", "431"]
    return found


async def hub(scope: Any, receive: Any, send: Any) -> None:
    """Forward to the rig's app, which is created on the first request."""
    await rig().app(scope, receive, send)


API = load_schema()


def make_headers(role: Role) -> dict[str, str]:
    """Return headers with a new token, since an operation may have revoked the previous one."""
    node = NETWORKS[0].address if role == "operator" else None
    secret = TokenService(rig().database, rig().clock).issue(role, f"{role} of a test", node=node)
    return {"Authorization": f"Bearer {secret}"}


def checks_for(case: Any) -> list[Any]:
    of_other_methods = (unsupported_method, allow_header_conformance) if case.path in AMBIGUOUS_PATHS else ()
    return [check for check in CHECKS if check not in of_other_methods]


OPERATIONS = [
    pytest.param(path, method.upper(), operation, id=operation["operationId"])
    for path, item in DESCRIPTION["paths"].items()
    for method, operation in item.items()
]


def test_existing_resources_are_found() -> None:
    for path, item in DESCRIPTION["paths"].items():
        names = {each["name"] for each in item.get("get", {}).get("parameters", ()) if each["in"] == "path"}
        if "get" not in item or not names:
            continue
        operation = item["get"]["operationId"]
        response = rig().admin.get(
            path.format(**{name: KNOWN[name] for name in names}), headers=make_headers(ADMIN)
        )
        # The known digest is an initial adapter's, and no network has reported a policy or a validation.
        absent = (
            "get_action",
            "get_action_spec",
            "get_policy",
            "get_model",
            "get_model_card",
            "get_template_spec",
            "get_validation",
            "get_study_report",
        )
        expected = 404 if operation in absent else 200
        assert response.status_code == expected, operation


def request_strategy(operation: Any, description: dict[str, Any]) -> Iterator[st.SearchStrategy[Any]]:
    """Return a strategy for valid requests, invalid ones where possible, and existing resources."""
    parameters = description.get("parameters", ())
    yield operation.as_strategy(generation_mode=GenerationMode.POSITIVE)
    if "requestBody" in description or any(each["in"] != "header" for each in parameters):
        yield operation.as_strategy(generation_mode=GenerationMode.NEGATIVE)
    names = {each["name"] for each in parameters if each["in"] == "path"} & set(KNOWN)
    if names:
        yield operation.as_strategy(path_parameters={name: KNOWN[name] for name in names})


@pytest.mark.parametrize(("path", "method", "description"), OPERATIONS)
def test_operation_matches_the_schema_for_every_role(
    path: str, method: str, description: dict[str, Any]
) -> None:
    kept_headers = {role: make_headers(role) for role in ROLES}
    revokes_tokens = description["operationId"] in TOKEN_OPERATIONS
    for requests in request_strategy(API[path][method], description):

        @STATELESS
        @given(case=requests)
        def check(case: Any) -> None:
            for role in ROLES:
                headers = make_headers(role) if revokes_tokens else kept_headers[role]
                case.call_and_validate(headers=headers, checks=checks_for(case))

        check()


def test_operation_sequences_match_the_schema() -> None:
    machine, called = API.as_state_machine(), set()

    class Admin(machine):  # type: ignore[misc, valid-type]
        def get_call_kwargs(self, case: Any) -> dict[str, Any]:
            return {"headers": make_headers(ADMIN)}

        def validate_response(self, response: Any, case: Any, **options: Any) -> None:
            case.validate_response(response, checks=checks_for(case))
            called.add(case.operation.label)

    # Hypothesis's own search fails if the same choices lead to different responses, as they do in a hub that
    # keeps its state. Its entry point for fuzzers runs each sequence independently.
    run_sequence = get_state_machine_test(Admin, settings=STATEFUL).hypothesis.fuzz_one_input
    for seed in range(12):
        run_sequence(Random(seed).randbytes(2**16))
    assert len(called) >= 10


@pytest.mark.parametrize(("path", "method", "description"), OPERATIONS)
def test_responses_to_boundary_values_match_the_schema(
    path: str, method: str, description: dict[str, Any]
) -> None:
    @STATELESS
    def check(case: Any) -> None:
        case.call_and_validate(headers=make_headers(ADMIN), checks=checks_for(case))

    # Like API.parametrize(), but at run time: generating all cases takes seconds, and every process that
    # collects tests would do it.
    create_test(
        operation=API[path][method],
        test_func=check,
        config=HypothesisTestConfig(
            project=API.config, modes=[HypothesisTestMode.EXAMPLES, HypothesisTestMode.COVERAGE]
        ),
    )()
