"""One install into an empty environment, outside any checkout, runs the demo with its dashboard."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import httpx
import pytest

from orchestrator.dashboard.assets import VENDOR_FILES
from tests.support.paths import REPOSITORY

pytestmark = pytest.mark.timeout(1800)

GIT_URL = f"git+{REPOSITORY.as_uri()}"
"""The last commit, without the checkout's ignored files."""
ENVIRONMENT = {
    name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "COLLEGIUM"))
}


def run_python(*arguments: object, folder: Path) -> None:
    subprocess.run([sys.executable, *map(str, arguments)], cwd=folder, env=ENVIRONMENT, check=True)


@pytest.mark.parametrize("source", ["wheel", "git"])
def test_the_demo_runs_with_its_dashboard(source: str, tmp_path: Path) -> None:
    requirement = f"collegium[demo] @ {GIT_URL}"
    if source == "wheel":
        run_python("-m", "pip", "wheel", "--quiet", "--no-deps", GIT_URL, folder=tmp_path)
        requirement = f"{next(tmp_path.glob('*.whl'))}[demo]"
    run_python("-m", "venv", "--without-pip", "venv", folder=tmp_path)
    installer, python = REPOSITORY / "deploy" / "install_packages.py", tmp_path / "venv" / "bin" / "python"
    run_python("-I", installer, "--torch", "--python", python, requirement, folder=tmp_path)

    command = [python.with_name("collegium"), "demo", "--profile", "tiny", "--keep"]
    environment = ENVIRONMENT | {"PYTHONUNBUFFERED": "1"}
    with subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE, text=True) as demo:
        try:
            link = next((each.split()[1] for each in demo.stdout if each.startswith("Dashboard: ")), None)
            assert link, "the demo ended without a dashboard"
            with httpx.Client(base_url=httpx.URL(link).join("/"), trust_env=False) as hub:
                urls = re.findall(r'"(/static/[^"]+)"', hub.get(link).raise_for_status().text)
                assert urls
                for url in (*urls, *(f"/static/vendor/{name}" for name in VENDOR_FILES)):
                    assert hub.get(url).raise_for_status().content
        finally:
            demo.send_signal(signal.SIGINT)
            demo.communicate(timeout=120)
    assert (tmp_path / "var" / "demo" / "report.json").is_file()
    assert python.with_name("anvil").is_file()
