"""The tiny demo with an attacker and money, behind a quirky RPC provider and a dead HTTP proxy, with S3."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from contracts.protocol.phase import Phase
from deploy.consortium.deployed.report import DeploymentReport
from tests.chain.provider import KEY
from tests.support.paths import REPOSITORY
from tests.support.s3 import S3Server

DEAD_PROXY = "http://127.0.0.1:9"


@pytest.mark.timeout(2_400)
def test_demo_runs_behind_a_quirky_provider_with_s3(tmp_path: Path, s3: S3Server) -> None:
    run, bucket_url = tmp_path / "run", s3.new_bucket()
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    environment["COLLEGIUM_ARTIFACT_BUCKET_URL"] = bucket_url
    environment["COLLEGIUM_ARTIFACT_CREDENTIALS_FILE"] = str(s3.credentials_file)
    done = subprocess.run(
        [
            *(sys.executable, "-m", "tests.compatibility.demo_behind_provider"),
            *("--profile", "tiny", "--malicious", "--money"),
            *("--out", run, "--model-cache", tmp_path / "models"),
        ],
        cwd=REPOSITORY,
        env=environment | dict.fromkeys(("HTTP_PROXY", "HTTPS_PROXY", "all_proxy"), DEAD_PROXY),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout
    report = DeploymentReport.load(run / "report.json")
    (closed,), names = report.rounds, report.networks
    assert closed.phase is Phase.FINAL
    assert {names[each.node]: each.standing for each in closed.proposals} == {
        "oncology": "accepted",
        "internal": "accepted",
        "senses": "broken",
        "perinatal": "refused",
    }
    assert report.money is not None
    assert [names[node] for node in report.money.fined] == ["senses"]
    assert closed.aggregate_digest in {key.rpartition("/")[2] for key in s3.keys(bucket_url)}
    assert KEY not in done.stdout
    assert [log.name for log in (run / "logs").iterdir() if KEY in log.read_text(errors="replace")] == []
