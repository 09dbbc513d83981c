"""A real S3 server (MinIO) in a temporary folder, by default on the loopback interface."""

import os
import secrets
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

import botocore.session
import httpx

from collegium.common.system.retry import call_with_retry
from deploy.consortium.deployed.ports import reserve_port
from orchestrator.artifacts.bucket import BucketArtifactStore
from orchestrator.artifacts.receiving import Space
from tests.support.paths import REPOSITORY

KEY, SECRET = "collegium", "the secret of a test"
PROGRAM = shutil.which("minio") or shutil.which(REPOSITORY / "var" / "s3" / "bin" / "minio")
START_TIMEOUT_S = 120.0


@dataclass
class S3Server:
    """A running server."""

    url: str
    credentials_file: Path

    @cached_property
    def _client(self) -> Any:
        return botocore.session.Session().create_client(
            "s3", endpoint_url=self.url, aws_access_key_id=KEY, aws_secret_access_key=SECRET
        )

    def new_bucket(self) -> str:
        """Create a bucket and return its URL."""
        self._client.create_bucket(Bucket=(name := secrets.token_hex(8)))
        return f"{self.url}/{name}"

    def keys(self, bucket_url: str) -> list[str]:
        """Return all object keys in a bucket."""
        found = self._client.list_objects_v2(Bucket=bucket_url.rpartition("/")[2])
        return [each["Key"] for each in found.get("Contents", ())]

    def store(self, bucket_url: str, space: Space) -> BucketArtifactStore:
        """The hub's store in a bucket."""
        return BucketArtifactStore(bucket_url, space, credentials_file=self.credentials_file)


@contextmanager
def running_s3(folder: Path, host: str = "127.0.0.1") -> Iterator[S3Server]:
    """Run a server until the block ends."""
    assert PROGRAM is not None, "`make setup SYSTEM=1` installs it"
    address = f"{host}:{reserve_port()}"
    server = S3Server(f"http://{address}", folder / "credentials")
    server.credentials_file.write_text(
        f"[default]\naws_access_key_id = {KEY}\naws_secret_access_key = {SECRET}\n"
    )
    server.credentials_file.chmod(0o600)
    settings = {"ROOT_USER": KEY, "ROOT_PASSWORD": SECRET, "BROWSER": "off", "UPDATE": "off"}
    environment = os.environ | {f"MINIO_{name}": value for name, value in settings.items()}
    command = [PROGRAM, "server", "--quiet", "--certs-dir", folder, "--address", address, folder / "data"]
    with (
        (folder / "log").open("wb") as log,
        subprocess.Popen(command, env=environment, stdout=log, stderr=log) as process,
    ):
        try:
            ready = f"{server.url}/minio/health/cluster"
            call_with_retry(lambda: httpx.get(ready).raise_for_status(), httpx.HTTPError, START_TIMEOUT_S)
            yield server
        finally:
            process.kill()
