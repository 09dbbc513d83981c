"""Adds the dashboard's browser libraries to a build, which a clone lacks. The rest is in pyproject.toml."""

import os
import shutil
import subprocess
import sys

from setuptools import setup
from setuptools.command.build_py import build_py

_DASHBOARD = "orchestrator/dashboard"
_SKIP_VARIABLE = "COLLEGIUM_NO_DASHBOARD"
_TIMEOUT_S = 600


class BuildWithDashboard(build_py):
    """Runs `npm ci` before the package's files are collected."""

    def finalize_options(self) -> None:
        """Fetch the libraries. Only a hub needs them, so the other roles can be built without Node."""
        super().finalize_options()
        if "bdist_wheel" not in self.distribution.commands or os.environ.get(_SKIP_VARIABLE):
            return
        if shutil.which("npm") is None:
            self.warn("npm is missing, so this build has no dashboard, and cannot set up a hub")
        elif not _run_npm("ls") and not _run_npm("ci", "--ignore-scripts", "--no-audit", "--no-fund"):
            sys.exit(
                "npm cannot fetch the dashboard's browser libraries; see its output above. For a role other "
                f"than the hub, set {_SKIP_VARIABLE}=1"
            )


def _run_npm(command: str, *options: str) -> bool:
    arguments = ["npm", command, "--omit=dev", *options]
    return subprocess.run(arguments, cwd=_DASHBOARD, timeout=_TIMEOUT_S, check=False).returncode == 0


setup(cmdclass={"build_py": BuildWithDashboard})
