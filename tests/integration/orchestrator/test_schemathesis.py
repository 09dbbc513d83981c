"""Requests made from the API's own description: no answer is one that it does not describe.

Every operation is tried as every role, with what its schema allows, what it forbids, and what exists
in this hub; an admin also at the edges of every schema, and with operations one after another that use what
earlier answers held. The hub plays a whole round before, so that there is something to find.
"""

import copy
import os
import tempfile
from collections.abc import AsyncIterator, Iterator
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import schemathesis
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from hypothesis.stateful import run_state_machine_as_test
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
from orchestrator.composition import WebhookConfig
from orchestrator.events import feed
from orchestrator.identity.tokens import TokenService
from orchestrator.web.access.principal import ROLES, Principal
from orchestrator.webhooks.http import HttpReceivers
from orchestrator.webhooks.service import WebhookKey
from tests.integration.orchestrator.governance.test_enrolment import enrol, invite, statement
from tests.support.api_description import DESCRIPTION
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import INITIAL_ADAPTER, NETWORKS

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
"""They may end the token that they come with."""
AMBIGUOUS_PATHS = ("/v1/tokens/current", "/v1/enrolments/invites")
"""Where another method means another operation, with a number in that place."""
KNOWN = {
    "task": 1,
    "round_number": 1,
    "node": NETWORKS[0].address,
    "digest": sha256_digest(INITIAL_ADAPTER),
    "intent": 1,
    "webhook": 1,
    "delivery": 1,
    "enrolment": 1,
    "withdrawal": 1,
}
"""What exists in the hub."""
STATELESS = settings(
    # Of each operation for each role; `make check-deep` tries more.
    max_examples=20 if os.environ.get("COLLEGIUM_DEEP") == "1" else 2,
    deadline=None,
    database=None,
    derandomize=True,
    phases=(Phase.explicit, Phase.generate),
    suppress_health_check=list(HealthCheck),
)
STATEFUL = settings(STATELESS, max_examples=12, stateful_step_count=8)


@cache
def rig() -> Rig:
    """One for all: its folder goes with the process."""
    webhooks = WebhookConfig(HttpReceivers(development=True), WebhookKey(b"k" * 32))
    made = Rig(Path(tempfile.mkdtemp(prefix="collegium-")), webhooks=webhooks)
    made.post("/v1/webhooks", {"url": "http://127.0.0.1:9/nobody"})
    made.start_task()
    made.play_round(1)
    withdrawn = {"task": 1, "first_round": 1, "records": 1}
    made.operator(NETWORKS[0].address).post(f"/v1/nodes/{NETWORKS[0].address}/withdrawals", json=withdrawn)
    assert enrol(made, statement(invite(made, "zephyr"), network="zephyr")).is_success
    return made


@pytest.fixture(scope="module", autouse=True)
def _close_rig() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        # Streams end after what there is.
        patch.setattr(feed, "_HEARTBEAT_S", 0.01)
        endless = feed.EventFeed.follow

        async def follow(
            self: feed.EventFeed, after_id: int, principal: Principal
        ) -> AsyncIterator[feed.Batch]:
            batches = endless(self, after_id, principal)
            async for batch in batches:
                yield batch
                if not batch:
                    break

        patch.setattr(feed.EventFeed, "follow", follow)
        yield
    rig().close()


def load_schema() -> Any:
    """The API, without its tokens: who asks is the test's business, and not left to chance."""
    description = copy.deepcopy(DESCRIPTION)
    for item in description["paths"].values():
        for operation in item.values():
            operation.pop("security", None)
    found = schemathesis.openapi.from_dict(description)
    found.app = hub
    # An address or headers that are too long are refused before they are read.
    found.config.checks.negative_data_rejection.expected_statuses += ["414", "431"]
    return found


async def hub(scope: Any, receive: Any, send: Any) -> None:
    """The rig's app, which is made when it is first asked."""
    await rig().app(scope, receive, send)


API = load_schema()


def make_headers(role: Role) -> dict[str, str]:
    """Those of a new token: an operation may have ended the one before."""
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


def test_what_exists_is_found() -> None:
    for path, item in DESCRIPTION["paths"].items():
        names = {each["name"] for each in item.get("get", {}).get("parameters", ()) if each["in"] == "path"}
        if "get" not in item or not names:
            continue
        operation = item["get"]["operationId"]
        response = rig().admin.get(
            path.format(**{name: KNOWN[name] for name in names}), headers=make_headers(ADMIN)
        )
        # Nobody was at fault in that round, and no network has declared a policy.
        expected = 404 if operation in ("get_action", "get_policy", "get_model", "get_model_card") else 200
        assert response.status_code == expected, operation


def request_strategy(operation: Any, description: dict[str, Any]) -> Iterator[st.SearchStrategy[Any]]:
    """What is allowed, what is forbidden where anything is, and what is about things that exist."""
    parameters = description.get("parameters", ())
    yield operation.as_strategy(generation_mode=GenerationMode.POSITIVE)
    if "requestBody" in description or any(each["in"] != "header" for each in parameters):
        yield operation.as_strategy(generation_mode=GenerationMode.NEGATIVE)
    names = {each["name"] for each in parameters if each["in"] == "path"} & set(KNOWN)
    if names:
        yield operation.as_strategy(path_parameters={name: KNOWN[name] for name in names})


@pytest.mark.parametrize(("path", "method", "description"), OPERATIONS)
def test_an_operation_answers_every_role_as_described(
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


def test_operations_one_after_another_answer_as_described() -> None:
    machine = API.as_state_machine()

    class Admin(machine):  # type: ignore[misc, valid-type]
        def get_call_kwargs(self, case: Any) -> dict[str, Any]:
            return {"headers": make_headers(ADMIN)}

        def validate_response(self, response: Any, case: Any, **options: Any) -> None:
            case.validate_response(response, checks=checks_for(case))

    run_state_machine_as_test(Admin, settings=STATEFUL)


@pytest.mark.parametrize(("path", "method", "description"), OPERATIONS)
def test_edges_of_schemas_are_answered_as_described(
    path: str, method: str, description: dict[str, Any]
) -> None:
    @settings(STATELESS, max_examples=1)
    def check(case: Any) -> None:
        case.call_and_validate(headers=make_headers(ADMIN), checks=checks_for(case))

    # As API.parametrize() does it, but when the test runs: to make all cases takes seconds, and every process
    # that collects tests would make them.
    create_test(
        operation=API[path][method],
        test_func=check,
        config=HypothesisTestConfig(project=API.config, modes=list(HypothesisTestMode)),
    )()
