"""Pagination: every item once and in order, even while items are added; bad cursors are rejected."""

import base64
import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from eth_utils.address import to_checksum_address

from collegium.common.web.pagination import MAX_ITEMS, derive_list_id
from contracts.audit.log import AuditEntry
from contracts.digests import sha256_digest
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Fault
from orchestrator.audit.queries import AuditRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import (
    NodeState,
    PhaseStart,
    ProposalState,
    ResultState,
    RoundState,
    TaskState,
    VoteState,
)
from orchestrator.database import UnitOfWork
from orchestrator.governance.enrolment.tables import EnrolmentRecord
from orchestrator.governance.members.tables import PolicyVersion
from orchestrator.identity.tables import TokenRecord
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import task_terms

pytestmark = pytest.mark.both_databases

COUNT = 7
DIGEST = sha256_digest(b"x")
AUDITED = {
    "time_unix_s": 1,
    "principal": "somebody",
    "role": "admin",
    "operation": "test",
    "outcome": "done",
    "correlation_id": "c",
}


@pytest.fixture(scope="module")
def rig(tmp_path_factory: pytest.TempPathFactory, module_databases: Databases) -> Iterator[Rig]:
    folder = tmp_path_factory.mktemp("paging")
    rig = Rig(folder, module_databases.new(folder))
    with rig.database.write() as unit:
        for number in range(1, COUNT + 1):
            add_one_of_each(unit, number)
        add_full_round(unit)
    yield rig
    rig.close()


def address(number: int) -> str:
    # Checksummed, their first letters have mixed case, so text order differs from numeric order.
    start = ("1c", "ba", "fa", "ea", "9f", "cb", "cb", "aa", "1d")[number % 9]
    return str(to_checksum_address("0x" + start + f"{number:038x}"))


