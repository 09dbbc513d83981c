"""Wrapper around the ``flwr`` command, Flower's public interface to a SuperLink.

Each call starts a process and costs about two seconds of CPU time.
"""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from collegium.http.proxies import build_no_proxy_env
from orchestrator.rounds.flower.ports import FlowerError

_QUOTED_CHARACTERS = 300
_IN_USE = "Public key already in use"
TIMEOUT_S = 600.0
CONNECTION = "collegium"
"""The name of the SuperLink connection in Flower's ``config.toml``."""
APP_FOLDER = Path(__file__).parents[3] / "tier_global" / "app"


def run_flwr(home: Path, timeout_s: float, *arguments: str) -> dict[str, Any]:
    """Run the ``flwr`` command of this Python environment and return its JSON output.

    Args:
        home: The value of ``FLWR_HOME``.
        timeout_s: Time after which the command is killed.
        *arguments: The subcommand and its arguments.

    Raises:
        FlowerError: The command cannot be started, timed out or reported a failure.
    """
    command = [str(Path(sys.executable).with_name("flwr")), *arguments, "--format", "json"]
    try:
        # A separate session keeps Ctrl-C in a terminal from interrupting a submission.
        done = subprocess.run(
            command,
            capture_output=True,
            timeout=timeout_s,
            check=False,
            stdin=subprocess.DEVNULL,
            env=_environment(home),
            start_new_session=True,
        )
    except subprocess.TimeoutExpired as error:
        raise FlowerError(f"flwr {arguments[0]} timed out after {timeout_s:.0f} s") from error
    except OSError as error:
        raise FlowerError(f"flwr cannot be started: {error.strerror}") from error
    return _parse_output(arguments[0], done)


def register_node(home: Path, node: str, public_key: str) -> bool:
    """Register a node's Flower key at the SuperLink.

    Args:
        home: The value of ``FLWR_HOME``.
        node: The node's address, which becomes its name in Flower.
        public_key: The key in OpenSSH format.

    Returns:
        False if the key was already registered.

    Raises:
        FlowerError: The registration failed.
    """
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "flower.pub"
        file.write_text(public_key + "\n")
        try:
            run_flwr(home, TIMEOUT_S, "supernode", "register", str(file), CONNECTION, "--name", node)
        except FlowerError as error:
            if _IN_USE in str(error):
                return False
            raise
    return True


def unregister_node(home: Path, number: int) -> None:
    """Unregister the node whose Flower node ID is ``number``; raise FlowerError on failure."""
    run_flwr(home, TIMEOUT_S, "supernode", "unregister", str(number), CONNECTION)


def _environment(home: Path) -> dict[str, str]:
    return {
        **os.environ,
        **build_no_proxy_env(),
        "FLWR_HOME": str(home),
        "FLWR_TELEMETRY_ENABLED": "0",
        "FLWR_DISABLE_UPDATE_CHECK": "1",
    }


def _parse_output(subcommand: str, done: subprocess.CompletedProcess[bytes]) -> dict[str, Any]:
    text = done.stdout.decode(errors="replace")
    start = text.find("{")
    try:
        # Flower may print notices before the JSON.
        result = json.loads(text[start:]) if start >= 0 else None
    except json.JSONDecodeError:
        result = None
    if not isinstance(result, dict):
        output = summarize_output(text + done.stderr.decode(errors="replace"))
        raise FlowerError(f"flwr {subcommand} exited with code {done.returncode}: {output}")
    if result.get("success") is not True:
        raise FlowerError(
            f"flwr {subcommand} failed: {summarize_output(str(result.get('error-message', text)))}"
        )
    return result


def summarize_output(text: str) -> str:
    """Return the start of a command's output on one line, for use in error messages."""
    return " ".join(text.split())[:_QUOTED_CHARACTERS]
