"""``collegium verify``: what it prints, how it exits, and what it needs."""

import json
import re
import subprocess
import sys
from collections.abc import Callable
from datetime import datetime
from pathlib import Path
from threading import Event
from typing import Any

import pytest
from typer.testing import CliRunner

from collegium.verify import checks
from collegium.verify.cli import app
from contracts.digests import sha256_digest
from tests.chain.consortium import COUNCIL_LINE
from tests.chain.history import ChainHistory
from tests.chain.provider import tampering_proxy
from tests.chain.scripted_nodes import build_report
from tests.chain.test_verify import changed, flip_one_byte
from tests.chain.test_verify_endpoint import endpoint
from tests.support.paths import REPOSITORY

FORBIDDEN_MODULES = (
    "torch",
    "sqlalchemy",
    "flwr",
    "nvflare",
    "web3",
    "fastapi",
    "orchestrator",
    "tier_global",
)


@pytest.fixture
def options(history: ChainHistory, tmp_path: Path) -> Callable[..., list[str]]:
    deployment = tmp_path / "deployment.json"
    deployment.write_bytes(history.consortium.deployment.to_json())

    def make(*more: str, **changes: object) -> list[str]:
        values = {
            "task": history.task,
            "rpc-url": history.consortium.anvil.rpc_url,
            "deployment": deployment,
            "artifacts": history.consortium.artifacts.folder,
        } | {name.replace("_", "-"): value for name, value in changes.items()}
        return [part for name, value in values.items() for part in (f"--{name}", str(value))] + list(more)

    return make


@pytest.fixture
def command(options: Callable[..., list[str]]) -> Callable[..., Any]:
    return lambda *more, **changes: CliRunner().invoke(app, options(*more, **changes))


def test_honest_task_prints_a_summary_and_exits_with_0(
    history: ChainHistory, command: Callable[..., Any]
) -> None:
    result = command()
    assert result.exit_code == 0, result.output
    assert "facts agree" in result.stdout
    assert "not checked" not in result.stdout
    assert "facts agree, " not in result.stdout
    (height, sealed) = re.findall(r"^Task 1 at block (\d+) of (.*) UTC, .* from now$", result.stdout, re.M)[0]
    assert int(height) == history.consortium.anvil.head()
    block = history.consortium.anvil.rpc("eth_getBlockByNumber", hex(int(height)), False)
    assert datetime.fromisoformat(f"{sealed}+00:00").timestamp() == int(block["timestamp"], 16)
    model = history.consortium.views.round(history.task, history.last).aggregate_digest
    assert f"{history.last}  {model[2:]}" in result.stdout
    assert "pinned: nothing" in result.stdout
    rows = result.stdout.splitlines()
    assert max(map(len, rows)) <= 80
    assert ["round", "phase", "accepted", "votes", "faults", "points"] in [row.split() for row in rows]
    assert [row.split()[0] for row in rows if "voided" in row] == [str(history.faulty)]
    envelope = json.loads(command("--json", "--facts").stdout)
    assert len(envelope["data"]["facts"]) == envelope["data"]["facts_compared"]
    assert (
        f"round {history.last}: the aggregate that the quorum attested is {model}"
        in envelope["data"]["facts"]
    )
    assert envelope["ok"] is True
    assert envelope["data"]["facts_unchecked"] == 0
    assert envelope["data"]["rounds"][history.last - 1]["aggregate_digest"] == model


def test_accepts_a_signers_file_and_several_endpoints(
    history: ChainHistory, command: Callable[..., Any], tmp_path: Path
) -> None:
    signers = tmp_path / "signers"
    signers.write_text(f"{COUNCIL_LINE}  # Clínica")
    result = command("--rpc-url", history.consortium.anvil.rpc_url, signers=signers)
    assert result.exit_code == 0, result.output
    assert "pinned: council" in result.stdout


def test_unchecked_facts_are_counted(history: ChainHistory, command: Callable[..., Any]) -> None:
    node = history.consortium.views.round(history.task, history.refused).proposals[0].node
    report = sha256_digest(build_report(node, history.task, history.refused))
    with changed(history.consortium.artifacts.path(report), None):
        result = command()
    assert result.exit_code == 0
    assert "facts agree, 1 " in result.stdout
    assert re.search("checked: round 3:.*report", result.stdout)


def test_wrong_fact_is_printed_and_exits_with_1(history: ChainHistory, command: Callable[..., Any]) -> None:
    proposal = history.consortium.views.round(history.task, history.final).proposals[0]
    path = history.consortium.artifacts.path(proposal.adapter_digest)
    with changed(path, flip_one_byte(path)):
        printed, result = command("--facts"), command("--json")
    assert (printed.exit_code, result.exit_code) == (1, 1)
    assert re.search(f"WRONG: round 1:.*digest.*accepted adapter.*{proposal.node}", printed.stdout)
    assert re.search(r"agrees: round 1:.*Drawn\.seed.*0x", printed.stdout)
    assert re.search("suspect .*artifact store", printed.stdout)
    envelope = json.loads(result.stdout)
    assert envelope["ok"] is False
    assert envelope["data"]["wrong"]["node"] == proposal.node
    assert envelope["error"]["code"] == "wrong_fact"