def add_one_of_each(unit: UnitOfWork, number: int) -> None:
    unit[ProjectionRepository].save(NodeState(address(number), address(number), number))
    unit[ProjectionRepository].save(ResultState(1, 1 + number // 4, address(number), 1, 5, Fault.SILENT))
    spec_digest = sha256_digest(f"on chain {number}".encode())
    unit[ProjectionRepository].save(TaskState(number, task_terms(spec_digest=spec_digest), DIGEST))
    unit[ProjectionRepository].save(
        RoundState(1, number, Phase.FINAL, DIGEST, (), (PhaseStart(Phase.FINAL, 1),))
    )
    unit.add(PolicyVersion(address(1), number, DIGEST, "{}", 1))
    unit[AuditRepository].append(AuditEntry(**AUDITED, task=number))
    unit.add(
        TokenRecord(
            f"hash {number}", f"token {number}", "auditor", None, None, 1, "test", expires_unix_s=1 << 40
        )
    )
    add_enrolment(unit, number)


def add_enrolment(unit: UnitOfWork, number: int) -> None:
    """Add a network's enrolment statement."""
    fields = {
        "node": address(number),
        "signer": address(number),
        "network": f"network-{number}",
        "flower_key": "",
        "certificate": DIGEST,
        "invite": sha256_digest(f"invite {number}".encode()),
    }
    unit.add(EnrolmentRecord(address(number), number, fields, "0x" + "1b" * 65, 1, 1))


def add_full_round(unit: UnitOfWork) -> None:
    """Add a round of another task with proposals and votes, not drawn in address order."""
    unit[ProjectionRepository].save(TaskState(9, task_terms(spec_digest=sha256_digest(b"nine")), DIGEST))
    nodes = [address(number) for number in range(1, COUNT + 1)]
    ascending = sorted(nodes, key=str.lower)
    unit[ProjectionRepository].save(
        RoundState(
            9,
            1,
            Phase.FINAL,
            DIGEST,
            (),
            (PhaseStart(Phase.FINAL, 1),),
            proposers=tuple(nodes),
            voters=tuple(reversed(nodes)),
            proposals=tuple(ProposalState(node, sha256_digest(node.encode()), DIGEST) for node in ascending),
            votes=tuple(VoteState(node, DIGEST) for node in ascending),
        )
    )


LISTS: dict[str, Callable[[Any], Any]] = {
    "/v1/nodes": lambda item: int(item["node"], 16),
    "/v1/faults": lambda item: (item["round"], int(item["node"], 16)),
    "/v1/tasks": lambda item: item["task"],
    "/v1/tasks/1/rounds": lambda item: item["round"],
    "/v1/tasks/9/rounds/1/reports": lambda item: int(item["node"], 16),
    "/v1/audit": lambda item: item["number"],
    "/v1/audit?operation=test": lambda item: item["number"],
    "/v1/enrolments": lambda item: item["id"],
    f"/v1/nodes/{address(1)}/policy/versions": lambda item: item["version"],
    "/v1/tokens": lambda item: item["token"],
}
BEFORE = {"/v1/tokens": 3, "/v1/tasks": 1}
"""Items that a list contains besides those that the test adds."""


def pages(rig: Rig, path: str, limit: int) -> list[list[Any]]:
    found: list[list[Any]] = []
    separator = "&" if "?" in path else "?"
    query = f"{separator}limit={limit}"
    while len(found) < 100:
        page = rig.get(path + query)
        assert set(page) == {"items", "next_cursor"}
        found.append(page["items"])
        if page["next_cursor"] is None:
            return found
        query = f"{separator}limit={limit}&cursor={page['next_cursor']}"
    raise AssertionError("the pages do not end")


@pytest.mark.parametrize("path", LISTS)
@pytest.mark.parametrize("limit", [1, 2, 3, COUNT, 2 * COUNT])
def test_pages_hold_every_item_once_and_in_order(rig: Rig, path: str, limit: int) -> None:
    found = pages(rig, path, limit)
    whole = [item for page in found for item in page]
    assert whole == rig.get(f"{path}{'&' if '?' in path else '?'}limit={MAX_ITEMS}")["items"]
    assert len(whole) == COUNT + BEFORE.get(path, 0)
    # A page is full unless it is the last, and the last is never empty.
    assert [len(page) for page in found[:-1]] == [limit] * (len(found) - 1)
    assert found[-1]
    keys = [LISTS[path](item) for item in whole]
    assert keys == sorted(keys)


def test_page_of_rounds_is_capped_regardless_of_the_limit(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orchestrator.rounds.routes.MAX_ROUNDS", 3)
    # Use a distinct limit, because responses are cached.
    found = pages(rig, "/v1/tasks/1/rounds", MAX_ITEMS - 1)
    assert [[item["round"] for item in page] for page in found] == [[1, 2, 3], [4, 5, 6], [7]]


def test_list_that_grows_during_paging_repeats_nothing(tmp_path: Path, databases: Databases) -> None:
    rig = Rig(tmp_path, databases.new(tmp_path))
    with rig.database.write() as unit:
        for number in (2, 4, 6):
            unit[ProjectionRepository].save(NodeState(f"0x{number:040x}", f"0x{number:040x}", 1))
    first = rig.get("/v1/nodes?limit=2")
    with rig.database.write() as unit:
        for number in (1, 3, 5):
            unit[ProjectionRepository].save(NodeState(f"0x{number:040x}", f"0x{number:040x}", 1))
    second = rig.get(f"/v1/nodes?limit=2&cursor={first['next_cursor']}")
    assert [int(item["node"], 16) for item in first["items"] + second["items"]] == [2, 4, 5, 6]
    assert second["next_cursor"] is None
    rig.close()


def test_an_empty_list_is_one_empty_page(tmp_path: Path, databases: Databases) -> None:
    rig = Rig(tmp_path, databases.new(tmp_path))
    for path in ("/v1/nodes", "/v1/faults", "/v1/tasks"):
        assert rig.get(path) == {"items": [], "next_cursor": None}
    assert rig.admin.get("/v1/tasks/1/rounds").status_code == 404
    rig.close()


def encoded(value: Any) -> str:
    text = value if isinstance(value, bytes) else json.dumps(value, separators=(",", ":")).encode()
    return base64.urlsafe_b64encode(text).rstrip(b"=").decode()


NODES, TASKS = derive_list_id("/v1/nodes", {}), derive_list_id("/v1/tasks", {})
NODES_CURSOR = encoded([NODES, "0x" + "00" * 20])
HOSTILE = (
    "",
    "x",
    "not base64!",
    "é",
    "\x00",
    "A" * 400,
    "A" * 401,
    "A" * 4_000,
    encoded(b"\xff\xfe"),
    encoded(b"["),
    encoded(b"[" * 200),
    encoded(1),
    encoded(None),
    encoded({"a": 1}),
    encoded([]),
    encoded([TASKS]),
    encoded([TASKS, 1, 2]),
    encoded([TASKS, "1"]),
    encoded([TASKS, -1]),
    encoded([TASKS, 1.0]),
    encoded([TASKS, True]),
    encoded([TASKS, None]),
    encoded([TASKS, 1 << 63]),
    encoded([TASKS, [1]]),
    NODES_CURSOR,
    encoded([NODES, 1]),
    encoded([NODES, "a\u0000b"]),
    encoded([NODES, "\ud800"]),
    encoded([NODES, "x" * 101]),
    encoded([derive_list_id("/v1/tasks/2/rounds", {}), 1]),
    encoded(f'["{TASKS}", 1]'.encode()),
    encoded(f'["{TASKS}",1e0]'.encode()),
    encoded(f'["{TASKS}",NaN]'.encode()),
    encoded([TASKS, 1]) + "=",
    encoded([TASKS, 1]) + "\n",
    encoded([TASKS, 2, 0, "' OR 1=1 --"]) + "A",
)


@pytest.mark.parametrize("cursor", HOSTILE)
def test_forged_cursors_are_rejected(rig: Rig, cursor: str) -> None:
    for path in LISTS:
        response = rig.admin.get(path, params={"cursor": cursor})
        if (path, cursor) == ("/v1/nodes", NODES_CURSOR):
            # A well-formed cursor for this list is accepted: it only gives the start position.
            assert response.status_code == 200
            continue
        assert response.status_code == 422, response.text
        assert response.json()["code"] in ("invalid_cursor", "invalid_request")


def test_cursor_is_valid_only_for_its_own_list(rig: Rig) -> None:
    cursor = rig.get("/v1/tasks/1/rounds?limit=1")["next_cursor"]
    for path in ("/v1/tasks/2/rounds", "/v1/faults"):
        response = rig.admin.get(path, params={"cursor": cursor})
        assert (response.status_code, response.json()["code"]) == (422, "invalid_cursor")


@pytest.mark.parametrize("limit", ["0", "-1", str(MAX_ITEMS + 1), "1.5", "x", "", "9" * 5_000])
def test_invalid_limits_are_rejected(rig: Rig, limit: str) -> None:
    response = rig.admin.get("/v1/nodes", params={"limit": limit})
    assert (response.status_code, response.json()["code"]) == (422, "invalid_request")
