"""``collegium council`` and ``treasury`` over the real contracts."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from eth_account import Account
from typer.testing import CliRunner, Result

from collegium.cli.main import app
from collegium.client.api import Client
from contracts.api.council import GovernanceActionResponse
from contracts.protocol.governance_actions import Admit, Cancel, CreateTask, SetMember, VoidRound, Waive
from contracts.protocol.signatures import derive_address
from contracts.protocol.terms import DAY_S, Terms, convert_nats
from orchestrator.governance.council.payer import Payer
from orchestrator.worker.retention import is_referenced
from tests.chain.anvil import running_anvil
from tests.chain.consortium import (
    COUNCIL_KEYS,
    DEFAULT_TERMS,
    MEMBERS,
    PAYER_KEY,
    RELAYER,
    RELAYER_KEY,
    ChainConsortium,
    write_key,
)
from tests.chain.hub_on_anvil import Hub, hub_on
from tests.chain.scripted_nodes import INITIAL_ADAPTER, RoundScript, build_spec
from tests.support.orchestrator_server import serving
from tests.support.paths import REPOSITORY

NODE = "0x" + "11" * 20
ADMIT = Admit(node=NODE, signer=NODE, group=9)
COLLATERAL, POOL = 1_000, 3_000_000


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ChainConsortium]:
    folder = tmp_path_factory.mktemp("council")
    with running_anvil(folder / "anvil.log") as anvil:
        yield ChainConsortium.deploy(anvil, folder, groups=(1, 2, 3, 4), collateral=COLLATERAL)


@pytest.fixture
def hub(consortium: ChainConsortium, tmp_path: Path) -> Iterator[Hub]:
    with hub_on(consortium, tmp_path) as hub:
        yield hub


@pytest.fixture(autouse=True)
def _workspace(
    consortium: ChainConsortium, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    for name, key in zip(("a", "b", "c", "payer"), (*COUNCIL_KEYS, PAYER_KEY), strict=True):
        write_key(tmp_path / name, key)
    Path("deployment.json").write_bytes(consortium.deployment.to_json())
    monkeypatch.setenv("COLLEGIUM_DEPLOYMENT_FILE", "deployment.json")
    monkeypatch.setenv("COLLEGIUM_RPC_URL", consortium.anvil.rpc_url)
    with consortium.anvil.rolled_back():
        yield


def invoke(line: str, stdin: str = "") -> Result:
    return CliRunner().invoke(app, [*line.split(), "--json"], input=stdin, catch_exceptions=False)


def run(line: str, stdin: str = "") -> Any:
    result = invoke(line, stdin)
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout)["data"]


def assert_fails(line: str, exit_code: int, fragment: str, stdin: str = "") -> None:
    result = invoke(line, stdin)
    assert result.exit_code == exit_code, result.output
    assert fragment in json.loads(result.stdout)["error"]["message"]


def test_council_key_is_private_and_never_overwritten() -> None:
    created = invoke("council key --out new/key")
    key = Path("new/key").read_text().strip()
    assert (key in created.output, Path("new/key").stat().st_mode & 0o777) == (False, 0o600)
    assert run("council key --out new/key") == {"address": derive_address(key)}


def test_governance_action_can_be_executed_without_a_hub(consortium: ChainConsortium) -> None:
    run(f"council draft admit node={NODE} signer={NODE} group=9 --out action")
    run("council sign action --key-file a", "yes\n")
    assert_fails("council submit action --payer-key-file payer", 2, "signatures of 2")
    shown = CliRunner().invoke(app, ["council", "show", "action", "--typed-data"])
    by_wallet = Account.sign_typed_data(COUNCIL_KEYS[1], full_message=json.loads(shown.stdout)).signature
    run(f"council sign action --member {MEMBERS[1]} --signature 0x{bytes(by_wallet).hex()}")
    run("council submit action --payer-key-file payer")
    assert consortium.views.node(NODE).group == 9
    assert_fails("council submit action --payer-key-file payer", 3, "ActionAlreadyExecuted")


def test_sign_needs_confirmation_and_rejects_foreign_or_long_lived_actions(
    consortium: ChainConsortium,
) -> None:
    file = consortium.sign_action(SetMember(member=NODE, is_member=True, threshold=1), COUNCIL_KEYS[:1])
    forged = file.with_signature(MEMBERS[2], file.signatures[MEMBERS[0]]).to_json()
    Path("action").write_bytes(forged)
    for stdin in ("", "\n", "no\n"):
        result = invoke("council sign action --key-file b", stdin)
        assert (result.exit_code, Path("action").read_bytes()) == (3, forged)
    assert re.search(rf"{NODE} a member\b.* 1 of", result.stderr)
    assert re.search(f"Signed .*{MEMBERS[0]}.*\nNOT verified.*{MEMBERS[2]}", result.stderr)
    other_gate = CreateTask(terms=DEFAULT_TERMS.model_copy(update={"gate": NODE}))
    for change, fragment in (
        ({"chain_id": 1}, "chain"),
        ({"council": NODE}, "council"),
        ({"target": NODE}, "target"),
        ({"call": other_gate.model_dump(), "target": consortium.deployment.tasks}, "gate"),
        ({"expiry_unix_s": file.action.expiry_unix_s + 365 * DAY_S}, "30 days"),
        ({"words": "Pause task 1."}, "action.words"),
    ):
        Path("action").write_text(json.dumps({"action": file.action.model_dump() | change}))
        assert_fails("council sign action --key-file b --yes", 2, fragment)


def test_invalid_draft_explains_the_valid_options(consortium: ChainConsortium) -> None:
    Path("terms").write_text(DEFAULT_TERMS.model_dump_json())
    run("council draft create_task terms=terms --out action")
    Path("deployment.json").write_bytes(
        consortium.deployment.model_copy(update={"min_phase_s": 2_000}).to_json()
    )
    for given, fragment in (
        ("create_task terms=terms", "at least 2000 seconds"),
        ("stop task=1", "pause, unpause"),
        ("void_round task=1", "takes task, round"),
        (f"dismiss node=0x{MEMBERS[0][2:].swapcase()}", "checksum"),
    ):
        assert_fails(f"council draft {given} --out action", 2, fragment)


def test_task_is_created_and_approved_through_the_hub(
    hub: Hub, consortium: ChainConsortium, monkeypatch: pytest.MonkeyPatch
) -> None:
    Path("task.json").write_bytes(build_spec().canonical_bytes())
    Path("adapter.safetensors").write_bytes(INITIAL_ADAPTER)
    Path("terms").write_text(DEFAULT_TERMS.model_dump_json(exclude={"spec_digest", "initial_adapter_digest"}))
    for role, token in hub.tokens.items():
        Path(role).write_text(token)
    create = "submit . --terms terms --term rounds=7 --token-file admin"
    with serving(hub) as url:
        monkeypatch.setenv("COLLEGIUM_URL", url)
        monkeypatch.setenv("COLLEGIUM_TOKEN_FILE", "auditor")
        monkeypatch.setattr("orchestrator.cli.waiting.sleep", lambda _: hub.step())
        assert set(run("api get_council")["members"]) == set(MEMBERS)
        digest = run(create)["action"]
        with hub.database.read() as unit:
            assert is_referenced(unit, DEFAULT_TERMS.initial_adapter_digest), (
                "it is kept while the action is pending"
            )
        assert [each["action"] for each in run("council show --status waiting")["items"]] == [digest]
        assert_fails(f"{create} --term round=7", 2, "terms.round")
        run(f"council show {digest} --out a.json --spec-out spec.json")
        spec = build_spec()
        for command in (f"sign {digest}", "sign a.json --spec spec.json"):
            assert f"Task: {spec.name} " in invoke(f"council {command} --key-file a").stderr
        other = spec.model_copy(update={"purpose": "Something harmless."}).canonical_bytes()
        with monkeypatch.context() as patched:
            patched.setattr(Client, "action_spec", lambda *_: other)
            assert_fails(f"council sign {digest} --key-file a --yes", 1, "no task with the spec")
        run("council sign a.json --key-file a --yes")
        assert_fails("council submit a.json --wait --timeout-s 0", 4, digest)
        assert_fails(f"council sign {digest} --key-file c", 3, "nothing was signed")
        approved = run(f"council sign {digest} --key-file c --wait", "yes\n")
        assert approved["task"] == run(create)["task"] == 1
        assert re.search(r": active\b.*\b0 of 7\b", CliRunner().invoke(app, ["task", "list"]).stdout)
        assert run("api list_models")["items"] == []
        assert_fails("api unpause_task task=1 --token-file admin", 3, "not paused")
        cancel = GovernanceActionResponse.model_validate(run("api cancel_task task=1 --token-file admin"))
        assert cancel.file.action.call == Cancel(task=1)
        run(f"api discard_action digest={cancel.action} --token-file admin")
        assert len(run("council show")["items"]) == 1
        monkeypatch.setattr(Client, "action", lambda *_: cancel.model_copy(update={"action": digest}))
        assert_fails(f"council show {digest} --out swapped", 1, cancel.action)
        assert_fails(f"council sign {digest} --key-file a --yes", 1, cancel.action)
        assert not Path("swapped").exists()


def test_treasury_commands_work_without_a_hub(consortium: ChainConsortium) -> None:
    def read(view: str, *arguments: object) -> int:
        return consortium.views.read(int, "Treasury", view, *arguments)

    def settled() -> list[str]:
        items = run("council treasury settle --task 1 --payer-key-file payer")["items"]
        return [each["kind"] for each in items if each["refused"] is None]

    task, silent = consortium.create_task(), next(iter(consortium.nodes))
    assert_fails(
        f"council treasury fund --task 1 --amount {10**28} --payer-key-file payer",
        3,
        "ERC20InsufficientBalance",
    )
    for total, paid in ((POOL - 7, POOL - 7), (POOL - 7, 0), (POOL, 7), (1, 0)):
        assert run(f"council treasury fund --task 1 --amount {total} --payer-key-file payer")[
            "amount"
        ] == str(paid)
    assert read("fundedOf", task) == POOL
    consortium.play_round(task, RoundScript(silent_voters=[silent]))
    assert settled() == ["book"]
    for missing in (COLLATERAL // 100, 0):
        paid = run(f"council treasury deposit --task 1 --node {silent} --payer-key-file payer")["deposited"]
        assert paid == {silent: str(missing)}
    consortium.execute_action(Cancel(task=task))
    consortium.anvil.pass_time(DEFAULT_TERMS.appeal_s)
    assert set(settled()) == {"claim", "refund", "withdraw"}
    assert (read("totalOwed"), settled()) == (0, [])
    Path("deployment.json").write_bytes(consortium.deployment.model_copy(update={"treasury": None}).to_json())
    assert_fails("council treasury fund --task 1 --amount 1 --payer-key-file payer", 3, "no Treasury")


def test_fund_counts_a_payment_that_is_mined_meanwhile_but_not_that_of_others(consortium, monkeypatch):
    task, allow = consortium.create_task(), Payer._allow
    consortium.send_to_token("transfer", RELAYER, 5)
    consortium.fund(task, 5, RELAYER_KEY)

    def allow_after_an_earlier_run(payer, *arguments):
        consortium.fund(task, POOL)
        allow(payer, *arguments)

    monkeypatch.setattr(Payer, "_allow", allow_after_an_earlier_run)
    assert Payer(consortium.anvil.rpc_url, consortium.deployment, PAYER_KEY).fund(task, POOL) == 0
    assert consortium.views.read(int, "Treasury", "fundedOf", task) == POOL + 5


def test_a_round_is_voided_and_a_fine_waived_once(hub: Hub, consortium: ChainConsortium) -> None:
    task, silent = consortium.create_task(rounds=1), next(iter(consortium.nodes))
    consortium.play_round(task, RoundScript(silent_voters=[silent]))
    run("council treasury settle --task 1 --payer-key-file payer")
    hub.step()
    for call in (VoidRound(task=task, round=1), Waive(task=task, round=1, node=silent)):
        file = consortium.sign_action(call)
        assert hub.submit(file) == "sending"
        hub.until(file, "executed")
        assert hub.submit(consortium.sign_action(call)) == "conflict"


def test_commands_in_the_council_guide_work(consortium: ChainConsortium) -> None:
    page = (REPOSITORY / "docs/how-to/council.md").read_text()
    digests = DEFAULT_TERMS.model_dump(include={"spec_digest", "initial_adapter_digest"})
    terms = Terms.parse(convert_nats(json.loads(page.split("```json")[1].split("```")[0])) | digests)
    terms.require_creatable(min_phase_s=600, now_unix_s=0)
    task = consortium.create_task()
    for name, there in (("a", "member.key"), ("b", "other-member.key"), ("payer", "payer.key")):
        Path(name).rename(there)
    for line in re.findall(r"^collegium (.*)", page.partition("## Act without the hub")[2], re.MULTILINE):
        run(line.replace("$NODE", next(iter(consortium.nodes))), "yes\n")
    assert consortium.views.task(task).is_paused
    assert consortium.views.read(int, "Treasury", "fundedOf", task) == POOL