def test_bad_input_gives_no_verdict(command: Callable[..., Any], tmp_path: Path) -> None:
    not_text, empty, lines = tmp_path / "latin", tmp_path / "empty", tmp_path / "lines"
    not_text.write_bytes(b"\xff\xfe token")
    empty.write_bytes(b"\n")
    lines.write_bytes(b"token\nX-Other: header")
    for result in (
        command(task=9),
        command(artifacts=tmp_path / "nothing"),
        command(artifacts="http://["),
        command(artifacts="http://127.0.0.1:1"),
        command(rpc_url="http://["),
        command(rpc_url="http://127.0.0.1:1"),
        command(deployment=tmp_path / "nothing"),
        command(deployment=tmp_path),
        command(deployment=not_text),
        command(deployment="/dev/zero"),
        command(token_file=not_text),
        command(token_file=empty),
        command(token_file=lines),
        command(token_file=tmp_path / "nothing"),
        command(signers=tmp_path / "nothing"),
        command(signers=not_text),
        command(signers=lines),
    ):
        assert result.exit_code == 2, result.output
        assert "no verdict: " in result.stderr
        assert "Traceback" not in result.output
    assert json.loads(command("--json", task=9).stdout)["error"]["code"] == "no_verdict"
    for usage in (command(task=0), command(task="x"), command(timeout_s=0), command("--nonsense")):
        assert usage.exit_code == 2


def test_endpoint_that_returns_null_gives_no_verdict(
    history: ChainHistory, command: Callable[..., Any]
) -> None:
    for method in ("eth_call", "eth_getLogs", "eth_chainId", "eth_getCode"):

        def nothing(request: dict[str, Any], result: Any, method: str = method) -> Any:
            return None if request["method"] == method else result

        with tampering_proxy(history.consortium.anvil.rpc_url, nothing) as url:
            result = command(rpc_url=url)
        assert result.exit_code == 2, result.output
        assert re.search("no verdict:.*RPC.*no usable", result.stderr)


def test_a_verification_that_takes_too_long_exits_with_4(command: Callable[..., Any]) -> None:
    hanging: list[bool] = []
    release = Event()

    def never(body: bytes) -> tuple[int, bytes]:
        hanging.append(True)
        release.wait(30)
        return 200, b"{}"

    with endpoint(never) as url:
        result = command("--json", rpc_url=url, timeout_s=1)
        release.set()
    assert hanging
    assert result.exit_code == 4, result.output
    assert json.loads(result.stdout)["error"]["code"] == "timed_out"
    assert re.search(r"\b1 s\b.*--timeout-s", result.stderr)


@pytest.mark.parametrize(
    "crash", [RuntimeError("a defect"), KeyboardInterrupt(), RecursionError(), MemoryError()]
)
def test_crash_gives_no_verdict(
    crash: BaseException, command: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*arguments: object) -> None:
        raise crash

    monkeypatch.setattr(checks, "verify_task", fail)
    result = command("--json")
    assert result.exit_code == 2
    assert json.loads(result.stdout)["error"]["code"] == "no_verdict"


# As a process


def run(program: str, *arguments: str) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(
        [sys.executable, "-c", program, *arguments],
        cwd=REPOSITORY,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


LOADED = f"""
import runpy, sys
try:
    runpy.run_module("collegium.verify", run_name="__main__", alter_sys=True)
finally:
    loaded = sorted(m for m in {FORBIDDEN_MODULES!r} if m in sys.modules)
    print("loaded:", loaded, file=sys.stderr)
"""


def test_verifier_imports_neither_the_hub_nor_the_tiers(options: Callable[..., list[str]]) -> None:
    for arguments, sentence in ((["--help"], "Usage"), (options(), "facts agree")):
        done = run(LOADED, *arguments)
        assert done.returncode == 0, done.stderr
        assert sentence in done.stdout
        assert "loaded: []" in done.stderr


def test_scripted_histories_do_not_depend_on_the_verifier() -> None:
    done = run("import sys, tests.chain.history; sys.exit('collegium.verify' in sys.modules)")
    assert done.returncode == 0, done.stderr


def test_deeply_nested_responses_do_not_crash_the_process(options: Callable[..., list[str]]) -> None:
    """Some libraries raise the recursion limit so far that such a response could overflow the stack."""
    with endpoint(lambda body: (200, b'{"id": 1, "result": ' + b"[" * 200_000)) as url:
        program = "import sys; sys.setrecursionlimit(10**6); from collegium.verify.cli import app; app()"
        done = run(program, *options(rpc_url=url))
    assert done.returncode == 2, (done.returncode, done.stderr)
    assert "no verdict" in done.stderr


def test_another_version_gets_no_verdict_and_a_forgery_is_wrong(
    history: ChainHistory, command: Callable[..., Any], tmp_path: Path
) -> None:
    deployment, file = history.consortium.deployment, tmp_path / "other.json"
    file.write_bytes(deployment.model_copy(update={"contract_version": 2}).to_json())
    result = command("--json", deployment=file)
    assert (result.exit_code, json.loads(result.stdout)["error"]["code"]) == (2, "other_contract_version")
    file.write_bytes(deployment.model_copy(update={"rounds": deployment.lens}).to_json())
    assert command(deployment=file).exit_code == 1
