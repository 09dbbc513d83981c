"""Ollama and llama.cpp's server, on ports of the loopback interface."""

import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import httpx

from collegium.common.system.retry import call_with_retry
from deploy.consortium.deployed.ports import reserve_port
from tests.support.paths import REPOSITORY

SERVERS = REPOSITORY / "var" / "servers"
OLLAMA, LLAMA_CPP = SERVERS / "ollama" / "bin" / "ollama", SERVERS / "llama.cpp" / "bin" / "llama-server"
START_TIMEOUT_S = 60.0


@contextmanager
def running(command: list[str | Path], port: int, ready: str, environment: dict[str, str]) -> Iterator[str]:
    """Run a server until the block ends, and yield its URL."""
    url = f"http://127.0.0.1:{port}"
    with subprocess.Popen(command, env=environment) as process:
        try:
            call_with_retry(
                lambda: httpx.get(url + ready, trust_env=False).raise_for_status(),
                httpx.HTTPError,
                START_TIMEOUT_S,
            )
            yield url
        finally:
            # Ollama then ends its runners.
            process.terminate()


@dataclass(frozen=True)
class Ollama:
    """A running server."""

    url: str
    environment: dict[str, str]

    def create(self, name: str, export: Path) -> Path:
        """Import a merged export, and return the GGUF file that Ollama has made of it."""
        command = [OLLAMA, "create", name, "--file", "Modelfile"]
        subprocess.run(command, cwd=export, env=self.environment, check=True, timeout=START_TIMEOUT_S)
        shown = httpx.post(f"{self.url}/api/show", json={"model": name}, trust_env=False).json()
        return Path(re.findall(r"^FROM (.*)", shown["modelfile"], re.MULTILINE)[0])


@contextmanager
def running_ollama(home: Path) -> Iterator[Ollama]:
    """Run an Ollama that keeps its models in a folder."""
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(home),
        "OLLAMA_HOST": f"127.0.0.1:{(port := reserve_port())}",
        # Otherwise it asks ollama.com for recommendations.
        "OLLAMA_NO_CLOUD": "1",
    }
    with running([OLLAMA, "serve"], port, "/", environment) as url:
        yield Ollama(url, environment)


@contextmanager
def running_llama_cpp(gguf: Path) -> Iterator[str]:
    """Serve a GGUF file with its own chat template, and yield the URL."""
    port = reserve_port()
    options = ["--host", "127.0.0.1", "--port", str(port), "--threads", "1", "--offline"]
    with running([LLAMA_CPP, "--model", gguf, *options], port, "/health", {}) as url:
        yield url
