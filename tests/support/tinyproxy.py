"""A real HTTP proxy that requires a password and tunnels to only one port."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from deploy.consortium.deployed.ports import reserve_port
from tests.support.programs import require_program
from tests.support.waiting import until

CREDENTIALS = "hospital:correct-horse"


@contextmanager
def running_tinyproxy(folder: Path, allowed_port: int) -> Iterator[str]:
    """Run Tinyproxy on loopback, and yield its URL with the credentials."""
    require_program("tinyproxy")
    port, config = reserve_port(), folder / "tinyproxy.conf"
    config.write_text(
        f"Listen 127.0.0.1\nPort {port}\nConnectPort {allowed_port}\n"
        f"BasicAuth {CREDENTIALS.replace(':', ' ')}\n"
    )

    def listens() -> bool:
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(["tinyproxy", "-d", "-c", config], stdout=subprocess.DEVNULL) as process:
        try:
            until(listens)
            yield f"http://{CREDENTIALS}@127.0.0.1:{port}"
        finally:
            process.kill()
