"""Runs `examples/check-round-web3` against real contracts, honestly and through an endpoint that lies."""

import ast
import re
import runpy
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import product
from pathlib import Path
from typing import Any
from unittest.mock import patch

import httpx
import pytest
from eth_abi.abi import encode

from contracts.protocol import settlement
from contracts.protocol.messages import BROKEN_SCORE, UNAVAILABLE_SCORE
from tests.chain.history import ChainHistory
from tests.support.paths import REPOSITORY
from tests.support.protocol_examples import address

SCRIPT = REPOSITORY / "examples" / "check-round-web3" / "check_round.py"


def build_arguments(
    history: ChainHistory, folder: Path, number: int, *, model: Path | None = None, rpc_url: str | None = None
) -> list[str]:
    (folder / "deployment.json").write_bytes(history.consortium.deployment.to_json())
    options = {
        "rpc-url": rpc_url or history.consortium.anvil.rpc_url,
        "deployment": folder / "deployment.json",
        "abi-folder": REPOSITORY / "contracts/evm/artifacts",
        "task": history.task,
        "round": number,
        "model": model,
    }
    return [str(SCRIPT), *(f"--{name}={value}" for name, value in options.items() if value)]


def run_example(*arguments: Any, **options: Any) -> None:
    """Run the script in this process, which has imported web3 already."""
    with patch.object(sys, "argv", build_arguments(*arguments, **options)):
        runpy.run_path(str(SCRIPT), run_name="__main__")


@contextmanager
def lying_endpoint(rpc_url: str, true_value: int, false_value: int) -> Iterator[str]:
    """Proxy an endpoint, replacing one ABI-encoded number with another in every response."""
    old, new = (encode(["int32"], [value]).hex().encode() for value in (true_value, false_value))

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            request = self.rfile.read(int(self.headers["Content-Length"]))
            response = httpx.post(rpc_url, content=request, headers={"Content-Type": "application/json"})
            self.send_response(200)
            self.end_headers()
            self.wfile.write(response.content.replace(old, new))

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@pytest.mark.parametrize("name", ["final", "faulty", "refused"])
def test_accepts_real_rounds(
    history: ChainHistory, tmp_path: Path, name: str, capsys: pytest.CaptureFixture[str]
) -> None:
    number = getattr(history, name)
    view = history.consortium.views.round(history.task, number)
    model = history.consortium.artifacts.path(view.aggregate_digest) if name == "final" else None

    run_example(history, tmp_path, number, model=model)

    output = capsys.readouterr().out
    assert f"ok: {sum(vote.revealed for vote in view.votes)} votes" in output
    for proposal in view.proposals:
        assert f"{proposal.node} is {proposal.standing.name.title()}" in output
    assert model is None or view.aggregate_digest in output


def test_rejects_a_voided_model(history: ChainHistory, tmp_path: Path) -> None:
    model = history.consortium.artifacts.path(
        history.consortium.views.round(history.task, history.faulty).aggregate_digest
    )

    command = [sys.executable, *build_arguments(history, tmp_path, history.faulty, model=model)]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)

    assert result.returncode == 1
    assert re.match("FAILED: .*voided", result.stderr)


def test_rejects_a_modified_model(history: ChainHistory, tmp_path: Path) -> None:
    data = bytearray(
        history.consortium.artifacts.path(
            history.consortium.views.round(history.task, history.final).aggregate_digest
        ).read_bytes()
    )
    data[-1] ^= 1
    (tmp_path / "modified").write_bytes(data)

    with pytest.raises(SystemExit, match=re.escape(f"FAILED: {tmp_path / 'modified'}")):
        run_example(history, tmp_path, history.final, model=tmp_path / "modified")


def test_rejects_a_forged_vote(history: ChainHistory, tmp_path: Path) -> None:
    score = history.consortium.views.round(history.task, history.final).votes[0].scores_micronats[0]
    with (
        lying_endpoint(history.consortium.anvil.rpc_url, score, score + 1) as url,
        pytest.raises(SystemExit, match=r"FAILED: .*vote.*commitment"),
    ):
        run_example(history, tmp_path, history.final, rpc_url=url)


def test_rejects_a_forged_tally(history: ChainHistory, tmp_path: Path) -> None:
    # This effect comes from BROKEN votes, so it appears in the tally but in no vote.
    with (
        lying_endpoint(history.consortium.anvil.rpc_url, -8_000_000, 1) as url,
        pytest.raises(SystemExit, match=r"FAILED: .*tally"),
    ):
        run_example(history, tmp_path, history.faulty, rpc_url=url)


@pytest.mark.parametrize("judges", [1, 2, 3, 4])
def test_tally_matches_the_reference_implementation(judges: int) -> None:
    example = runpy.run_path(str(SCRIPT))
    proposer, voters = address(0), [address(index + 1) for index in range(judges)]
    for scores in product((None, BROKEN_SCORE, UNAVAILABLE_SCORE, -11, -10, 5, 20), repeat=judges):
        reveals = {voter: [score] for voter, score in zip(voters, scores, strict=True) if score is not None}
        (expected,) = settlement.tally([proposer], voters, reveals, 10)
        assert example["compute_standing"](list(scores), 10) == expected.standing.name.title(), scores
        assert example["compute_effect"](list(scores)) == expected.effect_micronats, scores


def test_imports_only_web3_and_the_standard_library() -> None:
    nodes = list(ast.walk(ast.parse(SCRIPT.read_text())))
    modules = {alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names}
    modules |= {node.module for node in nodes if isinstance(node, ast.ImportFrom)}
    assert modules - sys.stdlib_module_names == {"web3"}
